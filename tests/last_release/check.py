"""Runs a release's public tests against this checkout's product, and judges their outcomes."""

from __future__ import annotations

import inspect
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest

from tests.last_release import plugin
from tests.last_release.accepted import Accepted
from tests.last_release.selection import public_tests
from tests.support import timeouts

ROOT = Path(__file__).resolve().parents[2]
_PRODUCT = ("holdfast", "chaos", "cluster", "rpc", "storage")
#: The release's own fake broker acts as one of release 0.1, which today's client refuses.
_FAKE_BROKER = "tests/support/fake_bus.py"
_PLUGINS = {"last_release_plugin": plugin, "repeated_timeouts": timeouts}
#: A test of the release leaves a connection open, and Python's warning would fail whichever test comes next.
_QUIET = ("-W", "ignore:unclosed database:ResourceWarning")
_FINISHED = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)

#: Maps a test's ID to "passed", "skipped" or "failed", the message, and the functions that have failed.
Outcomes = Mapping[str, Sequence[str]]


def run(release: Path, tree: Path, arguments: Sequence[str], hanging: Sequence[str] = ()) -> Outcomes:
    """Copy a release to the new folder ``tree``, with today's product instead of its own, and run pytest."""
    # With the release's metadata, today's product would report the release's version.
    own = [*_PRODUCT, *(folder.name for folder in release.glob("*.dist-info"))]
    shutil.copytree(release, tree, ignore=lambda at, _: own if Path(at) == release else ["__pycache__"])
    for name in _PRODUCT:
        (tree / name).symlink_to(ROOT / name)
    if (tree / _FAKE_BROKER).exists():
        shutil.copy(ROOT / _FAKE_BROKER, tree / _FAKE_BROKER)
    if (settings := tree / "pyproject.toml").exists():
        # mypy must read today's product with the syntax of the Python that runs it.
        settings.write_text(re.sub(r"^python_version = .*\n", "", settings.read_text(), flags=re.MULTILINE))
    # The programs that tests start in other folders import the installed Holdfast.
    for folder in (tree, tree / "tests"):
        _require_todays_product(folder)
    for name, module in _PLUGINS.items():
        shutil.copy(inspect.getfile(module), tree / f"{name}.py")
    (tree / plugin.CHOSEN_FILE).write_text(json.dumps(public_tests(release)))
    (tree / plugin.HANGING_FILE).write_text(json.dumps(hanging))
    command = [
        sys.executable,
        "-m",
        "pytest",
        *(f"-p{name}" for name in _PLUGINS),
        *_QUIET,
        "--continue-on-collection-errors",
        *arguments,
    ]
    if (status := subprocess.call(command, cwd=tree)) not in _FINISHED:
        sys.exit(f"The release's tests did not finish: pytest exited with {status}.")
    return json.loads((tree / plugin.OUTCOMES_FILE).read_text())


def _require_todays_product(folder: Path) -> None:
    command = [sys.executable, "-c", "import holdfast; print(holdfast.__path__[0])"]
    found = Path(subprocess.check_output(command, cwd=folder, text=True).strip()).resolve()
    if found != ROOT / "holdfast":
        sys.exit(f"The tests would import {found}. Use this checkout's .venv, and unset PYTHONPATH.")


def problems(outcomes: Outcomes, accepted: Mapping[str, Accepted], *, is_whole: bool) -> Iterator[str]:
    """Yield a line for each failure that is not accepted, and for each entry that accepts no failure."""
    for test, (outcome, message, *calls) in outcomes.items():
        entry = accepted.get(test)
        if entry is None:
            if outcome == "failed":
                yield f"NEW FAILURE {test}: fix the product, or give the reason in accepted.py"
        elif outcome == "passed":
            if not entry.is_racy:
                yield f"NO LONGER FAILS {test}: remove its entry from accepted.py"
        elif entry.message not in message:
            yield f"FAILS DIFFERENTLY {test}: its message lacks {entry.message!r}"
        elif entry.last_calls and tuple(calls[-len(entry.last_calls) :]) != entry.last_calls:
            yield f"FAILS DIFFERENTLY {test}: its traceback does not end with {', '.join(entry.last_calls)}"
    if is_whole:
        for test in sorted(accepted.keys() - outcomes.keys()):
            yield f"NOT RUN {test}: remove its entry from accepted.py"
    if not outcomes:
        yield "NO TEST RAN: name tests of the release that selection.py chooses"
