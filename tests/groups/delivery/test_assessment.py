"""The gauges tell running, waiting and stuck records apart."""

from types import SimpleNamespace

import pytest

from holdfast.cluster.group_definition import Definition
from holdfast.cluster.state.retry_rules import NACK, next_row
from holdfast.rpc.telemetry.lag_gauges import LagGauges
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import Client, World, definition

FIRST = ("t", 0, 0)
SLOWLY = {"initial_ms": 600_000, "max_ms": 600_000}


def start(*keys, max_lease_ms=0, **hello):
    world = World({"t": 1})
    group = definition(
        ordering=bus_pb2.ORDERING_KEY, ack_timeout_ms=200_000, max_lease_ms=max_lease_ms, retry=SLOWLY
    )
    client = Client(world, "m", definition=group, **hello)
    world.advance(0.1)
    world.publish("t", 0, *keys)
    world.run()
    return world, client


def gauges_after(world, client, seconds):
    """Return the running and the stuck records, and whether one is overdue."""
    for _ in range(seconds // 100):
        client.beat()
        world.advance(100)
    clock = SimpleNamespace(monotonic=lambda: world.now, wall_us=world.stamp_us)
    (lag,) = LagGauges(world.store, lambda: True, clock, live_group=world.leader.groups.get)().lags
    return lag.running, lag.stuck, lag.overdue_seconds > 60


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
