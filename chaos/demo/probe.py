"""Measures a failover's pause with a light publisher in a process of its own.

The demo's own client has thousands of records to send again, so its pause would mostly show that backlog.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

import holdfast

TOPIC = "probe"
_INTERVAL_SECONDS = 0.01
_PATIENCE_SECONDS = 60.0


class Probe:
    """Reads the publisher's lines, which say when each publish began and ended, by ``time.monotonic``."""

    def __init__(self, lines: asyncio.StreamReader) -> None:
        self._lines = lines

    async def next_publish(self) -> tuple[float, float]:
        """Return when the next publish began, and when it was acknowledged."""
        if not (line := await self._lines.readline()):
            raise RuntimeError("the publisher that measures the failover has ended; its error is above")
        began, ended = map(float, line.split())
        return began, ended

    async def pause(self, killed: float, gone: float) -> float:
        """Return the longest time without an acknowledgement, from a kill until a new leader has answered.

        Args:
            killed, gone: when the kill began, and when the leader's process had ended.
        """
        longest, last, began = 0.0, killed, killed
        while began <= gone:
            began, ended = await self.next_publish()
            longest, last = max(longest, ended - last), max(last, ended)
        return longest


@asynccontextmanager
async def probing(endpoints: Sequence[str]) -> AsyncIterator[Probe]:
    """Run the publisher during a block, which begins after its first acknowledgement."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", __name__, *endpoints, stdout=asyncio.subprocess.PIPE, start_new_session=True
    )
    try:
        assert process.stdout is not None
        probe = Probe(process.stdout)
        await probe.next_publish()
        yield probe
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def _publish(endpoints: Sequence[str]) -> None:
    async with holdfast.connect(endpoints) as bus:
        await bus.create_topic(TOPIC, partitions=1)
        while True:
            began = time.monotonic()
            await bus.publish(TOPIC, b"probe", timeout=_PATIENCE_SECONDS)
            print(began, time.monotonic(), flush=True)
            await asyncio.sleep(_INTERVAL_SECONDS)


if __name__ == "__main__":
    asyncio.run(_publish(sys.argv[1:]))
