"""Measures memory and lateness while many delayed records wait: ``python -m benchmarks.timers``.

Three brokers first store ``--waiting`` records that are due tomorrow. Then ``--rate`` further records come
due each second, and a reader notes how long after its due time each one arrives.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import tempfile
import time
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import holdfast
from holdfast.chaos.processes import LocalCluster

_TOPIC = "timers"
_VALUE = bytes(100)
_PER_TRANSACTION = 500


def memory(cluster: LocalCluster) -> list[int]:
    """Return the bytes of each broker's own memory, without its mapped data file. This needs Linux."""
    texts = [Path(f"/proc/{broker.pid}/status").read_text() for broker in cluster.brokers.values()]
    return [int(re.findall(r"RssAnon:\s*(\d+)", text)[0]) * 1024 for text in texts]


async def delay(bus: holdfast.Client, first: datetime, records: int, rate: int) -> float:
    """Delay records that come due at a steady rate, and return how many were stored each second."""
    began = time.monotonic()
    for start in range(0, records, _PER_TRANSACTION):
        async with bus.transaction() as transaction:
            for number in range(start, min(start + _PER_TRANSACTION, records)):
                transaction.publish_later(_TOPIC, _VALUE, at=first + timedelta(seconds=number / rate))
    return records / (time.monotonic() - began)


async def lateness(bus: holdfast.Client, records: int) -> Sequence[float]:
    """Read records as they arrive, and return how late each was in milliseconds, in ascending order."""
    found = []
    async for record in bus.replay(_TOPIC, follow=True):
        found.append(time.time() * 1_000 - record.timestamp_us / 1_000)
        if len(found) == records:
            break
    return sorted(found)


async def measure(cluster: LocalCluster, waiting: int, rate: int, seconds: int) -> None:
    """Run both phases, and print their results."""
    async with holdfast.connect(cluster.endpoints) as bus:
        await bus.create_topic(_TOPIC, partitions=3)
        due = rate * seconds
        before = memory(cluster)
        # Both kinds of records together stay within the cluster's limit.
        speed = await delay(bus, datetime.now(UTC) + timedelta(days=1), waiting - due, rate)
        first = datetime.now(UTC) + timedelta(seconds=2 + 2 * due / speed)
        await delay(bus, first, due, rate)
        if datetime.now(UTC) > first:
            raise SystemExit("storing the records took until they were due; repeat on a quiet machine")
        growth = max(after - earlier for earlier, after in zip(before, memory(cluster), strict=True))
        print(f"{waiting:,} waiting: stored {speed:,.0f} a second; memory grew by {growth / 1e6:.1f} MB")
        late = await asyncio.wait_for(lateness(bus, due), 60 + seconds + 2 * due / speed)
        print(
            f"{rate:,} due a second: late by at least {late[0]:.1f} ms, median {late[due // 2]:.1f} ms, "
            f"99th percentile {late[due * 99 // 100]:.1f} ms, at most {late[-1]:.1f} ms"
        )


def main() -> None:
    """Parse the arguments, and measure on a temporary cluster."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waiting", type=int, default=1_000_000)
    parser.add_argument("--rate", type=int, default=5_000)
    parser.add_argument("--seconds", type=int, default=10)
    options = parser.parse_args()
    if not 0 < options.rate * options.seconds < options.waiting:
        parser.error("--waiting must be more than --rate times --seconds")
    with tempfile.TemporaryDirectory() as folder, LocalCluster(Path(folder)) as cluster:
        asyncio.run(measure(cluster, options.waiting, options.rate, options.seconds))


if __name__ == "__main__":
    main()
