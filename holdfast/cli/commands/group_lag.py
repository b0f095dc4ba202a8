"""``holdfast group lag``: how far groups are behind."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_duration
from holdfast.cli.output.printing import note, print_json, print_table

if TYPE_CHECKING:
    import holdfast

_TIMEOUT = 10.0
_CLEAR = "\x1b[2J\x1b[H"


def lag(
    name: Annotated[str | None, typer.Argument(metavar="[GROUP]", help="Show only this group.")] = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh the output until Ctrl-C.")] = False,
    every: Annotated[
        str, typer.Option("--every", metavar="DURATION", help="The refresh interval for --watch.")
    ] = "2s",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Show the lag of each partition, in records and in time."""
    pause = parse_duration(every, "--every", minimum="100ms").total_seconds()
    from holdfast.cli.framework.session import with_client

    async def show(bus: holdfast.Client) -> None:
        while True:
            lags = await bus.lag(name, timeout=timeout)
            if watch and not as_json and sys.stdout.isatty():
                print(_CLEAR, end="")
            _print(lags, as_json, name)
            sys.stdout.flush()
            if not watch:
                return
            await asyncio.sleep(pause)

    with_client(endpoints, show)


def _print(lags: list[holdfast.PartitionLag], as_json: bool, name: str | None) -> None:

    if as_json:
        print_json({"lags": lags})
    elif lags:
        print_table(
            ["GROUP", "TOPIC", "PARTITION", "LAG", "BEHIND", "RETRYING", "PARKED"],
            [
                [
                    lag.group,
                    lag.topic,
                    lag.partition,
                    lag.records,
                    _behind(lag.records, lag.seconds),
                    lag.retrying,
                    lag.parked,
                ]
                for lag in lags
            ],
        )
    elif name is not None:
        note(f"{name} has not started to read any partition yet")
    else:
        note("no group has started to read a topic yet")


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
