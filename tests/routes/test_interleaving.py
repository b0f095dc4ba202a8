"""A route reads the small batches of many partitions from joined ones, and keeps the order of the log."""

from __future__ import annotations

import json
import random
from unittest.mock import Mock

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.delivery.dead_letters.record_format import append_op
from holdfast.cluster.delivery.log import slices
from holdfast.cluster.routing import cursor
from holdfast.cluster.routing.router import Router
from holdfast.conditions.budget import Budget
from holdfast.storage import partitions
from holdfast.v1 import log_pb2
from tests.support.replica_kit import trim
from tests.support.rewrite_kit import framed
from tests.support.routing_kit import Routed, record, set_route

#: Each condition, with the numbers of the records that it selects.
CONDITIONS = {
    "": lambda number: True,
    "json.n > 0 && json.third": lambda number: number > 0 and number % 3 == 0,
    "headers.half == '0'": lambda number: number % 2 == 0,
}


class Log(Routed):
    """Has two sources, and lists their records as (log index, topic id, partition, offset, number)."""

    def __init__(self):
        super().__init__()
        self.keys = [(topic, at) for topic in (self.topic("a", 3), self.topic("b", 3)) for at in range(3)]
        self.topic("out")
        self.model = []

    def append(self, *batches):
        """Append one entry, with a batch for each (partition's key, count, bytes of padding)."""
        ops, ends = [], {key: self.end(key) for key, *_ in batches}
        for key, count, padding in batches:
            placed = []
            for number in range(len(self.model), len(self.model) + count):
                value = json.dumps({"n": number, "third": number % 3 == 0}).encode() + b" " * padding
                placed.append((key[1], record(value, half=str(number % 2))))
                self.model.append((self.index + 1, *key, ends[key], number))
                ends[key] += 1
            op, blobs = append_op(key[0], placed)
            ops.append(encode_op(log_pb2.Op(append=op), blobs))
        self.run(*ops)

    def end(self, key):
        return partitions.read_state(self.w, *key).next_offset

    def copied(self):
        return [json.loads(value)["n"] for value in self.values("out")]


def remove_some(log, rng):
    """Rewrite or trim one partition, and return the places of the records that are gone now."""
    key = rng.choice(log.keys)
    rows = [row for row in partitions.index_scan(log.w, *key, 0) if not row.is_hole]
    if len(rows) < 4:
        return set()
    if rng.random() < 0.3:
        before = rng.choice(rows[: len(rows) // 2]).next_offset
        log.do(trim(*key, before))
        return {(*key, offset) for offset in range(before)}
    draft, gone = RewriteDraft(), set()
    for row in rng.sample(rows, 3):
        draft.remove(log.w, row, [offset := rng.randrange(row.base_offset, row.next_offset)])
        gone.add((*key, offset))
    if draft:
        log.do(framed(draft))
    return gone


@pytest.mark.parametrize("seed", range(24))
def test_copies_are_the_matching_records_sorted_by_their_place_in_the_log(seed, monkeypatch):
    rng, log = random.Random(seed), Log()
    monkeypatch.setattr(cursor, "_AHEAD", rng.choice([1, 20, 60, 512]))
    where, selects = list(CONDITIONS.items())[seed % 3]
    log.do(set_route("r", "a", "b", to="out", where=where))
    keys, unusual = rng.sample(log.keys, rng.randint(1, 6)), rng.choice([0, 0.1, 0.5])
    for _ in range(120):
        shapes = [(1, 0)] if rng.random() > unusual else [(1, 0), (3, 0), (40, 0), (1, 5_000)]
        log.append(*[(rng.choice(keys), *rng.choice(shapes)) for _ in range(rng.choice([1, 1, 4]))])
    log.router = router = Router(max_step_bytes=rng.choice([5_000, 1 << 20]), gathers=False)
    lost, horizon = set(), 0
    while horizon < log.model[-1][0]:
        horizon += rng.randrange(1, 50)
        router.touch(router.load(log.w), horizon)
        for _ in range(rng.randrange(8)):
            budget = Budget()
            budget.left = rng.choice([1, 700, 15_000])
            router.scan(log.w, log.now, log.time_us, budget)
        log.commit(router.steps(log.now))
        copied = set(log.copied())
        assert all(index <= horizon for index, *_, number in log.model if number in copied)
        # The route has read ahead, and must not copy from memory what is removed now.
        gone = remove_some(log, rng) if rng.random() < 0.5 else set()
        lost |= {number for _, *place, number in log.model if tuple(place) in gone} - copied
    log.drain()
    expected = [number for *_, number in sorted(log.model) if selects(number) and number not in lost]
    assert log.copied() == expected
    assert log.route("r").lag == 0


def test_single_records_of_many_partitions_need_few_lookups(monkeypatch):
    log = Log()
    for first in range(0, 1_800, 3):
        log.append(*[(log.keys[number % 6], 1, 0) for number in range(first, first + 3)])
    log.do(set_route("r", "a", "b", to="out", where="json.n == 1799"))
    lookups, joins = Mock(wraps=partitions.require_row), Mock(wraps=slices.join_by_column)
    monkeypatch.setattr(partitions, "require_row", lookups)
    monkeypatch.setattr(slices, "join_by_column", joins)
    log.drain()
    assert log.copied() == [1_799]
    assert lookups.call_count < 180
    assert joins.call_count >= 12
