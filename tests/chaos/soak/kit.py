"""Builds the watch of a soak from given readings."""

from __future__ import annotations

from holdfast.chaos.soak.heap import Heap
from holdfast.chaos.soak.probe import NodeSample
from holdfast.chaos.soak.watch import Watch
from holdfast.storage.port import Table


def _heap(t: int, growing: str) -> Heap:
    return Heap(
        25_000_000 + (t * 10_000 if growing == "heap" else 0),
        400_000 + (t * 50 if growing == "blocks" else 0),
    )


def watch(growing: str = "", seconds: int = 1800) -> Watch:
    seen = Watch()
    for t in range(0, seconds, 5):
        for node in ("n1", "n2", "n3"):
            rows = {table.value: 1000 for table in Table} | {"pieces": 1000}
            if growing in rows:
                rows[growing] += t
            counts = {"threads": 16, "descriptors": 40, "metric series": 900}
            if growing in counts:
                counts[growing] += counts[growing] * t // 300
            heap = _heap(t, growing if node == "n2" else "")
            rss = 80_000_000 + (t * 20_000 if growing == "resident" else 0)
            disk = 50_000_000 + (t * 40_000 if growing == "disk" else 0)
            used = 40_000_000 + (t * 10_000 if growing == "data" else 0)
            seen.note(
                float(t),
                node,
                NodeSample(heap, rss, disk, used, 10, 1, 100, 100, node == "n1", t * 0.1, rows, counts),
            )
        seen.client.append((float(t), _heap(t, growing.partition("client ")[2])))
        seen.counts.setdefault("archive files", []).append((t, t // 60 if growing == "files" else 9))
        seen.published.append((float(t), t * 1000.0))
    seen.restarted.add("n3")
    return seen
