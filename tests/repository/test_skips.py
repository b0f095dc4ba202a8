"""The release check does not pass without the tests that it skipped."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.skips import ACCEPTED

ROOT = Path(__file__).resolve().parents[2]
SKIPS = """
import pytest

@pytest.fixture
def server(): pytest.skip("no server")

def test_fixture(server): pass
def test_body(): pytest.skip("starved")
@pytest.mark.skipif(True, reason="no tool")
def test_mark(): pass
def test_passes(): pass
"""
HARMLESS = """
import pytest

def test_containers(): pytest.skip("no Docker engine is reachable, or Compose is missing")
@pytest.mark.xfail
def test_known(): assert False
"""
SKIPPED_FILE = "import pytest\npytest.skip('no package', allow_module_level=True)"


def run(folder, *options, **files):
    (folder / "pytest.ini").touch()
    for name, text in files.items():
        (folder / f"{name}.py").write_text(text)
    plugins = ["--disable-plugin-autoload", "-p", "xdist", "-p", "tests.support.skips"]
    command = [sys.executable, "-m", "pytest", *plugins, *options, folder]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    return done.returncode, [line for line in done.stdout.splitlines() if " SKIP " in line]


def test_each_kind_of_skip_in_a_worker_fails_the_run(tmp_path):
    status, lines = run(tmp_path, "--strict-skips", "-n1", test_a=SKIPS, test_b=SKIPPED_FILE)
    assert status == 1
    assert lines == [
        "REFUSED SKIP test_b.py: no package",
        "REFUSED SKIP test_a.py::test_fixture: no server",
        "REFUSED SKIP test_a.py::test_body: starved",
        "REFUSED SKIP test_a.py::test_mark: no tool",
    ]


def test_a_skipped_file_does_not_pass_as_an_empty_selection(tmp_path):
    assert run(tmp_path, "--strict-skips", test_a=SKIPPED_FILE)[0] == pytest.ExitCode.TESTS_FAILED


def test_an_accepted_skip_is_named_with_its_reason(tmp_path):
    line = f"ACCEPTED SKIP test_a.py::test_containers: {ACCEPTED['no Docker engine is reachable']}"
    assert run(tmp_path, "--strict-skips", test_a=HARMLESS) == (0, [line])


def test_other_runs_may_skip(tmp_path):
    assert run(tmp_path, test_a=SKIPS) == (0, [])
