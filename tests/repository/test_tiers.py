"""Every test runs in exactly one of `make test`, `make test-slow` and `make release-check`."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import durations, tiers

ROOT = Path(__file__).resolve().parents[2]
TESTS = """
import pytest

def test_plain(): pass

@pytest.mark.slow
class TestMarked:
    def test_slow(self): pass
    @pytest.mark.quick
    def test_quick(self): pass

@pytest.mark.release(but=["sample"])
@pytest.mark.parametrize("name", ["sample", "other"])
def test_long(name): pass
"""
MAIN_PATH = "import pytest\ndef test_real(): pass\n@pytest.mark.quick\ndef test_main(): pass\n"


@pytest.fixture
def project(tmp_path):
    (tmp_path / "tests/e2e").mkdir(parents=True)
    (tmp_path / "pytest.ini").touch()
    (tmp_path / tiers.QUICK_LIST).write_text("# A comment.\n\ntests/test_a.py\n")
    add(tmp_path, "test_a.py", TESTS, 100)
    return tmp_path


def add(project, name, text, seconds=None, mark=None):
    """Write a test file, and record its time if there is one."""
    (project / "tests" / name).write_text(text)
    if seconds is not None:
        durations.record(project, {f"tests/{name}::test": (seconds, mark)})


def run(project, *options):
    """Run the project's tests, and return what the run has measured."""
    plugins = ["--disable-plugin-autoload", "-p", "xdist", "-p", "tests.support.tiers"]
    saved = project / "measured.json"
    command = [sys.executable, "-m", "pytest", *plugins, f"--save-durations={saved}", *options, project]
    subprocess.run(command, cwd=ROOT, check=True)
    return json.loads(saved.read_text())


def test_the_targets_of_the_makefile_divide_the_tests(project):
    add(project, "e2e/test_b.py", MAIN_PATH, 0.01)
    add(project, "test_c.py", "def test_unlisted(): pass", 0.01)
    add(project, "test_d.py", "def test_unrecorded(): pass")
    selections = re.findall(r'\$\(PYTEST\) -m "(.+?)"', (ROOT / "Makefile").read_text())
    assert [{test.rpartition("::")[2] for test in run(project, "-m", each)} for each in selections] == [
        {"test_plain", "test_quick", "test_long[sample]", "test_main"},
        {"test_real"},
        {"test_slow", "test_unlisted", "test_unrecorded"},
        {"test_long[other]"},
    ]


def test_the_medium_tests_are_the_quick_ones_and_the_short_or_new_files(project):
    add(project, "e2e/test_b.py", MAIN_PATH, 0.01)
    add(project, "test_c.py", "def test_short(): pass", tiers.MEDIUM_SECONDS_PER_TEST)
    add(project, "test_d.py", "def test_lengthy(): pass", 2 * tiers.MEDIUM_SECONDS_PER_TEST)
    add(project, "test_e.py", "def test_new(): pass")
    names = {test.rpartition("::")[2] for test in run(project, "-m", "medium")}
    assert names == {"test_plain", "test_quick", "test_long[sample]", "test_main", "test_short", "test_new"}


def test_the_listed_files_exist():
    assert [file for file in tiers.quick_files(ROOT) if not (ROOT / file).is_file()] == []


def test_each_layer_has_files_in_make_test():
    row = re.search(r"(?m)^\| what all features build on.*", (ROOT / "tests/DESIGN.md").read_text())[0]
    layers = {*re.findall(r"`(\w+)`", row), "client", "cli"}
    assert layers <= {file.split("/")[1] for file in tiers.quick_files(ROOT)}


def test_the_quick_tests_import_no_other_files(project):
    add(project, "test_b.py", "raise ImportError")
    assert run(project, "-m", "not slow")


def test_the_quick_tests_that_were_measured_as_long_start_first(project):
    add(project, "test_z.py", MAIN_PATH, tiers.LONG_SECONDS, "quick")
    assert next(iter(run(project, "-m", "not slow"))) == "tests/test_z.py::test_main"


def test_the_longest_test_starts_first(project):
    (project / "tests/test_z.py").write_text("import pytest\n@pytest.mark.longest\ndef test_sweep(): pass\n")
    assert next(iter(run(project))) == "tests/test_z.py::test_sweep"


def test_each_half_of_the_slow_tests_imports_only_its_own_files(project):
    (project / "tests/e2e/test_b.py").write_text("raise ImportError\n")
    assert run(project, "-m", "slow and not real_time")
    (project / "tests/e2e/test_b.py").write_text("def test_real(): pass\n")
    (project / "tests/test_a.py").write_text("raise ImportError\n")
    assert run(project, "-m", "slow and real_time")


def test_the_workers_of_xdist_report_every_test_and_its_written_mark(project):
    measured = run(project, "-n1")
    assert [mark for _, mark in measured.values()] == [None, "slow", "quick", None, None]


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


def test_the_record_has_one_line_for_each_file_that_exists(project):
    add(project, "test_kept.py", "", 5)
    add(project, "test_gone.py", "", 5)
    (project / "tests/test_gone.py").unlink()
    new = {"a": (1, None), "b": (2, None), "c": (4, "quick"), "d": (8, "slow")}
    durations.record(project, {f"tests/test_a.py::{name}": each for name, each in new.items()})
    assert [line.split() for line in (project / durations.RECORD).read_text().splitlines()[2:]] == [
        ["4.00", "3.00", "2", "tests/test_a.py"],
        ["0.00", "5.00", "1", "tests/test_kept.py"],
    ]
