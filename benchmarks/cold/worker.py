"""Fills or reads a stopped broker's store, and prints its figures as JSON: ``worker.py JOB DATA_DIR NUMBER``.

It uses only functions that the last release has too, so that both versions run the same program.
"""

from __future__ import annotations

import json
import random
import resource
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

from holdfast.cluster.commands import encode_entry, encode_op
from holdfast.cluster.state.machine import StateMachine
from holdfast.records import encode_batch
from holdfast.storage import journal, partitions, topics
from holdfast.storage.identity import open_store
from holdfast.storage.port import Store, Table
from holdfast.v1 import log_pb2

Figures = dict[str, float]
_NOISE = random.Random(1).randbytes(1 << 20)
_LARGE, _SMALL = 260_000, 200
#: For each large entry, the store also gets this many entries of a single record.
_SINGLES = 100
#: The single records are mixed at random over these topics, which have these percentages of them.
SHARES = {"orders": 30, "payments": 5, "refunds": 1} | {f"other{number}": 8 for number in range(8)}
#: These are all topics, with their numbers of partitions.
PARTITIONS = dict.fromkeys(SHARES, 6) | {"logs": 1, "alerts": 1}
#: This share of the single records is followed by an entry of an ack's size, which no record keeps.
_ACKED, _ACK = 0.4, bytes(40)
#: The log keeps this many entries, whether or not records lie in them.
_TAIL = 8_192


def _entries(megabytes: int, rng: random.Random) -> Iterator[list[tuple[str, int]]]:
    """Yield the topic and the size of each record of an entry. An entry without records stands for an ack."""
    count = megabytes * 10**6 // _LARGE
    for topic in rng.choices(list(SHARES), list(SHARES.values()), k=count * _SINGLES):
        yield [(topic, _SMALL)]
        if rng.random() < _ACKED:
            yield []
    for number in range(count):
        yield [("logs", _LARGE)] + [("alerts", _SMALL)] * (number % 2)


def fill(store: Store, megabytes: int) -> Figures:
    """Apply single records of many topics, and then large ones among which small ones are scattered."""
    meta, machine, rng = journal.read_meta(store.writer()), StateMachine(), random.Random(1)
    ids = {topic.name: topic.id for topic in topics.scan(store.writer())}
    for index, records in enumerate(_entries(megabytes, rng), meta.last_index + 1):
        ops, now_us = [], time.time_ns() // 1_000
        for topic, size in records:
            batch, op = encode_batch([_NOISE[:size]], None, now_us), log_pb2.Op()
            op.append.topic_id = ids[topic]
            op.append.batches.add(
                partition=rng.randrange(PARTITIONS[topic]),
                count=1,
                length=len(batch),
                min_timestamp_us=now_us,
                max_timestamp_us=now_us,
            )
            ops.append(encode_op(op, [batch]))
        entry = encode_entry(now_us, ops) if ops else _ACK
        journal.append(store.writer(), index, meta.term, 0 if ops else 1, entry)
        if ops:
            machine.apply(store.writer(), index, entry)
        # A broker commits at each large entry, and whenever its write-ahead log is full.
        if len(entry) > _LARGE or index % 1_500 == 0:
            journal.set_applied(store.writer(), index)
            if index - _TAIL > meta.last_index:
                journal.trim_to(store.writer(), index - _TAIL, meta.term, index)
            store.commit()
    journal.set_applied(store.writer(), index)
    journal.trim_to(store.writer(), index, meta.term, index)
    store.commit()
    return {}


def churn(store: Store, megabytes: int) -> Figures:
    """Write entries of 200 bytes to 1 MB under two retentions of 1:5, and time the last large commits."""
    rng, live = random.Random(1), megabytes * 10**6
    queues: dict[float, deque[tuple[int, int]]] = {live / 3: deque(), live * 5 / 3: deque()}
    index, written, swept = journal.read_meta(store.writer()).last_index, 0, 0
    times: list[tuple[float, float]] = []
    while written < 1.7 * max(queues):
        size, index = int(200 * 5_000 ** rng.random()), index + 1
        began = time.process_time(), time.monotonic()
        journal.append(store.writer(), index, 1, 0, _NOISE[:size])
        if size > 64 << 10:
            store.commit()
        if size > 500_000 and written > 1.5 * max(queues):
            times.append((time.process_time() - began[0], time.monotonic() - began[1]))
        rng.choice(list(queues.values())).append((written := written + size, index))
        if written - swept > 4e6:
            swept = written
            for age, queue in queues.items():
                while queue and queue[0][0] < written - age:
                    store.writer().delete(Table.JOURNAL, journal.row_key(queue.popleft()[1]))
            store.commit()
    store.commit()
    processor, clock = (sorted(column)[len(times) * 99 // 100] for column in zip(*times, strict=True))
    return {"processor_ms": 1e3 * processor, "clock_ms": 1e3 * clock}


def _read(store: Store, name: str) -> Figures:
    with store.read() as reader:
        topic = topics.find(reader, name)
        assert topic is not None
        rows = partitions.index_scan(reader, topic.id, 0, 0)
        sizes = [len(partitions.read_batch(reader, row, verify=True)) for row in rows]
    return {"records": len(sizes), "bytes": sum(sizes)}


def scan(store: Store, megabytes: int) -> Figures:
    """Read this much of the log from its start, where a reused file is most fragmented."""
    size = 0
    with store.read() as reader:
        for _, value in reader.scan(Table.JOURNAL):
            if (size := size + len(value)) > megabytes * 10**6:
                break
    return {"bytes": size}


_JOBS: dict[str, Callable[[Store, int], Figures]] = {
    "fill": fill,
    "churn": churn,
    "scan": scan,
    "scattered": lambda store, _: _read(store, "alerts"),
    "bulk": lambda store, _: _read(store, "logs"),
}

if __name__ == "__main__":
    with closing(open_store(Path(sys.argv[2]), "local", "n1", 1 << 38)) as opened:
        blocks, start = resource.getrusage(resource.RUSAGE_SELF).ru_inblock, time.monotonic()
        figures = _JOBS[sys.argv[1]](opened, int(sys.argv[3]))
        blocks = resource.getrusage(resource.RUSAGE_SELF).ru_inblock - blocks
        print(json.dumps(figures | {"seconds": time.monotonic() - start, "read_bytes": 512 * blocks}))
