"""Processes of a drill: started, frozen, killed, asked to end; and started again when they die."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path
from typing import cast

from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.scene import Scene
from tests.support.waiting import eventually


class Stage:
    """Stands for a scene."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.said: list[str] = []

    def say(self, text: str) -> None:
        self.said.append(text)


def programs(tmp_path: Path) -> Programs:
    # `timeit` runs what it is told to.
    return Programs(cast(Scene, Stage(tmp_path)), "timeit", ["-n", "1", "-r", "1"])


def state(pid: int) -> str:
    """R, S, T (stopped) and so on; empty: it is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except FileNotFoundError:
        return ""


async def until(pid: int, states: str) -> None:
    await eventually(lambda: state(pid), lambda found: found in states)


_SLEEP = "__import__('time').sleep(600)"


async def test_a_program_is_frozen_and_killed(tmp_path: Path) -> None:
    running = programs(tmp_path)
    try:
        await running.start("a", _SLEEP)
        pid = running.pid("a")
        running.freeze("a")
        await until(pid, "T")
        running.thaw("a")
        await until(pid, "RS")
        await running.kill("a")
        assert state(pid) == ""
        assert running.died == []
    finally:
        await running.end()


async def test_stopping_a_program_returns_its_exit_status(tmp_path: Path) -> None:
    running = programs(tmp_path)
    try:
        await running.start("a", _SLEEP)
        assert await running.stop("a") == -signal.SIGTERM
        assert running.died == []
    finally:
        await running.end()


async def test_a_program_that_dies_is_restarted_and_reported(tmp_path: Path) -> None:
    running = programs(tmp_path)
    try:
        await running.start("a", _SLEEP)
        pid = running.pid("a")
        os.kill(pid, signal.SIGKILL)
        async with asyncio.timeout(10.0):
            await eventually(lambda: running.pid("a") != pid, interval=0.005)
        assert running.died == [("a", pid, -signal.SIGKILL)]
        assert state(running.pid("a"))
    finally:
        await running.end()


async def test_nothing_is_left_at_the_end(tmp_path: Path) -> None:
    running = programs(tmp_path)
    await running.start("a", _SLEEP)
    await running.run("b", _SLEEP)
    pids = [running.pid("a"), running.pid("b")]
    running.freeze("a")
    await running.end()
    assert [state(pid) for pid in pids] == ["", ""]


async def test_output_of_one_that_ends_is_read(tmp_path: Path) -> None:
    running = programs(tmp_path)
    try:
        process = await running.run("a", "print('hello')")
        assert process.stdout is not None
        assert b"hello" in await process.stdout.read()
        assert await process.wait() == 0
    finally:
        await running.end()
