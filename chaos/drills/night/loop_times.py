"""Measures the processor time of a broker's event loop, and reads those measurements.

Run as a module, this is the ``holdfast`` command with a timer on the broker's loop. The processor time that
the loop's thread spends between two ticks of that timer is a *step*: other clients had to wait for that long.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Coroutine, Iterable
from pathlib import Path
from typing import Any, NamedTuple, TextIO
from unittest.mock import patch

import uvloop

from holdfast import cli

#: This variable names the file to which a broker appends its measurements.
FILE_VARIABLE = "DRILL_LOOP_TIMES"
#: A busy loop's steps seem longer by up to this time.
_TICK_SECONDS = 0.01


class Step(NamedTuple):
    """Holds the end of a step by the monotonic clock, and its processor seconds."""

    ended: float
    seconds: float


class Usage(NamedTuple):
    """Holds the processor seconds of a loop during some time, and those of its longest step."""

    seconds: float
    longest_step: float


def read_steps(path: Path) -> list[Step]:
    """Read a broker's steps. A last line without an end is still being written."""
    *lines, _ = path.read_text().split("\n")
    return [Step(*map(float, line.split())) for line in lines]


def usage(steps: Iterable[Step], began: float, ended: float) -> Usage:
    """Sum up the steps that have ended between two moments."""
    seconds = [step.seconds for step in steps if began < step.ended <= ended]
    return Usage(sum(seconds), max(seconds, default=0.0))


async def measured(main: Coroutine[Any, Any, bool], file: TextIO) -> bool:
    """Run a coroutine, and write a line for each step of the loop meanwhile."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def tick(before: float) -> None:
        nonlocal timer
        now = time.thread_time()
        file.write(f"{time.monotonic():.4f} {now - before:.6f}\n")
        timer = loop.call_later(_TICK_SECONDS, tick, now)

    timer = loop.call_later(_TICK_SECONDS, tick, time.thread_time())
    try:
        return await main
    finally:
        timer.cancel()


def main() -> None:
    """Run the ``holdfast`` command, and measure its loop."""
    run = uvloop.run
    # Each line is written at once, so that a killed broker leaves whole lines.
    with (
        open(os.environ[FILE_VARIABLE], "a", buffering=1) as file,
        patch.object(uvloop, "run", lambda broker: run(measured(broker, file))),
    ):
        cli.main()


if __name__ == "__main__":
    main()
