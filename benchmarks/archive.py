"""Measures the archive: ``python -m benchmarks archive``.

The store is an S3 server on this machine, which delays each answer. Values are random, so they do not
compress. The brokers look for work every 100 ms instead of every ``maintenance.interval_ms``.

* History: brokers with the smallest quota take ten times that quota. The publisher waits while a quarter of
  the quota is not archived. Files and memory are compared between the two halves of the run.
* Seek: the store counts the requests for a replay of one moment in the middle of that history.
* Idle: the store counts the requests while no client is active.
* Publishing: turns of publishing batches alternate with and without the upload of another topic at 10 MiB/s.
* Replay: one partition is replayed record by record, first from the disks, and then from the store.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import statistics
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import holdfast
from benchmarks.backup import publish
from benchmarks.harness import Row, Stopwatch, calibration, local_cluster, pids_of, report
from benchmarks.merged import read
from benchmarks.options import BROKERS, Option, parse_options
from benchmarks.usage import memory
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.s3.servers import FileServer
from holdfast.client.model.archive import ArchivedTopic

_MIB = 1 << 20
_QUOTA_MIB = 64
_PARTITIONS = 4
_RECORDS_PER_MIB = 1024
_START = datetime(2020, 1, 1, tzinfo=UTC)


async def publish_mib(bus: holdfast.Client, topic: str, second: int) -> None:
    """Publish one MiB to all partitions, with the timestamp of this second."""
    values = [os.urandom(_MIB // _RECORDS_PER_MIB) for _ in range(_RECORDS_PER_MIB)]
    times = [_START + timedelta(seconds=second)] * len(values)
    await bus.publish_many(topic, values, [value[:2] for value in values], timestamps=times)


async def archived(bus: holdfast.Client, topic: str, records: int = 0) -> ArchivedTopic:
    """Wait until so many records of a topic are archived, and return the topic's status."""
    while not (status := await bus.archive_status()).problem:
        found = next(each for each in status.topics if each.name == topic)
        if found.records >= records:
            return found
        await asyncio.sleep(0.05)
    raise SystemExit(f"archiving has failed: {status.problem}")


async def history(bus: holdfast.Client, cluster: LocalCluster, mib: int) -> list[Row]:
    """Publish a long history, and watch the files and the memory of the brokers."""
    await bus.create_topic("history", partitions=_PARTITIONS, archive_after_ms=1)
    folders = [broker.data_dir for broker in cluster.brokers.values()]
    used: dict[str, list[int]] = {"files": [], "memory": []}
    for number in range(mib):
        await archived(bus, "history", (number - _QUOTA_MIB // 4) * _RECORDS_PER_MIB)
        await publish_mib(bus, "history", number)
        used["files"].append(max(sum(512 * f.stat().st_blocks for f in each.rglob("*")) for each in folders))
        used["memory"].append(max(memory(pids_of(cluster))))
    stored = (await archived(bus, "history", mib * _RECORDS_PER_MIB)).stored_bytes
    rows = [Row.median("archived history", [stored / _MIB / _QUOTA_MIB], "quotas")]
    for what, sizes in used.items():
        first, second = max(sizes[: mib // 2]), max(sizes[mib // 2 :])
        name = f"peak {what} ({second / _MIB:.0f} MiB), second half to first"
        rows.append(Row.median(name, [second / first], "ratio"))
    return rows


async def bounds(cluster: LocalCluster, store: FileServer, options: argparse.Namespace) -> list[Row]:
    """Measure the history, a seek in it, and the idle cluster."""
    async with holdfast.connect(cluster.endpoints) as bus:
        await bus.set_archive(f"{store.url}/bounds")
        rows = await history(bus, cluster, options.history_mib)
        before = store.requests()
        await asyncio.sleep(options.seconds)
        rows.append(Row.median(f"idle for {options.seconds:g} s", [store.requests() - before], "requests"))
        before, start = store.requests(), _START + timedelta(seconds=options.history_mib // 2)
        found = [each async for each in bus.replay("history", start=start, end=start + timedelta(seconds=1))]
        assert len(found) == _RECORDS_PER_MIB
        await asyncio.sleep(options.seconds / 4)  # Fetches that read ahead count too.
        fetches = (store.requests() - before) / _PARTITIONS
        await read(bus, "history", options.history_mib * _RECORDS_PER_MIB)
        return [*rows, Row.median("a seek by time, for each partition", [fetches], "fetches")]


async def publishing(bus: holdfast.Client, options: argparse.Namespace) -> Row:
    """Compare the speed of publishing with and without the upload of the topic ``batches``."""
    await bus.create_topic("load", partitions=_PARTITIONS, retention_bytes=16 * _MIB)
    await publish(bus, options.seconds / 2)
    ratios, moved = [], 0
    for _ in range(options.rounds):
        usual = await publish(bus, options.seconds)
        await bus.change_topic("batches", archive_after_ms=1)
        stored = (await archived(bus, "batches")).stored_bytes
        ratios.append(await publish(bus, options.seconds) / usual)
        moved += (await archived(bus, "batches")).stored_bytes - stored
        await bus.change_topic("batches", archive_after_ms=0)
        await asyncio.sleep(options.seconds / 4)  # The last upload must not slow the next turn.
    rate = moved / 1e6 / options.rounds / options.seconds
    return Row.median(f"publishing while {rate:.1f} MB/s are archived, to usual", ratios, "ratio")


async def replay_seconds(bus: holdfast.Client, topic: str, records: int) -> float:
    """Return how long a whole replay takes."""
    watch = Stopwatch()
    await read(bus, topic, records)
    return watch.seconds


async def speeds(cluster: LocalCluster, store: FileServer, options: argparse.Namespace) -> list[Row]:
    """Measure publishing beside uploads, and replays from the store."""
    counts = {"batches": options.replay_mib * _RECORDS_PER_MIB, "singles": options.singles}
    async with (
        holdfast.connect(cluster.endpoints) as bus,
        holdfast.connect(cluster.endpoints, batch_bytes=1) as unbatched,
    ):
        await bus.set_archive(f"{store.url}/speeds")
        for topic in counts:
            await bus.create_topic(topic, partitions=1)
        for number in range(options.replay_mib):
            await publish_mib(bus, "batches", number)
        for first in range(0, options.singles, 1_000):
            values = [os.urandom(100) for _ in range(min(1_000, options.singles - first))]
            await asyncio.gather(*(unbatched.publish("singles", value) for value in values))
        local = {
            topic: statistics.median([await replay_seconds(bus, topic, count) for _ in range(options.rounds)])
            for topic, count in counts.items()
        }
        rows = [await publishing(bus, options)]
        for topic, count in counts.items():
            await bus.change_topic(topic, archive_after_ms=1)
            await archived(bus, topic, count)
            # Only the first replay finds the cache empty.
            cold = await replay_seconds(bus, topic, count)
            name = f"cold replay of {topic} ({count / cold:,.0f} records/s), to local"
            rows.append(Row.median(name, [local[topic] / cold], "ratio"))
        return rows


OPTIONS = (
    BROKERS,
    Option("--latency-ms", 30, quick=1, help="of each request to the store"),
    Option("--history-mib", 10 * _QUOTA_MIB, quick=2, help=f"beside a quota of {_QUOTA_MIB} MiB"),
    Option("--replay-mib", 160, quick=1, help="in batches of 1 KiB records"),
    Option("--singles", 30_000, quick=20, help="records of 100 bytes, each in its own batch"),
    Option("--seconds", 3.0, quick=0.05, help="of each turn of publishing, and of idling"),
    Option("--rounds", 3, quick=1, help="of publishing, and of local replays"),
    Option("--only", choices=("bounds", "speeds"), help="run one half"),
)


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and print the figures."""
    options = parse_options(__doc__, OPTIONS, arguments)
    halves = {
        bounds: {"HOLDFAST_QUOTA_BYTES": str(_QUOTA_MIB * _MIB)},
        speeds: {"HOLDFAST_ARCHIVE_UPLOAD_MIB_PER_S": "10"},
    }
    print(calibration())
    with (
        tempfile.TemporaryDirectory(prefix="holdfast-bench-") as folder,
        FileServer(Path(folder, "s3"), options.latency_ms / 1000) as store,
    ):
        common = store.environment | {"HOLDFAST_MAINTENANCE_INTERVAL_MS": "100"}
        for measure, settings in halves.items():
            if options.only in (None, measure.__name__):
                with local_cluster(options.brokers, settings=common | settings) as cluster:
                    report(asyncio.run(measure(cluster, store, options)))


if __name__ == "__main__":
    main()
