"""Samples of a whole run, and what they say."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from statistics import mean

import msgspec

from holdfast.chaos.drills.curves import Curve, Mark, Point
from holdfast.chaos.soak.heap import Heap
from holdfast.chaos.soak.plot import panel
from holdfast.chaos.soak.probe import MB, NodeSample
from holdfast.chaos.soak.returns import Return
from holdfast.chaos.soak.slope import WARM_UP, Trend, judge, troughs
from holdfast.storage.port import Table

#: The data file never shrinks, and freed pages wait for the oldest reader: it grows by what is published
#: while one stands still (a snapshot being sent on a busy machine), and then no more. What is *in* it is
#: judged strictly.
DISK_ALLOWANCE_MB = 32.0
#: Rows that would pile up if something were never forgotten.
_TABLES = tuple(table.value for table in Table if table is not Table.META)
_OF_THE_LOG = ("journal", "index", "refs", "pieces")
#: These tables remember the latest 1,000 deleted topics and 1,024 moves of groups. Only further rows count.
_REMEMBERED_ROWS = {"topics": 1000, "cursors": 1024}
#: Brokers keep their log from one backup to the next, so the log's tables and their data are sawtooths. One
#: tooth lasts at most this long, also on a busy machine.
_BACKUP_CYCLE_S = 240.0
#: The troughs cannot rise during the first tooth. From this length on, that tooth ends within the warm-up.
SAWTOOTH_RUN_S = _BACKUP_CYCLE_S / WARM_UP
#: How far each count of a broker may rise. The series of deleted names stay for two minutes, so their number
#: follows the speed of the machine.
_COUNT_ALLOWANCES = {"threads": 8, "descriptors": 8, "metric series": 2000}
#: Python's blocks may rise by this number. At about 100 bytes each, they take as much as the heap may rise.
_BLOCKS_ALLOWANCE = 50_000
#: The report describes a run in this many equal periods.
_PERIODS = 6

Heaps = list[tuple[float, Heap]]


def _judge_rows(points: list[Point], *, min_duration_s: float = 0.0) -> Trend:
    return judge(points, share=0.1, allowance=500, min_duration_s=min_duration_s)


def _heap_mb(heaps: Heaps) -> list[Point]:
    return [(t, heap.used / MB) for t, heap in heaps]


def _blocks(heaps: Heaps) -> list[Point]:
    return [(t, float(heap.blocks)) for t, heap in heaps]


def _judge_heap(owner: str, heaps: Heaps) -> dict[str, Trend]:
    """Judge both parts of a process's heap. A slow leak stays within the allowance of a short run."""
    return {
        f"{owner} heap": judge(_heap_mb(heaps), min_duration_s=SAWTOOTH_RUN_S),
        f"{owner} blocks": judge(_blocks(heaps), allowance=_BLOCKS_ALLOWANCE, min_duration_s=SAWTOOTH_RUN_S),
    }


def _describe(samples: Sequence[NodeSample]) -> str:
    commits = samples[-1].commits.since(samples[0].commits)
    return (
        f"heap {mean(it.heap.used for it in samples) / MB:.1f} MB, "
        f"blocks {mean(it.heap.blocks for it in samples):.0f}, "
        f"resident {mean(it.rss_anon for it in samples) / MB:.0f} MB, "
        f"data {mean(it.used for it in samples) / MB:.0f} MB, file {samples[-1].disk / MB:.0f} MB, "
        f"free pages {mean(it.free_pages for it in samples):.0f}, "
        f"commits {commits.mean_ms:.1f} ms (99 % within {commits.p99_bound_ms:g} ms), "
        f"large writes {commits.large_write_cpu_ms:.2f} processor ms"
    )


@dataclass
class Watch:
    """``nodes``: samples by broker; ``client``: the load generator's heap, which is mostly the clients'.

    A broker that was restarted begins anew, perhaps with an empty disk, which would
    hide a leak: it is shown, and not judged. The state is the same on all.
    """

    nodes: dict[str, list[tuple[float, NodeSample]]] = field(default_factory=dict)
    client: Heaps = field(default_factory=list)
    #: The load generator's threads and descriptors, and the files of the archive and of the backup.
    counts: dict[str, list[Point]] = field(default_factory=dict)
    published: list[Point] = field(default_factory=list)
    returns: list[Return] = field(default_factory=list)
    restarted: set[str] = field(default_factory=set)

    def note(self, at: float, node: str, sample: NodeSample) -> None:
        self.nodes.setdefault(node, []).append((at, sample))

    @contextmanager
    def spool_samples(self) -> Iterator[Callable[[float, str, NodeSample], object]]:
        """Yield a function like ``note``, whose samples wait in a file until the block ends.

        In memory, the samples would count as a leak of the clients.
        """
        with tempfile.TemporaryFile() as spool:
            try:
                yield lambda at, node, sample: spool.write(msgspec.json.encode((at, node, sample)) + b"\n")
            finally:
                spool.seek(0)
                for line in spool:
                    self.note(*msgspec.json.decode(line, type=tuple[float, str, NodeSample]))

    @property
    def steady(self) -> list[str]:
        """Brokers that ran all the time."""
        return [node for node in self.nodes if node not in self.restarted]

    def heaps(self, node: str) -> Heaps:
        return [(t, s.heap) for t, s in self.nodes[node]]

    def heap_mb(self, node: str) -> list[Point]:
        return _heap_mb(self.heaps(node))

    def rss_mb(self, node: str) -> list[Point]:
        return [(t, s.rss_anon / MB) for t, s in self.nodes[node]]

    def disk_mb(self, node: str) -> list[Point]:
        return [(t, s.disk / MB) for t, s in self.nodes[node]]

    def rows(self, node: str, table: str) -> list[Point]:
        return [(t, float(s.rows[table])) for t, s in self.nodes[node]]

    def count(self, node: str, name: str) -> list[Point]:
        return [(t, float(s.counts[name])) for t, s in self.nodes[node]]

    def commit_ms(self, node: str) -> list[Point]:
        """Return the mean time of the commits between each two samples of a broker that was never killed."""
        return [
            (t, s.commits.since(last.commits).mean_ms) for (_, last), (t, s) in pairwise(self.nodes[node])
        ]

    def describe_periods(self) -> list[str]:
        """Describe the memory, the data file and the commits of each steady broker, period by period."""
        lines = []
        for node in self.steady:
            times, samples = zip(*self.nodes[node], strict=True)
            ends = {(len(samples) - 1) * period // _PERIODS for period in range(_PERIODS + 1)}
            lines += [
                f"{node} until minute {times[last] / 60:.0f}: {_describe(samples[first : last + 1])}"
                for first, last in pairwise(sorted(ends))
            ]
        return lines

    def trends(self) -> dict[str, Trend]:
        """What is judged, by name. Heap, data and disk in MB; rows may grow by a tenth, or by 500."""
        found = _judge_heap("client", self.client)
        found |= {name: judge(points, allowance=8) for name, points in self.counts.items()}
        for node in self.steady:
            found |= _judge_heap(node, self.heaps(node))
            for name, allowance in _COUNT_ALLOWANCES.items():
                found[f"{node} {name}"] = judge(self.count(node, name), allowance=allowance)
            found[f"{node} disk"] = judge(self.disk_mb(node), allowance=DISK_ALLOWANCE_MB)
            found |= self._sawtooth_trends(node)
            for table in _TABLES:
                if table not in _OF_THE_LOG:
                    rows = [(t, max(n, _REMEMBERED_ROWS.get(table, 0))) for t, n in self.rows(node, table)]
                    found[f"{node} rows of {table}"] = _judge_rows(rows)
        return found

    def _sawtooth_trends(self, node: str) -> dict[str, Trend]:
        """Judge the series that rise and fall with the backups by their troughs."""
        data = troughs([(t, s.used / MB) for t, s in self.nodes[node]], _BACKUP_CYCLE_S)
        found = {f"{node} data": judge(data, min_duration_s=SAWTOOTH_RUN_S)}
        for table in _OF_THE_LOG:
            rows = troughs(self.rows(node, table), _BACKUP_CYCLE_S)
            found[f"{node} rows of {table}"] = _judge_rows(rows, min_duration_s=SAWTOOTH_RUN_S)
        return found

    def save(self, path: Path) -> None:
        """All samples, one JSON object a line."""
        with path.open("wb") as out:
            for node, samples in self.nodes.items():
                for at, sample in samples:
                    out.write(
                        msgspec.json.encode({"at": round(at, 1), "node": node, "sample": sample}) + b"\n"
                    )
            for at, heap in self.client:
                out.write(msgspec.json.encode({"at": round(at, 1), "client_heap": heap}) + b"\n")

    def panels(self) -> list[Curve]:
        """For the report."""
        base = [(t, float(s.last_log_index - s.first_log_index)) for t, s in self._leader()]
        rate = [
            (t, (n - before) / max(t - since, 1e-9))
            for (since, before), (t, n) in zip(self.published, self.published[1:], strict=False)
        ]
        heaps = {node: self.heaps(node) for node in self.nodes} | {"load generator": self.client}
        leader_rows = {table: [(t, float(s.rows[table])) for t, s in self._leader()] for table in _OF_THE_LOG}
        small_rows = {
            table: [(t, float(s.rows[table])) for t, s in self._leader()]
            for table in _TABLES
            if table not in _OF_THE_LOG
        }
        return [
            panel("Heap in use", "MB", {owner: _heap_mb(line) for owner, line in heaps.items()}),
            panel("Python's blocks", "", {owner: _blocks(line) for owner, line in heaps.items()}),
            panel("Resident memory (RssAnon)", "MB", {node: self.rss_mb(node) for node in self.nodes}),
            panel("Data file, allocated", "MB", {node: self.disk_mb(node) for node in self.nodes}),
            panel(
                "Data in it",
                "MB",
                {node: [(t, s.used / MB) for t, s in samples] for node, samples in self.nodes.items()},
            ),
            panel(
                "Free pages inside the data file",
                "",
                {
                    node: [(t, float(s.free_pages)) for t, s in samples]
                    for node, samples in self.nodes.items()
                },
            ),
            panel("Mean time of a commit", "ms", {node: self.commit_ms(node) for node in self.steady}),
            panel("Rows of the leader: log and indexes", "", {**leader_rows, "log length": base}),
            panel("Rows of the leader: what groups, producers and topics hold", "", dict(small_rows)),
            panel("Records acknowledged per second", "", {"acknowledged": rate}),
            *(
                panel(name.capitalize(), "", {node: self.count(node, name) for node in self.nodes})
                for name in _COUNT_ALLOWANCES
            ),
            panel("Outside the brokers", "", dict(self.counts)),
        ]

    def marks(self) -> list[Mark]:
        return [Mark(r.at, str(r)) for r in self.returns]

    def _leader(self) -> list[tuple[float, NodeSample]]:
        samples = [(t, s) for line in self.nodes.values() for t, s in line if s.leads]
        return sorted(samples, key=lambda pair: pair[0])
