"""Times live publishes and deliveries, in a process that the drill's readers cannot delay.

It prints a line when it is ready. When its input ends, it prints the seconds of the slowest publish and of
the slowest delivery, both counted from the start of the publish.
"""

from __future__ import annotations

import asyncio
import sys
import time

import holdfast

_TOPIC = "live"
_PAUSE_S = 0.02
_PATIENCE_S = 120.0


async def _measure() -> None:
    async with holdfast.connect(timeout=_PATIENCE_S, delivery_timeout=_PATIENCE_S) as bus:
        await bus.create_topic(_TOPIC, partitions=1, if_not_exists=True)
        async with bus.join(_TOPIC, holdfast.GroupDefinition(topics=[_TOPIC])) as member:
            records = aiter(member)

            async def round_trip() -> tuple[float, float]:
                began = time.monotonic()
                stored = await bus.publish(_TOPIC, b"probe")
                published = time.monotonic()
                async with asyncio.timeout(_PATIENCE_S):
                    # After an election, earlier records can come again.
                    while (record := await anext(records)).offset < stored.offset:
                        record.ack()
                record.ack()
                return published - began, time.monotonic() - began

            await round_trip()
            print("ready", flush=True)
            ended = asyncio.StreamReader()
            await asyncio.get_running_loop().connect_read_pipe(
                lambda: asyncio.StreamReaderProtocol(ended), sys.stdin
            )
            slowest = list(await round_trip())
            while not ended.at_eof():
                await asyncio.sleep(_PAUSE_S)
                slowest = list(map(max, slowest, await round_trip(), strict=False))
            print(*slowest, flush=True)


if __name__ == "__main__":
    asyncio.run(_measure())
