"""Sorts the tests into quick tests, slow tests, and those that only `make release-check` runs.

A test is slow if it is in a folder ``e2e``, or if ``tests/durations.txt`` says so. Without a record, its mark
``slow`` decides. The mark ``quick`` overrules all three.

usage: python -m tests.support.tiers FILE ...    (records what `pytest --save-durations=FILE` has measured)
"""

import json
import re
import sys
from collections import defaultdict
from pathlib import Path
from statistics import mean

import pytest

SLOW_SECONDS = 0.05
#: A test that is marked quick but takes this long starts first, so that it does not run last and alone.
LONG_SECONDS = 3.0
RECORD = Path("tests/durations.txt")
E2E_FOLDERS = {"e2e"}
#: Tests in these folders start real servers, which lose races if they have to wait for a core.
REAL_TIME_FOLDERS = E2E_FOLDERS | {"docs", "deploy", "house"}
_HEADER = "# `make durations` writes this file: the seconds of each test that is slow, or is marked slow.\n"


def read(root):
    """Return the recorded seconds by the ID of the test."""
    lines = (root / RECORD).read_text().splitlines() if (root / RECORD).exists() else []
    pairs = (line.split(" ", 1) for line in lines if not line.startswith("#"))
    return {test: float(seconds) for seconds, test in pairs}


def record(root, measurements):
    """Merge new measurements into the record, and drop the tests that no longer exist."""
    seconds = read(root)
    for test, (took, is_marked) in measurements.items():
        seconds.pop(test, None)
        if took >= SLOW_SECONDS or is_marked:
            seconds[test] = took
    lines = [f"{took:.2f} {test}\n" for test, took in sorted(seconds.items()) if _exists(root, test)]
    (root / RECORD).write_text(_HEADER + "".join(lines))


def _exists(root, test):
    file, name = re.match(r"(.*?)::(\w+)", test).groups()
    return (root / file).exists() and re.search(rf"\b{name}\b", (root / file).read_text())


def _is_in(folders, test):
    """Tell whether a test or a file, named from the repository's root, lies below one of these folders."""
    return not folders.isdisjoint(test.partition("::")[0].split("/"))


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
    """Saves the durations of the tests that pass. Under xdist, the workers' reports arrive here."""

    def __init__(self, file):
        self._file = file
        self._calls = {}
        self._fixtures = defaultdict(float)

    def pytest_runtest_logreport(self, report):
        if report.when != "call":
            self._fixtures[report.nodeid] += report.duration
        elif report.passed:
            self._calls[report.nodeid] = (
                report.duration,
                dict(report.user_properties).get("marked slow", False),
            )

    def pytest_sessionfinish(self):
        # The first test of a file sets up the fixtures that all of its tests use, so they share that time.
        by_file = defaultdict(list)
        for test, seconds in self._fixtures.items():
            by_file[test.partition("::")[0]].append(seconds)
        share = {file: mean(seconds) for file, seconds in by_file.items()}
        measured = {
            test: (round(seconds + share[test.partition("::")[0]], 2), is_marked)
            for test, (seconds, is_marked) in self._calls.items()
        }
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._file.write_text(json.dumps(measured))


def pytest_addoption(parser):
    parser.addoption("--save-durations", type=Path, metavar="FILE", help="measure for `make durations`")


def pytest_configure(config):
    for mark in (
        f"slow: takes {SLOW_SECONDS} s or more; this mark counts until {RECORD} has the test",
        "real_time: set by the test's folder; `make test-slow` gives such tests the cores first",
        "quick: stays in `make test`, however long it takes",
        "longest: starts before all other tests; one test has it, because a worker keeps its next test too",
        "release(but=[ID, ...]): runs only in `make release-check`, except with these parameters",
    ):
        config.addinivalue_line("markers", mark)
    if file := config.getoption("--save-durations"):
        config.pluginmanager.register(LoadCorrection())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Stopwatch(file))


def pytest_ignore_collect(collection_path, config):
    """Spare `make test` and each half of `make test-slow` the files in which they would select no test."""
    if not (collection_path.match("test_*.py") and collection_path.is_relative_to(config.rootpath)):
        return None
    selection, file = config.option.markexpr, collection_path.relative_to(config.rootpath).as_posix()
    if selection == "not slow":
        is_needless = _is_in(E2E_FOLDERS, file) and "mark.quick" not in collection_path.read_text()
    elif _is_in(REAL_TIME_FOLDERS, file):
        is_needless = selection.endswith(" and not real_time")
    else:
        is_needless = selection.endswith(" and real_time")
    # With False, pytest would no longer ask its own rules, such as that of --ignore.
    return is_needless or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Give each test the marks of its tier, before ``-m`` selects by them."""
    recorded = read(config.rootpath)
    tiers = [_marks_of(item, recorded.get(item.nodeid)) for item in items]
    for item in items:
        item.user_properties.append(("marked slow", item.get_closest_marker("slow") is not None))
    # A mark of a module or a class would also apply to those of its tests that belong to another tier.
    for node in {node for item in items for node in item.listchain()}:
        node.own_markers[:] = [mark for mark in node.own_markers if mark.name not in ("slow", "release")]
    for item, marks in zip(items, tiers, strict=True):
        for mark in marks:
            item.add_marker(mark)
        if _is_in(REAL_TIME_FOLDERS, item.nodeid):
            item.add_marker("real_time")
    long = {test for test, seconds in recorded.items() if seconds >= LONG_SECONDS}
    items.sort(key=lambda item: not (item.nodeid in long and item.get_closest_marker("quick")))
    items.sort(key=lambda item: not item.get_closest_marker("longest"))


def _marks_of(item, seconds):
    if release := item.get_closest_marker("release"):
        is_sample = hasattr(item, "callspec") and item.callspec.id in release.kwargs.get("but", ())
        if not is_sample:
            return ["slow", "release"]
    if item.get_closest_marker("quick"):
        return []
    if _is_in(E2E_FOLDERS, item.nodeid):
        return ["slow"]
    is_slow = item.get_closest_marker("slow") if seconds is None else seconds >= SLOW_SECONDS
    return ["slow"] if is_slow else []


if __name__ == "__main__":
    record(
        Path.cwd(),
        {test: each for file in sys.argv[1:] for test, each in json.loads(Path(file).read_text()).items()},
    )
