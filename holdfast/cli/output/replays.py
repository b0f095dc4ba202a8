"""Describes named replays, and follows one with a progress bar."""

from __future__ import annotations

import asyncio
import sys
from dataclasses import asdict
from typing import Any

from rich.console import Console
from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn

from holdfast import Client, ReplayInfo
from holdfast.cli.output.printing import note, shown_second
from holdfast.cli.output.results import Result, Table
from holdfast.errors import HoldfastError
from holdfast.text.plain_text import plain

_POLL_S = 0.25
#: Workers need a moment to join, so a reason for waiting is shown only after this many polls.
_PATIENT_POLLS = 8


def replay_result(replay: ReplayInfo) -> Result:
    """Describe one replay."""
    rate = "no limit of its own" if replay.rate is None else f"{replay.rate:g} records a second"
    lines = {
        "topics": ", ".join(replay.topics) or "all of the group",
        "where": replay.where,
        "rate": rate if replay.state == "done" else f"{rate}; the group's limits apply",
        "workers": None if replay.state == "done" else str(replay.members),
        "started": f"{shown_second(replay.started_at)} by {replay.started_by or 'an unknown caller'}",
        "note": replay.reason,
    }
    return Result(
        _as_dict(replay),
        f"replay {replay.name} of group {replay.group} is {replay.state}: {_progress(replay)}",
        (f"  {label + ':':<9}{text}" for label, text in lines.items() if text),
    )


def replays_result(replays: list[ReplayInfo]) -> Result:
    """Describe replays in a table."""
    columns = [
        "REPLAY",
        "GROUP",
        "STATE",
        "WORKERS",
        "DONE",
        "TOTAL",
        "MISSED",
        "HANDLED",
        "FILTERED",
        "DEAD",
        "EXPECTED END",
        "STARTED BY",
    ]
    rows = [
        [
            *(each.name, each.group, each.state),
            *(f"{number:,}" for number in (each.members, each.done, each.total, each.missed)),
            *(
                "-" if each.handled is None else f"{number:,}"
                for number in (each.handled, each.filtered, each.dead)
            ),
            *(shown_second(each.expected_end) or "-", each.started_by or "-"),
        ]
        for each in replays
    ]
    return Result({"replays": list(map(_as_dict, replays))}, Table(columns, rows, "no replays"))


async def follow_replay(bus: Client, replay: ReplayInfo, timeout: float) -> ReplayInfo:
    """Poll a replay until it is done, with a progress bar on a terminal. An outage does not end the wait.

    Raises:
        UnknownReplayError: the replay was cancelled meanwhile.
    """
    columns = TextColumn("{task.description}", markup=False), BarColumn(), TaskProgressColumn()
    status = TextColumn("{task.fields[status]}", markup=False)
    waiting, polls = "", 0
    with Progress(
        *columns, status, console=Console(stderr=True), transient=True, disable=not sys.stderr.isatty()
    ) as bar:
        task = bar.add_task(plain(replay.name), status="")
        while replay.state != "done":
            bar.update(
                task, total=replay.total, completed=replay.done + replay.missed, status=_progress(replay)
            )
            await asyncio.sleep(_POLL_S)
            try:
                replay = await bus.replay_info(replay.name, timeout=timeout)
                reason = "the replay is paused" if replay.state == "paused" else replay.reason
            except HoldfastError as error:
                if not error.retriable:
                    raise
                note(f"the progress is not known now, retrying: {error}")
                continue
            waiting, polls = reason, polls + 1 if reason == waiting else 1
            if waiting and polls == _PATIENT_POLLS:
                note(waiting)
    return replay


def _progress(replay: ReplayInfo) -> str:
    text = replay.in_words()
    return (
        text if replay.expected_end is None else f"{text}, expected end {shown_second(replay.expected_end)}"
    )


def _as_dict(replay: ReplayInfo) -> dict[str, Any]:
    return asdict(replay) | {
        "started_at": shown_second(replay.started_at),
        "expected_end": shown_second(replay.expected_end),
    }
