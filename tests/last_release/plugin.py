"""Runs inside pytest in a release's tree: keeps the chosen tests, and records their outcomes.

The package ``tests`` is the release's there, so this file is copied into the tree and imports nothing of it.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

CHOSEN_FILE, HANGING_FILE, OUTCOMES_FILE = "chosen-tests.json", "hanging-tests.json", "outcomes.json"
_HANGING_TIMEOUT_S = 5


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_Choice(config.rootpath))
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(config.rootpath / OUTCOMES_FILE))


def pytest_unconfigure() -> None:
    """Keep the records that tests lose on purpose from failing the exit of pytest."""
    name = "holdfast.client.process.unsent_at_exit"
    if name in sys.modules:
        pytest.MonkeyPatch().setattr(sys.modules[name], "fail_exit", lambda: None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add to a report the functions of the tests that its exception has passed through."""
    report = yield
    tests, frames = item.config.rootpath / "tests", call.excinfo.traceback if call.excinfo else ()
    report.calls = [frame.name for frame in frames if Path(frame.path).is_relative_to(tests)]
    return report


class _Choice:
    """Leaves out the files and the tests that were not chosen, and cuts the hanging tests short."""

    def __init__(self, tree: Path) -> None:
        chosen = json.loads((tree / CHOSEN_FILE).read_text())
        self._names = {tree / file: names for file, names in chosen.items()}
        self._paths = {path for file in self._names for path in (file, *file.parents)}
        self._hanging = json.loads((tree / HANGING_FILE).read_text())

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        # With False, pytest would no longer ask the other plugins.
        return collection_path not in self._paths or None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [it for it in items if re.split(r"::|\[", it.nodeid)[1] in self._names.get(it.path, ())]
        for item in items:
            if item.nodeid in self._hanging:
                item.add_marker(pytest.mark.timeout(_HANGING_TIMEOUT_S))


class _Recorder:
    """Saves the outcome of each test with its message. A failure in any phase is the test's outcome."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._outcomes: dict[str, tuple[str, ...]] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            message = crash.message if crash else report.longreprtext
            self._outcomes[report.nodeid] = "failed", message, *getattr(report, "calls", ())
        elif isinstance(report.longrepr, tuple):
            self._outcomes.setdefault(
                report.nodeid, ("skipped", report.longrepr[2].removeprefix("Skipped: "))
            )
        elif report.when == "call":
            self._outcomes.setdefault(report.nodeid, ("passed", ""))

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self) -> None:
        self._file.write_text(json.dumps(self._outcomes))
