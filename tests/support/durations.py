"""Measures the tests, and records the time of each test file in ``tests/durations.txt``.

usage: python -m tests.support.durations FILE ...    (records what `pytest --save-durations=FILE` has saved)
"""

import json
import sys
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import pytest

RECORD = Path("tests/durations.txt")
#: This property of a test's report holds the test's own mark: "quick", "slow" or None.
WRITTEN_MARK = "written mark"
_HEADER = """\
# `make durations` writes this file, from which tests/support/tiers.py chooses the medium tests.
# The columns: seconds of the tests marked `quick`; seconds of the unmarked tests; their number; the file.
"""


@dataclass
class FileTime:
    """Holds the time of one file. Tests marked ``slow`` do not count, because they are never medium tests."""

    quick_seconds: float = 0.0
    unmarked_seconds: float = 0.0
    unmarked_tests: int = 0


def file_of(test):
    """Return the file in a test's ID."""
    return test.partition("::")[0]


def read(root):
    """Return the recorded times of the files that still exist."""
    lines = (root / RECORD).read_text().splitlines() if (root / RECORD).exists() else []
    rows = (line.split(maxsplit=3) for line in lines if not line.startswith("#"))
    return {
        file: FileTime(float(quick), float(unmarked), int(tests))
        for quick, unmarked, tests, file in rows
        if (root / file).exists()
    }


def record(root, measurements):
    """Replace the lines of the measured files. ``measurements`` maps each test to its seconds and mark."""
    measured = defaultdict(FileTime)
    for test, (seconds, mark) in measurements.items():
        time = measured[file_of(test)]
        if mark == "quick":
            time.quick_seconds += seconds
        elif mark is None:
            time.unmarked_seconds += seconds
            time.unmarked_tests += 1
    lines = [
        f"{time.quick_seconds:5.2f} {time.unmarked_seconds:6.2f} {time.unmarked_tests:3} {file}\n"
        for file, time in sorted((read(root) | measured).items())
    ]
    (root / RECORD).write_text(_HEADER + "".join(lines))


def _seconds_without_a_core():
    """Return how long this thread has waited for a core so far. Only Linux tells."""
    file = Path("/proc/thread-self/schedstat")
    return int(file.read_bytes().split()[1]) / 1e9 if file.exists() else 0.0


class LoadCorrection:
    """Takes the time in which other processes had the cores out of each duration."""

    def __init__(self):
        self._waited = 0.0

    def pytest_runtest_logstart(self):
        self._waited = _seconds_without_a_core()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        report = yield
        before, self._waited = self._waited, _seconds_without_a_core()
        report.duration = max(0.0, report.duration - (self._waited - before))
        return report


class Stopwatch:
    """Saves the durations of the tests that pass, with their fixtures. The workers of xdist report here."""

    def __init__(self, file):
        self._file = file
        self._seconds = defaultdict(float)
        self._marks = {}

    def pytest_runtest_logreport(self, report):
        self._seconds[report.nodeid] += report.duration
        if report.when == "call" and report.passed:
            self._marks[report.nodeid] = dict(report.user_properties).get(WRITTEN_MARK)

    def pytest_sessionfinish(self):
        measured = {test: (round(self._seconds[test], 4), mark) for test, mark in self._marks.items()}
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._file.write_text(json.dumps(measured))


if __name__ == "__main__":
    record(
        Path.cwd(),
        {test: each for file in sys.argv[1:] for test, each in json.loads(Path(file).read_text()).items()},
    )
