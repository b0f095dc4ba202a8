"""The gauges tell running, waiting and stuck records apart."""

from types import SimpleNamespace

import pytest

from holdfast.cluster.group_definition import Definition
from holdfast.cluster.state.retry_rules import NACK, next_row
from holdfast.common.held_marks import HELD_MARK
from holdfast.rpc.telemetry.lag_gauges import LagGauges
from holdfast.storage import acks
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import Client, World, definition

FIRST = ("t", 0, 0)
SLOWLY = {"initial_ms": 600_000, "max_ms": 600_000}


def start(*keys, max_lease_ms=0, ordering=bus_pb2.ORDERING_KEY, partitions=1, **hello):
    world = World({"t": partitions})
    group = definition(ordering=ordering, ack_timeout_ms=200_000, max_lease_ms=max_lease_ms, retry=SLOWLY)
    client = Client(world, "m", definition=group, **hello)
    world.advance(0.1)
    for partition in range(partitions):
        world.publish("t", partition, *keys)
        world.run()
    return world, client


def gauges_after(world, client, seconds):
    """Return the running and the stuck records, and whether one is overdue."""
    for _ in range(seconds // 100):
        client.beat()
        world.advance(100)
    clock = SimpleNamespace(monotonic=lambda: world.now, wall_us=world.stamp_us)
    lags = LagGauges(world.store, lambda: True, clock, live_group=world.leader.groups.get)().lags
    return sum(it.running for it in lags), sum(it.stuck for it in lags), lags[0].overdue_seconds > 60


@pytest.mark.parametrize(("declared", "seconds"), [({}, 200), ({"call_timeout_ms": 900_000}, 900)])
def test_a_record_counts_as_running_until_its_declared_time_ends(declared, seconds):
    world, client = start(b"ada", **declared)
    assert gauges_after(world, client, seconds) == (1, 0, False)
    assert gauges_after(world, client, 200) == (0, 1, True)


def test_max_lease_declares_a_time():
    world, client = start(b"ada", max_lease_ms=950_000)
    assert gauges_after(world, client, 900) == (1, 0, False)


def test_a_record_behind_a_running_one_is_overdue():
    world, client = start(b"ada", b"bob")
    assert gauges_after(world, client, 200) == (1, 0, True)


@pytest.mark.parametrize(
    ("ordering", "hello"),
    [
        (bus_pb2.ORDERING_PARTITION, {}),
        (bus_pb2.ORDERING_KEY, {}),
        (bus_pb2.ORDERING_KEY, {"key_runs": True}),
    ],
)
def test_a_record_in_order_behind_a_call_is_overdue_only_for_its_wait_before_that_call(ordering, hello):
    world, client = start(b"ada", b"ada", b"ada", ordering=ordering, **hello)
    assert gauges_after(world, client, 200) == (1, 0, False)
    client.ack(FIRST)
    assert gauges_after(world, client, 100) == (1, 0, True)


def test_ordered_partitions_that_take_turns_at_one_worker_are_not_stuck():
    world, client = start(*[b"ada"] * 3, ordering=bus_pb2.ORDERING_PARTITION, partitions=3)
    for turn in range(8):
        assert gauges_after(world, client, 200)[1] == 0
        client.ack(("t", turn % 3, turn // 3))
    assert gauges_after(world, client, 200)[:2] == (1, 0)
    assert gauges_after(world, client, 200)[:2] == (0, 1)


@pytest.mark.parametrize(("call_seconds", "turns"), [(0, 1), (100, 2)])
def test_calls_in_other_ordered_partitions_hide_no_hanging_call(call_seconds, turns):
    world, client = start(b"ada", ordering=bus_pb2.ORDERING_PARTITION, partitions=4, concurrency=2)
    gauges_after(world, client, call_seconds)
    client.ack(("t", 1, 0), ("t", 2, 0), ("t", 3, 0))
    gauges_after(world, client, 300 * turns - call_seconds)
    world.publish("t", 1, b"bob")
    world.advance(0.1)
    client.ack(("t", 1, 1))
    assert gauges_after(world, client, 100)[1] == 1


def test_an_at_most_once_member_that_is_full_runs_until_its_time_is_over():
    world = World({"t": 1})
    group = definition(semantics=bus_pb2.SEMANTICS_AT_MOST_ONCE, ack_timeout_ms=200_000)
    client = Client(world, "m", definition=group, credits=1)
    gauges_after(world, client, 400)
    world.publish("t", 0, b"ada", b"bob")
    world.advance(0.1)
    assert gauges_after(world, client, 200)[0] == 1
    assert gauges_after(world, client, 200)[0] == 0


def test_reconnections_hide_no_hanging_call():
    world, client = start(b"ada")
    for expected in [(1, 0, False), (0, 1, True), (0, 1, True)]:
        assert gauges_after(world, client, 200) == expected
        client.disconnect()
        client.connect(holding=[FIRST])
        world.run()


@pytest.mark.parametrize(
    ("delay", "expected"),
    [
        ({"delay_ms": 600_000}, (0, 0, False)),
        ({"delay_ms": 600_000, "error": "not yet", "is_planned": True}, (0, 0, False)),
        ({"delay_ms": 600_000, "error": "KeyError"}, (0, 1, True)),
        ({"is_planned": True}, (0, 1, True)),
    ],
)
def test_only_a_planned_delay_makes_a_record_waiting(delay, expected):
    world, client = start(b"ada", b"ada")
    client.nack(FIRST, **delay)
    assert gauges_after(world, client, 100) == expected


def park_for(world, client, seconds, error=HELD_MARK):
    """Park the first record every ten seconds, and return whether it is stuck after each five seconds."""
    seen = []
    for _ in range(seconds // 10):
        client.nack(FIRST, bus_pb2.NACK_KIND_PARK, delay_ms=8_000, error=error)
        for _ in range(2):
            world.advance(5)
            seen.append(gauges_after(world, client, 0)[1])
    return seen


@pytest.mark.parametrize(
    "ordering", [bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE]
)
def test_a_record_whose_mark_is_held_is_stuck_a_minute_after_its_first_parking(ordering):
    world, client = start(b"ada", ordering=ordering)
    assert not any(park_for(world, client, 50))
    park_for(world, client, 10)
    assert all(park_for(world, client, 30))
    # The transaction has ended, and the call takes long.
    assert gauges_after(world, client, 100)[:2] == (1, 0)


def test_a_handler_s_own_parking_is_a_planned_wait_also_after_a_held_mark():
    world, client = start(b"ada")
    assert park_for(world, client, 70)[-1]
    assert not any(park_for(world, client, 100, "the receiver is down"))
    assert not any(park_for(world, client, 40))


def test_workers_of_release_0_9_park_with_the_same_error():
    assert HELD_MARK == "another transaction holds its mark in the inbox"


@pytest.mark.parametrize("is_handler", [False, True])
def test_a_paused_handler_counts_as_a_problem_but_a_paused_plain_member_does_not(is_handler):
    world, client = start(b"ada", credits=0, own_topics=is_handler)
    world.leader.pause(client.session, paused=True, breaker=False)
    assert gauges_after(world, client, 100) == (0, 0, is_handler)


@pytest.mark.parametrize("level", [7, 8])
def test_no_row_is_marked_as_postponed_while_brokers_of_release_0_7_may_read_it(level):
    item = log_pb2.RetryItem(cause=NACK, delay_ms=5, is_postponed=True)
    row, _ = next_row(None, item, Definition(), b"", 0, level)
    assert row.is_postponed == (level == 8)


def test_a_scrape_reads_no_row_for_each_record_behind_a_waiting_one(monkeypatch):
    world, client = start(*[b"ada"] * 200)
    client.nack(FIRST, delay_ms=600_000)
    gauges_after(world, client, 100)
    reads, read = [], acks.read
    monkeypatch.setattr(acks, "read", lambda *where: reads.append(where) or read(*where))
    assert gauges_after(world, client, 0) == (0, 0, False)
    assert len(reads) < 5
