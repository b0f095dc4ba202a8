"""Follows a procedure of the manual as an operator would: runs commands, and waits for progress."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.progress import Progress
from holdfast.chaos.drills.scene import Scene
from holdfast.errors import DeadlineExceededError, FailedPreconditionError

#: A step has stalled when it has made no progress for so many seconds. A busy machine only slows it down.
STALL_SECONDS = 90.0
#: A command may fail while the leader is being replaced, and is then repeated.
_ATTEMPTS = 3
_POLL_SECONDS = 0.1


async def until_none_left(what: str, left: Callable[[], Awaitable[int]]) -> None:
    """Wait until a count is 0, however long that takes while the count keeps reaching new lows.

    Raises:
        DeadlineExceededError: the count has stalled.
    """
    progress = Progress(STALL_SECONDS)
    while (count := await left()) > 0:
        if progress.has_stalled(-count):
            raise DeadlineExceededError(f"{what}: {count} left, and no progress for {STALL_SECONDS:g} s")
        await asyncio.sleep(_POLL_SECONDS)


class Operator:
    """Runs `holdfast` commands against the drill's cluster."""

    def __init__(self, scene: Scene, variables: Mapping[str, str]) -> None:
        self._scene = scene
        self._programs = Programs(scene, "holdfast.cli", [], {**cluster_environment(scene), **variables})

    async def run(self, line: str, *, status: int = 0) -> str:
        """Run a command until it ends with the expected status, and return its output.

        Raises:
            FailedPreconditionError: the command has ended otherwise in all attempts.
        """
        for _ in range(_ATTEMPTS):
            ended_with, output = await self.run_once(line)
            if ended_with == status:
                return output
        raise FailedPreconditionError(
            f"holdfast {line} did not end with status {status}: {output[-500:]}{await self.log_tail()}"
        )

    async def run_once(self, line: str, seconds: float = 2 * STALL_SECONDS) -> tuple[int, str]:
        """Run a command, and return its exit status and its output.

        Raises:
            TimeoutError: the command has not ended within ``seconds``.
        """
        process = await self._programs.run("command", *shlex.split(line))
        async with asyncio.timeout(seconds):
            output = (await process.communicate())[0].decode()
        self._scene.say(f"holdfast {line}: status {process.returncode}; {output.strip()[:200]}")
        return await process.wait(), output

    async def log_tail(self) -> str:
        """Return the end of what the commands have written to their standard error."""
        return (await asyncio.to_thread(Path(self._programs.log_name).read_text))[-1000:]

    async def interrupt(self, line: str, has_begun: Callable[[], Awaitable[bool]]) -> None:
        """Kill a command as soon as its first change shows. The command may have ended by then."""
        process = await self._programs.run("command", *shlex.split(line))
        async with asyncio.timeout(2 * STALL_SECONDS):
            while process.returncode is None and not await has_begun():
                await asyncio.sleep(0.001)
        await self._programs.kill("command")
        await process.communicate()

    async def end(self) -> None:
        """End a command that still runs."""
        await self._programs.end()


@asynccontextmanager
async def operating(scene: Scene, **variables: str) -> AsyncIterator[Operator]:
    """Give an operator whose commands get these variables of the environment, and end with the block."""
    operator = Operator(scene, variables)
    try:
        yield operator
    finally:
        await operator.end()


def cluster_environment(scene: Scene) -> dict[str, str]:
    """Return the variables with which a program finds the drill's cluster."""
    return {"HOLDFAST_ENDPOINTS": ",".join(scene.target.endpoints.values())}
