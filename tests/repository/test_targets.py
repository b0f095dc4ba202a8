"""The targets of the Makefile run what CONTRIBUTING.md says, on the cores that the machine allows."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def plan(*arguments):
    """Return the commands that make would run. The options of an outer make do not reach it."""
    environment = {"PATH": os.environ["PATH"]}
    return subprocess.check_output(["make", "-n", *arguments], cwd=ROOT, env=environment, text=True)


def test_make_test_lints_but_leaves_the_types_to_make_check():
    assert "--no-print-directory -j 1 lint " in plan("test")
    assert "ruff check" in plan("lint")
    assert "mypy" not in plan("test", "lint")


def test_make_check_runs_the_linters_and_mypy():
    assert {"ruff", "mypy", "lint-imports"} <= set(re.findall(r"\.venv/bin/(\S+)", plan("check")))


@pytest.mark.parametrize(
    "failing",
    [None, "programs", "venv", "types", "types-macos", "types-windows", "check", "test", "test-slow"],
)
def test_ci_fails_with_each_of_its_targets(tmp_path, failing):
    (tmp_path / "make").write_text(f'#!/bin/sh\nfor target; do [ "$target" != {failing} ] || exit 7; done\n')
    (tmp_path / "make").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    # A temporary folder may forbid programs, and the real make would then start all of CI.
    assert shutil.which("make", path=environment["PATH"]) == str(tmp_path / "make")
    assert subprocess.call(["bash", ROOT / ".ci/run", "python3"], env=environment) == (7 if failing else 0)


def test_the_release_check_fetches_its_programs_and_refuses_skips():
    preparation, *runs = plan("release-check").split("-m pytest")
    for program in ("postgres", "chromium", "promtool", "nginx", "redis-server", "pgbouncer"):
        assert program in preparation
    assert ["--strict-skips" in run for run in runs] == [True]


@pytest.mark.parametrize(
    ("failing", "part"),
    [("hypothesis", "long-tests"), ("last_release", "last-release"), ("none", None)],
)
def test_the_release_check_runs_all_its_parts_and_names_those_that_failed(tmp_path, failing, part):
    (tmp_path / "python").write_text(f'#!/bin/sh\necho ran\ncase "$*" in *"{failing}"*) exit 1;; esac\n')
    (tmp_path / "python").chmod(0o755)
    prepared = ["--old-file=.venv/.complete", "--old-file=release-programs"]
    command = ["make", "-s", "release-check", *prepared, f"BIN={tmp_path}", "SEED=1"]
    environment = {"PATH": os.environ["PATH"]}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.stdout.split() == ["ran"] * 2
    assert bool(done.returncode) == bool(part)
    assert re.findall(r"failed: (.*)", done.stderr) == ([part] if part else [])


def test_the_whole_release_check_runs_the_tests_of_the_last_release():
    assert "-m tests.last_release" in plan("release-check")
    assert "-m tests.last_release" not in plan("release-check", "PYTEST_ARGS=tests/chaos")


@pytest.mark.parametrize(
    ("cores", "cgroup", "used"),
    [
        (1, {}, 1),
        (64, {}, 4),
        (3, {"cpu.max": "max 100000"}, 3),
        (64, {"cpu.max": "200000 100000"}, 2),
        (64, {"cpu.max": "50000 100000"}, 1),
        (3, {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 3),
        (64, {"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
    ],
)
def test_the_cores_are_limited_by_the_machine_its_quota_and_the_bound(tmp_path, cores, cgroup, used):
    (tmp_path / "cpu").mkdir()
    for name, text in (cgroup | {"nproc": f"#!/bin/sh\necho {cores}"}).items():
        (tmp_path / name).write_text(f"{text}\n")
    (tmp_path / "nproc").chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    assert int(subprocess.check_output([ROOT / "scripts/cores.sh", "4", tmp_path], env=environment)) == used
