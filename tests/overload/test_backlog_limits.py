"""Topics that limit how far groups fall behind: what they keep, and how far the groups are."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.cluster.delivery.log.backlog import Backlog, BacklogReading, read_backlogs
from holdfast.cluster.state.backlog_limits import BacklogLimit
from holdfast.storage import topics
from holdfast.v1 import topics_pb2
from tests.support.group_kit import definition, drop, put, reshape
from tests.support.replica_kit import T0, Replica, create, update
from tests.support.settle_kit import PARK, REJECT, flow, grow, item, settle


def limit(group: str = "g", records: int = 0, lag_ms: int = 0) -> topics_pb2.BacklogLimit:
    return topics_pb2.BacklogLimit(group=group, max_records=records, max_lag_ms=lag_ms)


def made(*limits: topics_pb2.BacklogLimit, partitions: int = 1) -> Replica:
    replica = Replica()
    more: dict[str, Any] = {"backlog": limits or [limit(records=10)]}
    replica.do(create("t", partitions, **more))
    return replica


def backlogs(replica: Replica, rows: int = 1 << 30) -> list[Backlog]:
    row = topics.find(replica.w, "t")
    assert row is not None
    reading = BacklogReading(row)
    steps = 1
    while not reading.step(replica.w, rows):
        steps += 1
    assert steps < 100
    assert reading.found == read_backlogs(replica.w, row)
    return reading.found


def backlog(replica: Replica) -> Backlog:
    (only,) = backlogs(replica)
    return only


def test_a_topic_keeps_limits() -> None:
    replica = Replica()
    wanted: Any = [limit("b", 5), limit("a", 7, 60_000)]
    topic = replica.do(create("t", backlog=wanted)).topic
    assert list(topic.limits.backlog) == [limit("a", 7, 60_000), limit("b", 5)], "by name"
    row = topics.find(replica.w, "t")
    assert row is not None
    assert (row.name, row.idempotency_ttl_ms, row.priority) == ("t", 0, 0)
    wanted = [limit("c", 1)]
    both = replica.do(update("t", backlog=wanted, idempotency_ttl_ms=1_000, priority=1)).topic.limits
    assert (list(both.backlog), both.idempotency_ttl_ms, both.priority) == (wanted, 1_000, 1)
    assert not replica.do(update("t")).topic.limits.backlog, "an update replaces all limits"


@pytest.mark.parametrize(
    "wrong",
    [
        [limit()],
        [limit(lag_ms=-1)],
        [limit(records=1 << 60)],
        [limit(lag_ms=32 * 86_400_000)],
        [limit(records=1), limit(lag_ms=1)],
        [limit("", 1)],
        [limit("_dead/t", 1)],
        [limit(f"g{n}", 1) for n in range(9)],
    ],
)
def test_limits_that_cannot_be(wrong: Any) -> None:
    reason, metadata = Replica().refused(create("t", backlog=wrong))
    assert (reason, metadata["field"]) == ("INVALID_ARGUMENT", "limits.backlog")


def test_below_their_level_they_mean_nothing() -> None:
    replica = Replica(level=2)
    wanted: Any = [limit()]
    assert not replica.do(create("t", backlog=wanted)).topic.limits.backlog


def test_a_group_that_does_not_exist_or_reads_something_else() -> None:
    replica = made()
    assert backlog(replica) == Backlog(BacklogLimit("g", 10, 0), exists=False)
    replica.topic("other")
    replica.do(put("g", None))
    assert backlog(replica).reads
    replica.do(drop("g"))
    assert not backlog(replica).exists
    replica.do(put("g", definition("other")))
    replica.do(grow(1, 0, 5))
    found = backlog(replica)
    assert (found.exists, found.reads, found.records) == (True, False, 0)


@pytest.mark.parametrize("rows", [1, 2, 1 << 30])
def test_records_of_all_partitions_count_however_they_are_read(rows: int) -> None:
    replica = made(limit("a", 1), limit("g", 1), limit("z", 1), partitions=3)
    group = replica.do(put("g")).group
    replica.do(put("z"))
    replica.do(reshape("g", group.generation, join=["m"]))
    at = replica.time_us
    for partition in range(3):
        replica.do(grow(1, partition, 2 + partition))
    replica.do(settle("g", flow(1, 0, floor=2)))
    missing, found, other = backlogs(replica, rows)
    assert not missing.exists
    assert (found.records, found.has_members) == (7, True)
    assert (found.oldest_us, found.newest_us) == (at + 2_000, at + 3_000)
    assert (other.records, other.has_members, other.oldest_us) == (9, False, at + 1_000)


def test_parked_records_hold_nobody_up() -> None:
    replica = made()
    replica.do(put("g"))
    for _ in range(4):
        replica.do(grow(1))
    replica.do(settle("g", flow(retries=[item(0, PARK), item(1, REJECT)])))
    found = backlog(replica)
    assert (found.records, found.oldest_us) == (2, T0 + 5_000), "the third record"
    replica.do(settle("g", flow(offsets=[2], retries=[item(3, PARK)])))
    found = backlog(replica)
    assert (found.records, found.oldest_us) == (0, 0)
