"""The manual's commands install Holdfast with the newest tools, and also if setuptools refuses PySyncObj."""

import os
import re
import shutil
import sys
import zipfile
from importlib.metadata import distributions

import pytest
from packaging.version import Version

from tests.docs.guide import blocks
from tests.repository.packaging_kit import commit_sources, run

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not shutil.which("git"), reason="git serves the URL"),
]

PAGE = "build/connecting.md"
WAY_OUT = ("reference/client.md", "If PySyncObj fails to build")
EXAMPLE_URL = "https://git.example.com/holdfast.git@COMMIT"
REFUSAL = "this setuptools refuses to build"


def usual_command(installer):
    (block,) = blocks(PAGE, "Installing", "sh")
    (command,) = (line for line in block.splitlines() if line.startswith(f"{installer} "))
    return command


def installed(folder, name):
    (found,) = distributions(name=name, path=[str(folder)])
    return found


class Project:
    """A user's new project, and a shell in which its empty environment is active."""

    def __init__(self, folder, url, newest):
        self.folder = folder
        self._url = url
        venv = folder / ".venv"
        run(sys.executable, "-m", "venv", venv, cwd=folder)
        (self._site,) = venv.glob("lib/python*/site-packages")
        self._environment = os.environ | {
            "VIRTUAL_ENV": str(venv),
            "PATH": os.pathsep.join([str(venv / "bin"), str(newest / "bin"), os.environ["PATH"]]),
            # A cache could hold a wheel of PySyncObj that another setuptools has built.
            "PIP_NO_CACHE_DIR": "1",
            "UV_NO_CACHE": "1",
            "PIP_COMPILE": "0",
            "UV_PYTHON": str(venv / "bin" / "python"),
        }

    def type(self, commands):
        script = commands.replace(EXAMPLE_URL, self._url)
        return run("sh", "-ec", script, cwd=self.folder, env=self._environment)

    def offer_refusing_setuptools(self):
        """Let both installers find a setuptools that is newer than all others, and that fails every build."""
        links = self.folder / "links"
        links.mkdir()
        info = "setuptools-999.dist-info"
        with zipfile.ZipFile(links / "setuptools-999-py3-none-any.whl", "w") as wheel:
            wheel.writestr("setuptools/__init__.py", f"raise SystemExit({REFUSAL!r})\n")
            wheel.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: setuptools\nVersion: 999\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", "")
        self._environment |= {"PIP_FIND_LINKS": str(links), "UV_FIND_LINKS": str(links)}

    def version_of(self, name):
        return Version(installed(self._site, name).version)

    def setuptools_that_built(self, name):
        wheel = installed(self._site, name).read_text("WHEEL")
        return Version(re.search(r"Generator: setuptools \((.+)\)", wheel)[1])

    def check_holdfast(self):
        assert self.type("holdfast --version").startswith(f"holdfast {self.version_of('holdfast')}")
        self.type("python -c 'import holdfast.rpc.process.broker, pysyncobj, django, psycopg'")


@pytest.fixture(scope="module")
def newest(tmp_path_factory):
    """Return a folder with the newest releases of the tools."""
    folder = tmp_path_factory.mktemp("newest")
    install = (sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target", folder)
    run(*install, "setuptools", "pip", "uv", cwd=folder)
    return folder


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    source = tmp_path_factory.mktemp("source")
    return f"file://{source}@{commit_sources(source)}"


@pytest.fixture
def project(tmp_path, url, newest):
    return Project(tmp_path, url, newest)


@pytest.mark.parametrize("installer", ["pip", "uv"])
def test_the_newest_tools_install_holdfast(installer, project, newest):
    if installer == "pip":
        project.type("python -m pip install --upgrade pip")
        assert project.version_of("pip") == Version(installed(newest, "pip").version)
    else:
        project.type("uv init --bare --name shop")

    project.type(usual_command(installer))

    project.check_holdfast()
    for name in ("holdfast", "pysyncobj"):
        assert project.setuptools_that_built(name) == Version(installed(newest, "setuptools").version)


def test_pip_builds_with_an_older_setuptools_if_the_newest_refuses(project):
    project.offer_refusing_setuptools()
    with pytest.raises(AssertionError, match=REFUSAL):
        project.type(usual_command("pip"))

    (commands,) = blocks(*WAY_OUT, "sh")
    project.type(commands)

    project.check_holdfast()
    assert project.setuptools_that_built("pysyncobj") < limit_in(commands)


def test_uv_builds_with_an_older_setuptools_if_the_newest_refuses(project):
    project.offer_refusing_setuptools()
    project.type("uv init --bare --name shop")
    with pytest.raises(AssertionError, match=REFUSAL):
        project.type(usual_command("uv"))

    (setting,) = blocks(*WAY_OUT, "toml")
    with (project.folder / "pyproject.toml").open("a") as file:
        file.write(setting)
    project.type(usual_command("uv"))

    project.check_holdfast()
    assert project.setuptools_that_built("pysyncobj") < limit_in(setting)


def limit_in(advice):
    return Version(re.search(r"setuptools<([\d.]+)", advice)[1])
