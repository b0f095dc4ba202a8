"""Scenarios of consumer groups, as texts with their expected output; see ``scenario_kit`` for the commands.

To write the output that the scenarios have now into their files, and review it as a diff::

    HOLDFAST_REWRITE_SCENARIOS=1 pytest tests/groups/delivery/test_scenarios.py
"""

from __future__ import annotations

import difflib
import os
from pathlib import Path

import pytest

from .scenario_kit import play

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))


def check(path: Path) -> None:
    """Fail with a diff unless a scenario has the output that its file says."""
    expected, actual = path.read_text(), play(path)
    diff = difflib.unified_diff(
        expected.splitlines(), actual.splitlines(), str(path), "as it is now", lineterm=""
    )
    if expected != actual:
        pytest.fail("\n".join(diff), pytrace=False)


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_each_scenario_gives_its_recorded_output(path: Path) -> None:
    if os.environ.get("HOLDFAST_REWRITE_SCENARIOS"):
        path.write_text(play(path))
    check(path)


def test_wrong_output_fails(tmp_path: Path) -> None:
    path = tmp_path / "wrong.txt"
    right = "topic orders 1\ngroup orders\njoin alice\n    alice <- assigned orders/0\n"
    path.write_text(right)
    check(path)
    path.write_text(right.replace("orders/0", "orders/1"))
    with pytest.raises(
        pytest.fail.Exception, match=r"-    alice <- assigned orders/1\n\+    alice <- assigned orders/0"
    ):
        check(path)


@pytest.mark.parametrize("command", ["jion alice", "ack bob", "join", "publish orders red"])
def test_wrong_command_names_its_line(command: str, tmp_path: Path) -> None:
    path = tmp_path / "wrong.txt"
    path.write_text(f"# A topic.\ntopic orders 1\n{command}\n")
    with pytest.raises(ValueError, match=rf"wrong\.txt:3: {command}: "):
        play(path)
