"""Every way to install Holdfast gives the same files, and they work in a clean environment."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import pytest

from holdfast.chaos.ports import free_ports
from tests.repository.packaging_kit import ROOT, commit_sources, copy_sources, run


def _install(venv: Path, *arguments: str | Path) -> Path:
    """Create an environment, run ``pip install`` for it, and return its interpreter."""
    run(sys.executable, "-m", "venv", "--without-pip", venv, cwd=venv.parent)
    python = venv / "bin" / "python"
    pip = (sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check")
    run(*pip, "install", "-q", "--no-compile", *arguments, cwd=venv.parent)
    return python


def _build_wheel(source: str | Path, out: Path) -> Path:
    """Build the wheel that ``pip install SOURCE`` would install."""
    offline = ("--no-deps", "--no-index", "--no-build-isolation", "--no-cache-dir")
    run(sys.executable, "-m", "pip", "wheel", "-q", *offline, source, cwd=out)
    (built,) = out.glob("*.whl")
    return built


def _checksums(wheel: Path) -> dict[str, int]:
    with zipfile.ZipFile(wheel) as archive:
        return {each.filename: each.CRC for each in archive.infolist() if ".dist-info" not in each.filename}


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    out = tmp_path_factory.mktemp("wheel")
    return _build_wheel(copy_sources(out / "source"), out)


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.skipif(not shutil.which("git"), reason="git makes the archive and serves the URL")
def test_a_zip_archive_a_git_url_and_a_source_distribution_give_the_same_files(wheel, tmp_path):
    source = tmp_path / "source"
    run("git", "archive", "--prefix=main/", "-o", "../main.zip", commit_sources(source), cwd=source)
    run(sys.executable, "-m", "build", "--sdist", "--no-isolation", "--outdir", tmp_path, cwd=source)
    (sdist,) = tmp_path.glob("*.tar.gz")
    for way in (tmp_path / "main.zip", f"git+{source.as_uri()}", sdist):
        built = _build_wheel(way, tmp_path)
        assert _checksums(built) == _checksums(wheel), way
        built.unlink()


@pytest.mark.release
def test_wheel_owns_one_name_and_holds_everything(wheel: Path) -> None:
    names = zipfile.ZipFile(wheel).namelist()
    tops = {name.split("/")[0] for name in names}
    assert {top for top in tops if not top.endswith(".dist-info")} == {"holdfast"}
    for wanted in (
        "holdfast/py.typed",
        "holdfast/v1/bus_pb2.pyi",
        "holdfast/storage/port.py",
        "holdfast/cluster/ports.py",
        "holdfast/rpc/settings.py",
        "holdfast/cli/__main__.py",
    ):
        assert wanted in names
    assert any(name.endswith("licenses/LICENSE") for name in names)


@pytest.mark.release
def test_installed_wheel_works(wheel: Path, tmp_path: Path) -> None:
    venv = tmp_path / "venv"
    python = _install(venv, "--no-deps", "--no-index", wheel)
    # The dependencies are those of this environment. Its editable install of Holdfast stays out: it is
    # made visible by a .pth file, and those are read in site directories only, not along this path.
    site = Path(
        run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))", cwd=tmp_path).strip()
    )
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")

    where = run(python, "-c", _IMPORTS, cwd=tmp_path).split()
    assert where
    assert all(Path(path).is_relative_to(site) for path in where)
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert run(venv / "bin" / "holdfast", "--version", cwd=tmp_path).split() == ["holdfast", version]
    assert "serve" in run(venv / "bin" / "holdfast", "--help", cwd=tmp_path)


@pytest.mark.release
@pytest.mark.timeout(600)
def test_the_lowest_versions_run_a_broker_and_a_handler(wheel: Path, tmp_path: Path) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    ranges = [*project["dependencies"], *project["optional-dependencies"]["console"]]
    python = _install(tmp_path / "venv", wheel, *(each.replace(">=", "==") for each in ranges))
    command = python.with_name("holdfast")
    assert "--data-dir" in run(command, "serve", "--help", cwd=tmp_path)
    address, metrics = (f"127.0.0.1:{port}" for port in free_ports(2))
    telemetry = ["--set", "telemetry.enabled=true", "--set", f"telemetry.prometheus={metrics}"]
    serve = [command, "serve", "--listen", address, *telemetry]
    with subprocess.Popen(
        serve, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as broker:
        try:
            handled = run(python, "-c", _WORKER, address, cwd=tmp_path)
        finally:
            broker.terminate()
            print(log := broker.communicate()[0])
    assert handled == "Order(books=2)\n"
    assert broker.returncode == 0
    assert "Traceback" not in log


_WORKER = """
import asyncio, dataclasses, os, sys
import holdfast, holdfast.web.app, holdfast.web.server

@dataclasses.dataclass
class Order:
    books: int

async def main():
    async with holdfast.connect(sys.argv[1], connect_timeout=60) as bus:
        await bus.create_topic("orders")
        await bus.publish("orders", Order(2), key="ada")

        @bus.subscriber("orders", group="billing")
        async def bill(order: Order):
            print(order, flush=True)
            bus.stop()

        await bus.run()

asyncio.run(main())

# A fork needs the open stream to end when its channel closes.
with holdfast.connect_sync(sys.argv[1]) as bus:
    bus.publish("orders", Order(3))
    if not os.fork():
        bus.publish("orders", Order(4))
        os._exit(0)
    assert os.wait()[1] == 0
"""

_IMPORTS = """
import importlib
for name in ("errors", "records", "storage.port", "storage.lmdb_store", "cluster.ports", "cluster.engine",
             "rpc.settings", "rpc.process.broker", "client", "chaos", "v1.bus_pb2_grpc"):
    print(importlib.import_module(f"holdfast.{name}").__file__)
"""
