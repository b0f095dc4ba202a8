"""Every test runs in exactly one of `make test`, `make test-slow` and `make release-check`."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import tiers

ROOT = Path(__file__).resolve().parents[2]
TESTS = """
import pytest

def test_new(): pass

def test_recorded_as_slow(): pass

@pytest.mark.quick
def test_kept_quick(): pass

@pytest.mark.slow
class TestMarked:
    def test_new(self): pass
    def test_recorded_as_quick(self): pass

@pytest.mark.slow
@pytest.mark.release(but=["sample"])
@pytest.mark.parametrize("name", ["sample", "other"])
def test_long(name): pass
"""
RECORDED = {"test_recorded_as_slow": 9, "test_kept_quick": 9, "TestMarked::test_recorded_as_quick": 0.01}


@pytest.fixture
def project(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests/test_a.py").write_text(TESTS)
    tiers.record(tmp_path, {f"tests/test_a.py::{name}": (took, True) for name, took in RECORDED.items()})
    return tmp_path


def run(project, *options):
    """Run the project's tests, and return what the run has measured."""
    plugins = ["--disable-plugin-autoload", "-p", "xdist", "-p", "tests.support.tiers"]
    saved = project / "measured.json"
    command = [sys.executable, "-m", "pytest", *plugins, f"--save-durations={saved}", *options, project]
    subprocess.run(command, cwd=ROOT, check=True)
    return json.loads(saved.read_text())


@pytest.mark.slow
def test_the_targets_of_the_makefile_divide_the_tests(project):
    (project / "tests/e2e").mkdir()
    (project / "tests/e2e/test_b.py").write_text("def test_real(): pass\n")
    (project / "tests/e2e/test_c.py").write_text("import pytest\n@pytest.mark.quick\ndef test_main(): pass\n")
    selections = re.findall(r'\$\(PYTEST\) -m "(.+?)"', (ROOT / "Makefile").read_text())
    assert [{test.partition("::")[2] for test in run(project, "-m", each)} for each in selections] == [
        {"test_new", "test_kept_quick", "TestMarked::test_recorded_as_quick", "test_main"},
        {"test_real"},
        {"test_recorded_as_slow", "TestMarked::test_new", "test_long[sample]"},
        {"test_long[other]"},
    ]


@pytest.mark.slow
def test_the_quick_tests_that_were_measured_as_long_start_first(project):
    (project / "tests/e2e").mkdir()
    (project / "tests/e2e/test_c.py").write_text(
        "import pytest\npytestmark = pytest.mark.quick\ndef test_short(): pass\ndef test_main(): pass\n"
    )
    measured = {"test_short": 0.5, "test_main": 20}
    tiers.record(project, {f"tests/e2e/test_c.py::{name}": (took, False) for name, took in measured.items()})
    order = [test.partition("::")[2] for test in run(project, "-m", "not slow")]
    assert order[:3] == ["test_main", "test_kept_quick", "test_short"]


@pytest.mark.slow
def test_the_longest_test_starts_first(project):
    (project / "tests/test_z.py").write_text("import pytest\n@pytest.mark.longest\ndef test_sweep(): pass\n")
    assert next(iter(run(project))) == "tests/test_z.py::test_sweep"


@pytest.mark.slow
def test_each_half_of_the_slow_tests_imports_only_its_own_files(project):
    (project / "tests/e2e").mkdir()
    (project / "tests/e2e/test_b.py").write_text("raise ImportError\n")
    assert run(project, "-m", "slow and not real_time")
    (project / "tests/e2e/test_b.py").write_text("def test_real(): pass\n")
    (project / "tests/test_a.py").write_text("raise ImportError\n")
    assert run(project, "-m", "slow and real_time")


@pytest.mark.slow
def test_the_workers_of_xdist_report_every_test_and_its_written_mark(project):
    measured = run(project, "-n1")
    assert len(measured) == 7
    assert measured["tests/test_a.py::TestMarked::test_recorded_as_quick"][1] is True
    assert measured["tests/test_a.py::test_recorded_as_slow"][1] is False


def test_each_feature_keeps_its_main_path_in_make_test():
    rows = re.findall(
        r"(?m)^\| (?:writing|reading|keeping|operating|interfaces).*", (ROOT / "tests/DESIGN.md").read_text()
    )
    features = re.findall(r"`(\w+)`", "".join(rows))
    assert len(features) > 30
    for feature in features:
        assert any("mark.quick" in file.read_text() for file in (ROOT / "tests" / feature).rglob("*.py")), (
            feature
        )


def test_the_record_keeps_only_slow_and_marked_tests_that_exist(project):
    new = {"test_new": (2.0, False), "test_recorded_as_slow": (0.01, False), "test_gone": (5.0, False)}
    tiers.record(project, {f"tests/test_a.py::{name}": each for name, each in new.items()})
    assert {test.partition("::")[2]: took for test, took in tiers.read(project).items()} == {
        "test_new": 2.0,
        "test_kept_quick": 9,
        "TestMarked::test_recorded_as_quick": 0.01,
    }
