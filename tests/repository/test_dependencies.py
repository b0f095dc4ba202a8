"""The pinned packages need no compiler, and the ranges of the dependencies have not grown old."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from holdfast import connect_sync
from holdfast.chaos.processes import LocalCluster
from tests.support.divergence import PATIENT, stop_and_compare, store_maps, wait_for_hashes

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[2]
INSTALL = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
#: This package is published only as source, but it is pure Python.
WITHOUT_WHEEL = "pysyncobj"
WITH_SQLALCHEMY = [
    "tests/database",
    "--ignore=tests/database/e2e",
    "tests/outbox/test_sqlalchemy_sessions.py",
]
#: These files test each of our changes to grpcio's private parts.
WITH_GRPCIO = [
    "tests/broker/e2e/test_grpc_leak.py",
    "tests/broker/process/test_grpc_wakeups.py",
    "tests/broker/process/test_logs.py",
    "tests/broker/process/test_server.py",
    "tests/client/e2e/test_programs.py",
    "tests/handlers/e2e/test_child_processes.py",
]
#: On a lost connection, pg8000's ``close`` leaves the socket's file object to the garbage collector, whose
#: flush then fails. The second filter hides that failure for any socket's file, because the warning names no
#: owner. A socket that nobody has closed lacks the mark "[closed]", and still fails the tests.
IGNORE_CLOSED_SOCKETS = [
    "-Wignore:unclosed <socket.socket [closed]:ResourceWarning",
    "-Wignore:Exception ignored while finalizing file <_io.BufferedRWPair",
]
#: These tests run again on the newest release of a package whose private or experimental parts we use.
ON_THE_NEWEST = {
    "grpcio": WITH_GRPCIO,
    "jsonschema-rs": ["tests/schemas", "--ignore=tests/schemas/e2e", "-m", "not release"],
    "sqlalchemy": WITH_SQLALCHEMY,
    # If the driver's tests were not collected, pytest would fail for lack of a match.
    "asyncpg": ["tests/database", "-k", "asyncpg"],
    "psycopg2-binary": ["tests/database", "-k", "psycopg2"],
    "pg8000 scramp asn1crypto python-dateutil six": [
        "tests/database",
        "-k",
        "pg8000",
        *IGNORE_CLOSED_SOCKETS,
    ],
}


def test_the_pinned_packages_have_wheels(tmp_path):
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pins = [
        f"{pin.name}{pin.specifier}"
        for pin in (Requirement(line) for line in lines if not line.startswith("#"))
        if pin.name != WITHOUT_WHEEL
    ]
    options = ["--dry-run", "--no-deps", "--only-binary=:all:"]
    subprocess.run([*INSTALL, *options, "--target", tmp_path, *pins], check=True)


def test_no_upper_bound_keeps_users_from_a_newer_release(tmp_path):
    """After a failure, test the named release, and raise its bound. Only an exact pin is left as it is."""
    listing = [sys.executable, ROOT / "scripts/requirements.py", ROOT / "pyproject.toml"]
    ranges = subprocess.check_output(listing, text=True).splitlines()
    unbounded = list(map(Requirement, ranges))
    for each in unbounded:
        each.specifier = SpecifierSet(",".join(str(it) for it in each.specifier if "<" not in it.operator))
    report = tmp_path / "report.json"
    options = ["--dry-run", "--ignore-installed", "--prefer-binary", "--report", report]
    subprocess.run([*INSTALL, *options, *map(str, unbounded)], check=True)

    chosen = (each["metadata"] for each in json.loads(report.read_text(encoding="utf-8"))["install"])
    newest = {canonicalize_name(each["name"]): each["version"] for each in chosen}
    excluded = {
        str(each): version
        for each in map(Requirement, ranges)
        if (version := newest.get(canonicalize_name(each.name))) and version not in each.specifier
    }
    assert "grpcio" in newest
    assert excluded == {}


@pytest.mark.parametrize("package", ON_THE_NEWEST)
def test_holdfast_works_on_the_newest_release(package, tmp_path):
    run_with(package, ON_THE_NEWEST[package], tmp_path)


def test_holdfast_works_on_the_lowest_grpcio(tmp_path):
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    # The generated code in grpcio's other packages refuses an older grpcio.
    lowest = [each.replace(">=", "==") for each in ranges if each.startswith("grpcio")]
    run_with(" ".join(lowest), WITH_GRPCIO, tmp_path)


def test_holdfast_works_on_the_lowest_sqlalchemy(tmp_path):
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    (allowed,) = extras["sqlalchemy"]
    run_with(allowed.replace(">=", "=="), WITH_SQLALCHEMY, tmp_path)


@pytest.mark.parametrize("version", ["0.13.2", "0.15.1"])
def test_the_lowest_tomlkit_and_one_with_newer_escapes_write_what_python_reads(version, tmp_path):
    run_with(f"tomlkit=={version}", ["tests/apply/test_toml_text.py", "tests/apply/test_export.py"], tmp_path)


@pytest.mark.true_starts
def test_brokers_on_the_lowest_and_the_newest_dependencies_compute_the_same_hash(tmp_path):
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    lowest = [each.replace(">=", "==") for each in ranges]
    for name, requirements in {"lowest": lowest, "newest": ranges}.items():
        options = ["--prefer-binary", "--no-compile", "--target", tmp_path / name]
        subprocess.run([*INSTALL, *options, *requirements], check=True)

    cluster = LocalCluster(tmp_path / "cluster", settings=PATIENT)
    old, new, pure = brokers = list(cluster.brokers.values())
    old.env["PYTHONPATH"] = str(tmp_path / "lowest")
    new.env["PYTHONPATH"] = pure.env["PYTHONPATH"] = str(tmp_path / "newest")
    # Protobuf falls back to this implementation where it has no wheel. It orders maps in its own way.
    pure.env["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
    show = [sys.executable, "-c", "import google.protobuf as it; print(it.__version__)"]
    assert f"protobuf=={subprocess.check_output(show, env=old.env, text=True).strip()}" in str(lowest)
    try:
        cluster.start(timeout=120)
        for leader in brokers:
            with connect_sync(cluster.endpoints, timeout=60) as bus:
                wait_for_hashes(bus)
                bus.transfer_leadership(leader.node_id)
            store_maps(brokers, leader.node_id)
        stop_and_compare(brokers)
    finally:
        cluster.kill_all()


def run_with(requirements, tests, folder):
    """Run tests with packages that hide the installed ones."""
    subprocess.run(
        [*INSTALL, "--no-deps", "--only-binary=:all:", "--target", folder, *requirements.split()], check=True
    )
    # In a shared cache, a mypy that runs at the same time would mix the types of two versions of a package.
    environment = os.environ | {"PYTHONPATH": str(folder), "MYPY_CACHE_DIR": str(folder / ".mypy_cache")}
    subprocess.run([sys.executable, "-m", "pytest", "-q", *tests], cwd=ROOT, env=environment, check=True)
