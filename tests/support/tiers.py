"""Sorts the tests into quick tests, slow tests, and those that only `make release-check` runs.

The quick tests are those marked ``quick``, and the files in ``tests/quick.txt``. `make test-medium` adds the
slow files whose tests are short according to ``tests/durations.txt``.
"""

from pathlib import Path

import pytest

from tests.support import durations

QUICK_LIST = Path("tests/quick.txt")
#: `make test-medium` runs a file if its tests take at most this long on average.
MEDIUM_SECONDS_PER_TEST = 0.2
#: If the marked tests of a file take this long, they start first, so that they do not run last and alone.
LONG_SECONDS = 3.0
E2E_FOLDERS = {"e2e"}
#: Tests in these folders start real servers, which lose races if they have to wait for a core.
REAL_TIME_FOLDERS = E2E_FOLDERS | {"docs", "deploy", "repository"}
_TIMES = pytest.StashKey[dict[str, durations.FileTime]]()
_QUICK_FILES = pytest.StashKey[set[str]]()


def quick_files(root):
    """Return the files that `make test` runs whole."""
    lines = (root / QUICK_LIST).read_text().splitlines()
    return {line for line in lines if line and not line.startswith("#")}


def is_medium(file, times):
    """Tell whether `make test-medium` runs a file's unmarked tests. A new file counts as short."""
    time = times.get(file, durations.FileTime())
    is_short = time.unmarked_seconds <= time.unmarked_tests * MEDIUM_SECONDS_PER_TEST
    return is_short and not _is_in(E2E_FOLDERS, file)


def _is_in(folders, file):
    """Tell whether a file, named from the repository's root, lies below one of these folders."""
    return not folders.isdisjoint(file.split("/"))


def pytest_addoption(parser):
    parser.addoption("--save-durations", type=Path, metavar="FILE", help="measure for `make durations`")


def pytest_configure(config):
    for mark in (
        "slow: stays out of `make test` and `make test-medium`, even if they run the rest of its file",
        "medium: set for the tests that `make test-medium` runs",
        "real_time: set by the test's folder; `make test-slow` gives such tests the cores first",
        "quick: runs in `make test`, even if the rest of its file does not",
        "longest: starts before all other tests; one test has it, because a worker keeps its next test too",
        "release(but=[ID, ...]): runs only in `make release-check`, except with these parameters",
    ):
        config.addinivalue_line("markers", mark)
    config.stash[_TIMES] = durations.read(config.rootpath)
    config.stash[_QUICK_FILES] = quick_files(config.rootpath)
    if file := config.getoption("--save-durations"):
        config.pluginmanager.register(durations.LoadCorrection())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(durations.Stopwatch(file))


def pytest_ignore_collect(collection_path, config):
    """Spare `make test` and each half of `make test-slow` the files in which they would select no test."""
    if not (collection_path.match("test_*.py") and collection_path.is_relative_to(config.rootpath)):
        return None
    selection, file = config.option.markexpr, collection_path.relative_to(config.rootpath).as_posix()
    if selection == "not slow":
        is_needless = (
            file not in config.stash[_QUICK_FILES] and "mark.quick" not in collection_path.read_text()
        )
    elif _is_in(REAL_TIME_FOLDERS, file):
        is_needless = selection.endswith(" and not real_time")
    else:
        is_needless = selection.endswith(" and real_time")
    # With False, pytest would no longer ask its own rules, such as that of --ignore.
    return is_needless or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Give each test the marks of its tier, before ``-m`` selects by them."""
    tiers = [_marks_of(item, config.stash[_QUICK_FILES], config.stash[_TIMES]) for item in items]
    for item in items:
        item.user_properties.append((durations.WRITTEN_MARK, _written_mark(item)))
    # A mark of a module or a class would also apply to those of its tests that belong to another tier.
    for node in {node for item in items for node in item.listchain()}:
        node.own_markers[:] = [mark for mark in node.own_markers if mark.name not in ("slow", "release")]
    for item, marks in zip(items, tiers, strict=True):
        for mark in marks:
            item.add_marker(mark)
        if _is_in(REAL_TIME_FOLDERS, durations.file_of(item.nodeid)):
            item.add_marker("real_time")
    long = {file for file, time in config.stash[_TIMES].items() if time.quick_seconds >= LONG_SECONDS}
    items.sort(
        key=lambda item: not (durations.file_of(item.nodeid) in long and item.get_closest_marker("quick"))
    )
    items.sort(key=lambda item: not item.get_closest_marker("longest"))


def _written_mark(item):
    return next((name for name in ("quick", "slow") if item.get_closest_marker(name)), None)


def _marks_of(item, listed_files, times):
    if release := item.get_closest_marker("release"):
        is_sample = hasattr(item, "callspec") and item.callspec.id in release.kwargs.get("but", ())
        if not is_sample:
            return ["slow", "release"]
    mark, file = _written_mark(item), durations.file_of(item.nodeid)
    if mark == "slow":
        return ["slow"]
    if mark == "quick" or file in listed_files:
        return ["medium"]
    return ["slow", "medium"] if is_medium(file, times) else ["slow"]
