"""What a named replay covers and counts, before and after the rise to feature level 5."""

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.group.reports.replay_report import describe_replay
from holdfast.cluster.delivery.log.reading import PartitionRef
from holdfast.cluster.delivery.log.windows import Window
from holdfast.cluster.state.replay_view import find_replay
from holdfast.storage import bits, partitions
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.replica_kit import Replica, trim
from tests.support.rewrite_kit import put
from tests.support.routing_kit import Routed, record
from tests.support.settle_kit import define, grow, runs_of, settle


def acked(*offsets):
    handled = {"tally": log_pb2.TALLY_HANDLED, "bits": bytes([sum(1 << offset for offset in offsets)])}
    return log_pb2.FlowSettle(topic_id=1, runs=runs_of(offsets), tallies=[handled])


def started(level):
    """Return a replica with a replay of six records, of which the group has not settled the third."""
    bus = Routed("t", level=level)
    for _ in range(6):
        bus.publish("t", record(b"x"))
    define(bus, "g")
    bus.do(settle("g", acked(0, 1, 3, 4, 5)))
    return bus, start_replay(bus, 6)


def start_replay(bus, end):
    window = {"topic_id": 1, "starts": [0, 0], "ends": [end, 0]}
    bus.do(
        encode_op(log_pb2.Op(start_replay={"name": "fix", "definition": {"group": "g"}, "windows": [window]}))
    )
    return find_replay(bus.w, "fix")


def test_a_replay_from_level_4_keeps_its_window_and_says_so():
    bus, replay = started(4)
    bus.follow(5)
    bus.do(settle(replay.hidden_group, acked(0, 1)))
    found = describe_replay(bus.w, replay, None, 0)
    assert (found.total, found.done, found.HasField("outcomes")) == (2, 2, False)
    assert "first unsettled record" in found.reason


def test_a_record_counts_once_although_its_ack_is_repeated_and_retention_was_faster():
    bus, replay = started(5)
    bus.do(trim(1, 0, 4))
    flow = acked(0, 4)
    flow.floor = 4
    for _ in range(2):
        bus.do(settle(replay.hidden_group, flow))
    found = describe_replay(bus.w, replay, None, 0)
    assert (found.total, found.done, found.outcomes.handled, found.missed) == (5, 2, 2, 2)


def test_a_replay_covers_the_settled_records_however_far_they_are_behind_an_unsettled_one():
    bus, end = Routed("t"), 3 * bits.CHUNK_BITS
    settled = {0, 2, bits.CHUNK_BITS + 1, 2 * bits.CHUNK_BITS + 5}
    bus.do(grow(1, 0, end))
    define(bus, "g")
    bus.do(settle("g", log_pb2.FlowSettle(topic_id=1, runs=runs_of(settled))))
    assert describe_replay(bus.w, start_replay(bus, end), None, 0).total == len(settled)


@pytest.mark.parametrize("level", [4, 5])
def test_a_trim_of_either_level_shows_in_a_window(level):
    bus, _ = started(level)
    bus.do(trim(1, 0, 4))
    bus.publish("t", record(b"x"))
    state = partitions.read_state(bus.w, 1, 0)
    assert (state.trimmed_times is None) == (level == 4)
    for time_us, missed in ((6, 4), (8, 0)):
        window = Window(bus_pb2.Position(time_us=time_us), now_us=bus.time_us)
        window.first(bus.w, PartitionRef("t", 1, 0), state)
        assert window.missed == missed


@pytest.mark.parametrize(("seconds_ago", "missed"), [(59, 0), (101, 1)])
def test_at_level_4_only_a_start_before_the_retention_time_misses_records(seconds_ago, missed):
    replica = Replica(level=4)
    topic = replica.topic(retention_ms=60_000)
    for _ in ("expired", "kept"):
        replica.time_us += 100_000_000
        replica.do(put(topic, "=x"))
    replica.do(trim(topic, 0, 1))
    start = bus_pb2.Position(append_time_us=replica.time_us - seconds_ago * 1_000_000)
    window = Window(start, now_us=replica.time_us)
    window.first(replica.w, PartitionRef("t", topic, 0), partitions.read_state(replica.w, topic, 0))
    assert window.missed == missed
