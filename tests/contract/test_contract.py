"""What every way to consume promises. docs/reference/delivery.md lists where the ways differ."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from itertools import pairwise

import pytest

from holdfast import RejectRecord, Retry
from holdfast.chaos.postgres import MISSING, Postgres, find
from holdfast.errors import GroupConflictError
from tests.contract.in_django import InDjango
from tests.contract.ways import ACK_TIMEOUT, InTestBus, Simulated
from tests.contract.with_database import WithDatabase

#: These ways have an inbox: Django's `once=True`, and `once=database` with both kinds of session.
ONCE = ("django_once", "async_once", "sync_once")
VERSIONS = [f"{key}{version}" for version in range(6) for key in "abc"]


@pytest.fixture(scope="module")
def postgres():
    if find() is None:
        pytest.skip(MISSING)
    with Postgres() as server:
        yield server


@pytest.fixture(params=["handler", "join", "receive", "testbus", "http", "django", *ONCE])
def way(request):
    return request.param


@pytest.fixture(params=["partition", "key"])
def ordering(request):
    return request.param


def open_world(request, way, ordering, brokers):
    if way in ("async_once", "sync_once"):
        return contextlib.closing(WithDatabase(way, ordering, brokers, request.getfixturevalue("postgres")))
    if way.startswith("django"):
        server = request.getfixturevalue("postgres") if way == "django_once" else None
        return contextlib.closing(InDjango(way, ordering, brokers, server))
    return contextlib.closing(
        InTestBus(way, ordering) if way == "testbus" else Simulated(way, ordering, brokers)
    )


@pytest.fixture
def world(request, way, ordering):
    with open_world(request, way, ordering, brokers=1) as made:
        yield made


@pytest.fixture
def cluster(request, way, ordering):
    with open_world(request, way, ordering, brokers=3) as made:
        yield made


def assert_each_key_ends_in_order(world):
    """A key may go back to an earlier version, but then all later ones follow again."""
    for key in "abc":
        versions = [int(value[1]) for value in world.values() if value[0] == key]
        assert (versions[0], versions[-1]) == (0, 5), world.values()
        assert all(later <= earlier + 1 for earlier, later in pairwise(versions)), world.values()
    if world.way in ONCE:
        dead = {letter.value.decode() for letter in world.dead_letters()}
        assert world.effects() == sorted(set(VERSIONS) - dead)


def failing(world, value, times=99, error=ValueError):
    async def handle(call):
        if call.value == value and call.attempt <= times:
            raise error("the bank is closed")

    world.handle = handle


# -- order ---------------------------------------------------------------------------------


def test_later_records_wait_for_a_failed_one_and_lose_no_attempt(world):
    world.define()
    world.publish("a0", "a1", "a2")
    failing(world, "a1", times=1)
    world.start()
    world.start()
    world.drain()
    assert world.attempts() == [("a0", 1), ("a1", 1), ("a1", 2), ("a2", 1)]
    assert world.calls[2].at - world.calls[1].at >= 1


def test_order_survives_a_killed_worker(world):
    world.define(partitions=2)
    world.handle = lambda call: world.sleep(0.1)
    world.start()
    world.start()
    world.publish(*VERSIONS)
    world.until(lambda: "a2" in world.values())
    world.kill(world.calls[-1].worker)
    world.drain()
    assert_each_key_ends_in_order(world)


def test_order_survives_the_death_of_the_leader_and_a_worker(cluster):
    cluster.define(partitions=2)
    cluster.handle = lambda call: cluster.sleep(0.1)
    cluster.start()
    cluster.start()
    cluster.publish(*VERSIONS)
    cluster.until(lambda: "a2" in cluster.values())
    cluster.kill(cluster.calls[-1].worker)
    cluster.change_leader("crash")
    cluster.drain()
    assert_each_key_ends_in_order(cluster)


@pytest.mark.parametrize("how", ["crash", "planned"])
def test_a_live_worker_keeps_its_record_through_a_change_of_leader(cluster, how):
    cluster.define()
    cluster.publish("a0", "a1")
    cluster.handle = lambda call: cluster.sleep(4 if call.value == "a0" else 0)
    cluster.start()
    cluster.until(lambda: cluster.calls)
    cluster.start()
    cluster.change_leader(how)
    cluster.drain()
    assert cluster.attempts() == [("a0", 1), ("a1", 1)]
    assert cluster.calls[1].at - cluster.calls[0].at >= 4


# -- attempts and dead letters -------------------------------------------------------------


def test_attempts_survive_a_change_of_leader_and_end_in_a_dead_letter(cluster):
    cluster.define(attempts=3)
    cluster.publish("a0", "a1")
    failing(cluster, "a0")
    cluster.start()
    cluster.until(lambda: cluster.calls)
    cluster.wait(0.5)
    cluster.change_leader("crash")
    cluster.drain()
    assert cluster.attempts() == [("a0", 1), ("a0", 2), ("a0", 3), ("a1", 1)]
    (letter,) = cluster.dead_letters()
    assert (letter.value, letter.attempts) == (b"a0", 3)
    assert letter.errors[-1][1].endswith("the bank is closed")


def test_a_rejected_record_is_a_dead_letter_at_once(world):
    world.define(attempts=3)
    world.publish("a0", "a1")
    failing(world, "a0", error=RejectRecord)
    world.start()
    world.drain()
    assert world.attempts() == [("a0", 1), ("a1", 1)]
    assert [letter.value for letter in world.dead_letters()] == [b"a0"]


# -- blame ---------------------------------------------------------------------------------


def test_a_crash_costs_no_attempt_of_records_that_did_not_run_alone(world):
    world.define(attempts=1)
    world.publish(*VERSIONS)
    world.handle = lambda call: world.crash(call) if len(world.calls) == 2 else world.sleep(0)
    world.start()
    world.drain()
    assert set(world.attempts()) == {(value, 1) for value in VERSIONS}
    assert world.dead_letters() == []
    assert_each_key_ends_in_order(world)


def test_a_record_that_kills_workers_is_the_only_dead_letter(world):
    world.define(attempts=2)
    world.publish(*VERSIONS)
    world.handle = lambda call: world.crash(call) if call.value == "b1" else world.sleep(0)
    world.start()
    world.drain()
    assert [letter.value for letter in world.dead_letters()] == [b"b1"]
    # A caller may work on all 18 records of its partition at once, which takes two more rounds of narrowing.
    holds_all = world.ordering == "partition" and world.way in ("join", "receive", "http")
    assert world.values().count("b1") <= 2 + 2 + (2 if holds_all else 0)
    assert {attempt for value, attempt in world.attempts() if value != "b1"} == {1}
    assert_each_key_ends_in_order(world)


# -- leases --------------------------------------------------------------------------------


def test_the_records_of_a_killed_worker_come_again(world):
    world.define()
    world.publish("a0")
    world.handle = lambda call: world.crash(call) if len(world.calls) == 1 else world.sleep(0)
    world.start()
    world.drain()
    first, second = world.calls
    # Only silence shows that a caller of Receive is dead.
    wait = ACK_TIMEOUT if world.way in ("receive", "http") else 1.5
    # These ways hold only this record, so the first crash costs an attempt, and the record waits for 1 s.
    is_charged = world.way in ("join", "receive", "http")
    assert second.attempt == 1 + is_charged
    assert second.at - first.at == pytest.approx(wait + is_charged, abs=0.5)


@pytest.mark.parametrize("way", ["handler", "join", "receive", "http", "django"])
@pytest.mark.parametrize("ordering", ["key"])
def test_a_frozen_worker_loses_its_records_after_the_ack_timeout(world):
    world.define()
    world.publish("a0", "a1")
    world.handle = lambda call: world.sleep(1)
    frozen = world.start()
    world.until(lambda: world.calls)
    world.freeze(frozen)
    world.start()
    world.drain()
    assert world.values() == ["a0", "a0", "a1"]
    assert ACK_TIMEOUT - 0.1 <= world.calls[1].at - world.calls[0].at <= ACK_TIMEOUT + 2


@pytest.mark.parametrize("way", ONCE)
@pytest.mark.parametrize("ordering", ["key"])
def test_a_frozen_workers_transaction_holds_up_only_its_own_key(world):
    world.define(attempts=2)
    world.publish("a0", "a1")
    world.handle = lambda call: world.sleep(1)
    frozen = world.start()
    world.until(lambda: world.calls)
    world.freeze(frozen)
    world.start()
    world.wait(ACK_TIMEOUT + 2)
    world.publish("b0")
    world.wait(10)
    assert world.effects() == ["b0"]
    frozen.end_sessions()
    world.drain()
    assert world.attempts() == [("a0", 1), ("b0", 1), ("a0", 1), ("a1", 1)]
    assert world.effects() == ["a0", "a1", "b0"]


@pytest.mark.parametrize("ordering", ["key"])
def test_only_a_stream_renews_the_lease_of_a_slow_call(world):
    world.define()
    world.publish("a0")
    world.handle = lambda call: world.sleep(2 * ACK_TIMEOUT if len(world.calls) == 1 else 0)
    world.start()
    world.start()
    world.drain()
    assert len(world.calls) == (2 if world.way in ("receive", "http") else 1)


def test_a_call_that_exceeds_the_longest_lease_fails(world):
    world.define(attempts=1, max_lease=ACK_TIMEOUT, ack_timeout=60)
    world.publish("a0")
    world.handle = lambda call: world.sleep(600)
    world.start()
    world.drain()
    (letter,) = world.dead_letters()
    assert "for more than 5000 ms" in letter.errors[-1][1]
    assert world.now - world.calls[0].at >= ACK_TIMEOUT


@pytest.mark.parametrize("ordering", ["key"])
@pytest.mark.parametrize(
    ("way", "workers"),
    [
        ("handler", 1),
        ("handler", 2),
        ("join", 2),
        ("receive", 2),
        ("testbus", 2),
        ("django", 2),
    ],
)
def test_the_retry_of_a_call_that_hangs_goes_to_another_worker(world, workers):
    world.define(attempts=3, max_lease=ACK_TIMEOUT, ack_timeout=60)
    world.publish("a0", "a1")
    world.handle = lambda call: world.sleep(600 if len(world.calls) == 1 else 0)
    world.start()
    world.until(lambda: world.calls)
    if workers == 1:
        world.wait(4 * ACK_TIMEOUT)
        assert world.dead_letters()[0].value == b"a0", "the record must not wait for a second worker"
    else:
        world.start()
        world.until(lambda: len(world.calls) == 3)
        assert world.attempts()[:2] == [("a0", 1), ("a0", 2)]
        assert world.dead_letters() == []


@pytest.mark.parametrize("way", ONCE)
@pytest.mark.parametrize("ordering", ["key"])
@pytest.mark.parametrize(("looks", "attempts"), [(False, [1]), (True, [1, 2])])
def test_a_late_call_counts_unless_it_has_seen_that_its_record_is_lost(world, looks, attempts):
    async def handle(call):
        if call.attempt == 1:
            await world.sleep(3 * ACK_TIMEOUT)
            assert not looks or call.worker.context.lost

    world.define(attempts=2, max_lease=ACK_TIMEOUT, ack_timeout=60)
    world.publish("a0")
    world.handle = handle
    world.start()
    world.start()
    world.drain()
    assert ([call.attempt for call in world.calls], world.effects()) == (attempts, ["a0"])
    assert world.dead_letters() == []


# -- operators -----------------------------------------------------------------------------


def update(world, **changes):
    definition = replace(world.do(lambda bus: bus.group("g")).definition, **changes)
    world.do(lambda bus: bus.put_group("g", definition))


def ack_timeout_of(world):
    return world.do(lambda bus: bus.group("g")).definition.ack_timeout


@pytest.mark.parametrize("where", [None, "key != 'c'"])
def test_an_update_applies_to_running_workers_and_stays(world, where):
    world.define(attempts=3)
    failing(world, "b0")
    world.start()
    world.publish("a0")
    world.drain()
    update(world, ack_timeout=20, retry=Retry(attempts=1), where=where)
    world.publish("b0", "c0")
    world.drain()
    assert sorted(world.values()) == ["a0", "b0"] + ([] if where else ["c0"])
    assert ack_timeout_of(world) == 20


@pytest.mark.parametrize("ordering", ["key"])
def test_a_worker_that_starts_after_an_update(world):
    world.define()
    update(world, ack_timeout=20)
    world.publish("a0")
    world.start()
    if world.way == "join":
        with pytest.raises(GroupConflictError):
            world.drain()
    else:
        world.drain()
    assert ack_timeout_of(world) == (
        ACK_TIMEOUT if world.way in ("handler", "testbus", "django", *ONCE) else 20
    )


def test_a_seek_repeats_the_records_in_order_although_one_is_being_handled(world):
    world.define()
    world.publish("a0", "a1", "a2")
    world.handle = lambda call: world.sleep(1 if call.value == "a1" else 0)
    world.start()
    world.start()
    world.until(lambda: "a1" in world.values())
    world.do(lambda bus: bus.seek_group("g", "t", "earliest"))
    world.drain()
    if world.way in ONCE:
        assert world.values() == world.effects() == ["a0", "a1", "a2"], "the inbox skips what it has marked"
        return
    # A response of Receive has the later records of a partition, and nothing tells its caller of the seek.
    goes_on = world.way in ("receive", "http") and world.ordering == "partition"
    assert world.values() == ["a0", "a1", *["a2"] * goes_on, "a0", "a1", "a2"]


@pytest.mark.parametrize("way", ["handler", "receive", "http", "testbus"])
def test_a_named_replay_reaches_only_workers_that_ask_and_outlasts_the_leader(cluster):
    async def fail_once(call):
        await cluster.sleep(0.05)
        if (call.value, call.attempt, call.replay) == ("b1", 1, "fix"):
            raise ValueError("not yet")

    cluster.define()
    cluster.publish(*VERSIONS)
    cluster.handle = fail_once
    cluster.start()
    cluster.drain()
    assert {call.replay for call in cluster.calls} == {None}
    cluster.calls.clear()
    cluster.do(lambda bus: bus.start_replay("fix", "g", start="earliest", rate=10))
    cluster.wait(2)
    assert cluster.calls == []

    cluster.takes_replays = True
    asking = {cluster.start(), cluster.start()}
    cluster.until(lambda: "a3" in cluster.values())
    cluster.change_leader("crash")
    for _ in range(30):
        cluster.wait(1)
        if (info := cluster.do(lambda bus: bus.replay_info("fix"))).state == "done":
            break
    assert (info.state, info.handled) == ("done", len(VERSIONS))
    assert all(call.replay == "fix" and call.worker in asking for call in cluster.calls)
    assert ("b1", 2) in cluster.attempts()
    assert_each_key_ends_in_order(cluster)
