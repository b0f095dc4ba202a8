"""Where readers begin, and what they are told besides records."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

import holdfast
from holdfast.cli.actions.consuming import Outages
from holdfast.cli.framework.times import parse_position
from holdfast.errors import NoLeaderError, UnavailableError


@pytest.mark.parametrize(
    ("error", "lines"),
    [
        (UnavailableError("refused"), ["holdfast: reconnecting after a connection failure: refused"]),
        (NoLeaderError("replaced"), ["holdfast: reconnecting to the current leader: replaced"]),
        (UnavailableError("the member moves", metadata={"cause": "move"}), []),
    ],
)
def test_an_outage_is_reported_once(
    capsys: pytest.CaptureFixture[str], error: holdfast.HoldfastError, lines: list[str]
) -> None:
    outages = Outages("billing")
    gone = holdfast.Disconnected(error)
    for event in (gone, gone, holdfast.Assigned(1, {("t", 0): 0}), gone):
        outages.on_event(event)
    printed = capsys.readouterr()
    assert printed.out == ""
    assert printed.err.splitlines() == lines * 2


def test_a_time_before_the_calendar_is_clamped_to_its_start() -> None:
    assert parse_position("-9999999d", "--from") == datetime.min.replace(tzinfo=UTC)
