"""Every guarantee has tests, and the page that lists them names only what exists, and all that it has to."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from holdfast.chaos.checker.promises import PROMISES
from holdfast.chaos.drills.catalog import DRILLS, ORDER
from holdfast.chaos.sim.checks import promises as simulator
from holdfast.chaos.sim.plans.changes import CHANGES
from holdfast.chaos.sim.plans.losses import LOSSES
from holdfast.chaos.sim.plans.plan import KINDS
from holdfast.chaos.sim.sabotage import SABOTAGES
from holdfast.rpc.settings import Settings

ROOT = Path(__file__).resolve().parents[2]
GUARANTEES = "".join(
    (ROOT / "docs" / page).read_text()
    for page in ("understand/guarantees.md", "reference/promises.md", "reference/faults.md")
)
PAGE = (ROOT / "tests" / "promise-tests.md").read_text()
TARGETS = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
PATHS = sorted(set(re.findall(r"`((?:tests|chaos|cluster|storage|rpc|holdfast|docs)/[^`\s]+)`", PAGE)))


def _names(pattern: str) -> set[str]:
    """Return the words in backticks within the parts of the page that a pattern selects."""
    return {name for part in re.findall(pattern, PAGE, re.MULTILINE) for name in part.split("`")[1::2]}


def test_every_guarantee_has_tests() -> None:
    promised = re.findall(r"^\*\*(\d+\.) (.+?)\.\*\*", GUARANTEES, re.MULTILINE)
    tested = re.findall(r"^### (\d+\.) (.+)\n\n(?:- .*\n)*- Tests: `tests/", PAGE, re.MULTILINE)
    assert promised
    assert sorted(promised) == sorted(tested)


@pytest.mark.parametrize("named", PATHS)
def test_a_path_exists(named: str) -> None:
    path, _, test = named.partition("::")
    assert (ROOT / path).exists(), f"{path} does not exist"
    if test:
        assert re.search(rf"def {test}\(", (ROOT / path).read_text()), f"{path} has no {test}"


def test_every_promise_that_is_judged_is_on_the_page() -> None:
    assert set(PROMISES) | set(simulator.PROMISES) == set(re.findall(r"\*([a-z]+(?:-[a-z]+)+)\*", PAGE))


def test_every_drill_is_on_the_page() -> None:
    named = _names(r"drill (`[a-z-]+`)")
    assert set(DRILLS) <= named
    assert named <= set(DRILLS) | set(ORDER)


def test_every_fault_of_the_simulator_is_on_the_page() -> None:
    assert _names(r"^\| [^|]+\|([^|]*)\|") == KINDS.keys() | CHANGES.keys() | LOSSES.keys()


def test_planted_bugs_named_exist() -> None:
    named = _names(r"^- Planted bugs: (.*)")
    assert named
    assert named <= set(SABOTAGES)


def test_targets_named_exist() -> None:
    assert set(re.findall(r"`make ([a-z-]+)", PAGE)) <= TARGETS


def test_settings_named_exist() -> None:
    for section, name in re.findall(r"`(maintenance|raft|limits|telemetry)\.([a-z_]+)`", GUARANTEES):
        assert hasattr(getattr(Settings(), section), name)


def test_readers_are_sent_to_the_guarantees() -> None:
    assert "docs/understand/guarantees.md" in (ROOT / "README.md").read_text()
    assert "guarantees.md" in (ROOT / "docs" / "start" / "concepts.md").read_text()
