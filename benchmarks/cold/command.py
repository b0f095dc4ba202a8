"""Measures cold data beside the last release: ``python -m benchmarks cold``.

Each version writes its own data. Before each measurement, the file leaves the page cache. Where cgroups
allow it, a reader has 512 MiB, and its disk reads 3,000 times or 125 MB in a second. A speed "by counts" is
what such a disk gives for the counted reads and bytes, whatever else the machine is doing.

The single records are mixed at random over eleven topics of six partitions, as services publish them. Their
figures are the broker's processor time for each record that a replay or a new group reads.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

import holdfast
from benchmarks.cold import worker
from benchmarks.options import Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.chaos import released
from holdfast.chaos.cgroups import Confinement, Limits, confined
from holdfast.chaos.drills.page_cache import evict
from holdfast.chaos.processes import LocalCluster

_LIMITS = Limits(512 << 20)
_VERSIONS = {"release": released.LAST_RELEASE, "checkout": None}
OPTIONS = (
    Option("--mb", 400, quick=3, help="megabytes of large records"),
    Option("--steady-mb", 400, quick=40, help="megabytes that steady retention keeps"),
    Option("--parts", ["fresh", "steady"], nargs="+", help="fresh, steady, or both"),
    Option("--versions", list(_VERSIONS), nargs="+", choices=list(_VERSIONS), help="what to measure"),
)


class _Subject:
    """Holds one stopped broker of a version, which has the worker's topics."""

    def __init__(self, version: str, cluster: LocalCluster, limits: Confinement) -> None:
        self.version, self.cluster, self.broker, self._limits = (
            version,
            cluster,
            cluster.brokers["n1"],
            limits,
        )
        self.broker.release = tree = released.source(commit) if (commit := _VERSIONS[version]) else None
        self.broker.prefix = limits.prefix()
        self._env = os.environ | (released.environment(tree) if tree else {})
        with self.serving() as bus:
            for topic, partitions in worker.PARTITIONS.items():
                bus.create_topic(topic, partitions=partitions)

    @contextmanager
    def serving(self) -> Iterator[holdfast.SyncClient]:
        evict(self.broker.data_dir)
        self.cluster.start()
        with holdfast.connect_sync(self.broker.endpoint) as bus:
            yield bus
        self.broker.stop()

    def python(self, *arguments: object, is_cold: bool) -> str:
        if is_cold:
            evict(self.broker.data_dir)
        command = [*(self._limits.prefix() if is_cold else ()), sys.executable, *map(str, arguments)]
        return subprocess.run(command, env=self._env, stdout=subprocess.PIPE, text=True, check=True).stdout

    def work(self, job: str, megabytes: int = 0, *, is_cold: bool = True) -> worker.Figures:
        before = self._limits.reads() or 0
        said = self.python(worker.__file__, job, self.broker.data_dir, megabytes, is_cold=is_cold)
        return dict(json.loads(said), reads=(self._limits.reads() or 0) - before)

    def say(self, what: str, figure: str) -> None:
        print(f"{self.version:<9}{what:<36}{figure}", flush=True)

    def time(self, what: str, run: Callable[[], object]) -> None:
        began = time.monotonic()
        run()
        self.say(what, f"{time.monotonic() - began:.2f} s")


def _speed(read: worker.Figures) -> str:
    disk_s = max(read["read_bytes"] / _LIMITS.bytes_per_s, max(read["reads"], 1) / _LIMITS.reads_per_s)
    megabytes = read["bytes"] / 1e6
    return f"{megabytes / disk_s:.0f} MB/s by counts, {megabytes / read['seconds']:.0f} by the clock"


def _replay(bus: holdfast.SyncClient, topic: str) -> int:
    return sum(1 for _ in bus.replay(topic))


def _consume(bus: holdfast.SyncClient, topic: str) -> int:
    count = sum(each.end_offset for each in bus.topic(topic).partition_info)
    with bus.subscribe(topic, group=topic, start="earliest") as messages:
        for message in islice(messages, count):
            message.ack()
    return count


def _singles(subject: _Subject) -> None:
    for reader, read in ("a replay", _replay), ("a new group", _consume):
        for topic in "orders", "payments":
            with subject.serving() as bus:
                before = processor_seconds(subject.broker.pid)
                count = read(bus, topic)
                each_us = 1e6 * (processor_seconds(subject.broker.pid) - before) / count
            what = f"{reader} of {worker.SHARES[topic]} % of the singles"
            subject.say(what, f"{each_us:.0f} processor µs for each of {count:,} records")


def _fresh(subject: _Subject, megabytes: int) -> None:
    subject.work("fill", megabytes, is_cold=False)
    read, folder = subject.work("scattered"), subject.broker.data_dir
    size, reads, seconds = (read[name] / read["records"] for name in ("read_bytes", "reads", "seconds"))
    subject.say("a scattered small record", f"{size / 1e3:.0f} KB, {reads:.1f} reads, {seconds * 1e3:.2f} ms")
    subject.say("bulk reads, fresh file", _speed(subject.work("bulk")))
    _singles(subject)
    with subject.serving() as bus:
        subject.time("a backup", lambda: bus.backup(str(folder.parent / "backup")))
    vacuum = "-m", "holdfast.cli", "vacuum", "--data-dir", folder
    subject.time("a vacuum", lambda: subject.python(*vacuum, is_cold=True))
    with subject.serving() as bus:
        other = subject.cluster.start_waiting()

        def copy() -> None:
            bus.add_broker(other.node_id, client=other.client_address, peer=other.peer_address)
            subject.cluster.admit(other.node_id)
            goal = subject.cluster.status("n1").applied_index
            while subject.cluster.status(other.node_id, 30).applied_index < goal:
                time.sleep(0.05)

        subject.time("a full copy", copy)


def _steady(subject: _Subject, megabytes: int) -> None:
    p99 = subject.work("churn", megabytes, is_cold=False)
    subject.say(
        "large commits, p99", "{processor_ms:.1f} processor ms, {clock_ms:.1f} by the clock".format(**p99)
    )
    subject.say("bulk reads, reused file", _speed(subject.work("scan", 200)))


def main(arguments: Sequence[str] | None = None) -> None:
    """Parse the arguments, and print one line for each version and measurement."""
    options = parse_options(__doc__, OPTIONS, arguments)
    parts = {"fresh": (_fresh, options.mb), "steady": (_steady, options.steady_mb)}
    for measure, megabytes in map(parts.__getitem__, options.parts):
        for version in options.versions:
            with TemporaryDirectory() as folder, confined("cold", Path(folder), _LIMITS) as limits:
                for limit, reason in limits.missing.items():
                    print(f"the {limit} has no limit: {reason}")
                cluster = LocalCluster(
                    Path(folder), 1, settings={"HOLDFAST_MAINTENANCE_SCRUB_MIB_PER_S": "0"}
                )
                try:
                    measure(_Subject(version, cluster, limits), megabytes)
                finally:
                    cluster.kill_all()
