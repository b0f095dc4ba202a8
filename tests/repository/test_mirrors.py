"""`make` installs from the mirror that pip's configuration names, with uv or without it."""

import subprocess
import sys
import venv
import zipfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from scripts import install

UV = Path(sys.executable).with_name("uv")
needs_uv = pytest.mark.skipif(not UV.exists(), reason="uv could not be installed")


@pytest.mark.parametrize(
    ("settings", "variables"),
    [
        ("", {}),
        ("global.timeout='9'\nlist.format='json'", {}),
        ("install.index-url='https://a.example/?b=c'", {"UV_DEFAULT_INDEX": "https://a.example/?b=c"}),
        ("global.cert='/our ca.pem'\n:env:.cert='/our ca.pem'", {"SSL_CERT_FILE": "/our ca.pem"}),
        (r"global.find-links='\n/a\n/b'", {"UV_FIND_LINKS": "/a,/b"}),
        ("global.index-url='https://a.example'\n:env:.index-url='https://b.example'", None),
        ("global.extra-index-url='https://a.example'", None),
        ("global.proxy='https://a.example'", None),
        (":env:.no-index='1'", None),
    ],
)
def test_uv_gets_all_settings_that_matter_or_is_not_used(settings, variables):
    assert install.variables_for_uv(settings) == variables


def make_mirror(folder):
    """Write an index with the versions 1 and 2 of the package ``sample``, and return its URL."""
    (folder / "sample").mkdir(parents=True)
    wheels = {version: f"sample-{version}-py3-none-any.whl" for version in (1, 2)}
    for version, name in wheels.items():
        with zipfile.ZipFile(folder / "sample" / name, "w") as wheel:
            info = f"sample-{version}.dist-info"
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: sample\nVersion: {version}\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", f"{info}/METADATA,,\n{info}/WHEEL,,\n{info}/RECORD,,\n")
    links = "".join(f'<a href="{name}">{name}</a>' for name in wheels.values())
    (folder / "sample/index.html").write_text(f"<!DOCTYPE html>{links}")
    return folder.as_uri()


@pytest.mark.parametrize(
    ("uv", "setting", "installer"),
    [
        pytest.param(f'exec "{UV}" "$@"', "quiet = 1", "uv", marks=needs_uv, id="uv"),
        pytest.param("exit 0", "prefer-binary = yes", "pip", id="a setting without translation"),
        pytest.param("exit 1", "", "pip", id="uv fails"),
        pytest.param(None, "", "pip", id="uv is missing"),
    ],
)
def test_the_pinned_version_comes_from_the_mirror(tmp_path, uv, setting, installer):
    venv.create(tmp_path / "venv", symlinks=True)
    (packages,) = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "pip").symlink_to(Path(find_spec("pip").origin).parent)
    if uv:
        (tmp_path / "venv/bin/uv").write_text(f"#!/bin/sh\n{uv}\n")
        (tmp_path / "venv/bin/uv").chmod(0o755)
    (tmp_path / "constraints.txt").write_text("sample==1\n")
    (tmp_path / "pip.conf").write_text(f"[global]\nindex-url = {make_mirror(tmp_path / 'mirror')}\n{setting}")
    environment = {"HOME": tmp_path, "PIP_CONFIG_FILE": tmp_path / "pip.conf", "UV_OFFLINE": "1"}
    python = tmp_path / "venv/bin/python"
    if installer == "uv":
        own = subprocess.check_output(
            [python, "-m", "pip", "config", "list"], env={"HOME": tmp_path}, text=True
        )
        if "index-url" in own or install.variables_for_uv(own) is None:
            pytest.skip("this machine's configuration of pip would add to the test's")
    subprocess.run([python, install.__file__, "sample"], cwd=tmp_path, env=environment, check=True)
    assert (packages / "sample-1.dist-info/INSTALLER").read_text().strip() == installer
