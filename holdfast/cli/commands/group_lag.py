"""Defines ``holdfast group lag``, which shows how far groups are behind."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.times import parse_duration
from holdfast.cli.output.results import Result, Table, wants_json

if TYPE_CHECKING:
    import holdfast

_CLEAR = "\x1b[2J\x1b[H"


@command()
def lag(
    session: Session,
    name: Annotated[str | None, typer.Argument(metavar="[GROUP]", help="Show only this group.")] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the output until Ctrl-C.")] = False,
    every: Annotated[
        str, typer.Option("--every", metavar="DURATION", help="The refresh interval for --watch.")
    ] = "2s",
) -> None:
    """Show the lag of each partition, in records and in time."""
    import asyncio

    pause = parse_duration(every, "--every", minimum="100ms").total_seconds()

    async def show(bus: holdfast.Client) -> None:
        while True:
            lags = await bus.lag(name, timeout=session.timeout)
            if watch and not wants_json() and sys.stdout.isatty():
                print(_CLEAR, end="")
            _result(lags, name).print()
            sys.stdout.flush()
            if not watch:
                return
            await asyncio.sleep(pause)

    session.call(show)


def _result(lags: list[holdfast.PartitionLag], name: str | None) -> Result:
    columns = ["GROUP", "TOPIC", "PARTITION", "LAG", "BEHIND", "RETRYING", "PARKED"]
    rows = [
        [
            it.group,
            it.topic,
            it.partition,
            it.records,
            _behind(it.records, it.seconds),
            it.retrying,
            it.parked,
        ]
        for it in lags
    ]
    if name is None:
        empty = "no group has started to read a topic yet"
    else:
        empty = f"{name} has not started to read any partition yet"
    return Result({"lags": lags}, Table(columns, rows, empty))


def totals(lags: list[holdfast.PartitionLag]) -> dict[str, tuple[int, str]]:
    """Return each group's total lag in records, and its largest lag in time."""
    records: dict[str, int] = {}
    seconds: dict[str, float] = {}
    for lag in lags:
        records[lag.group] = records.get(lag.group, 0) + lag.records
        seconds[lag.group] = max(seconds.get(lag.group, 0.0), lag.seconds)
    return {group: (count, _behind(count, seconds[group])) for group, count in records.items()}


def _behind(records: int, seconds: float) -> str:
    """Format a lag as ``1h02m``, ``3m20s`` or ``7.5s``."""
    if not records:
        return "-"
    if seconds < 60:
        return f"{seconds:.1f}s"
    minutes, rest = divmod(int(seconds), 60)
    if minutes < 60:
        return f"{minutes}m{rest:02}s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours}h{minutes:02}m" if hours < 48 else f"{hours // 24}d{hours % 24:02}h"
