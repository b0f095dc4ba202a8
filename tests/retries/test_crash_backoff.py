"""A crash that costs an attempt waits for the retry policy's backoff, which rows of level 11 lack."""

from __future__ import annotations

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast import GroupDefinition, Record, Retry, subscriber
from holdfast.cluster.delivery.log import crash_backoff
from holdfast.cluster.delivery.log.waiting_work import idle_partitions
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state import retry_rules as rules
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Client, World, definition

A = ("t", 0, 0)
WAIT = 60
PARTITION, KEY, NONE = bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE
kinds_of_flows = pytest.mark.parametrize(
    "options",
    [{"ordering": PARTITION}, {"ordering": KEY}, {"ordering": NONE}, {"ordering": KEY, "fair_by": "key"}],
    ids=["partition", "key", "none", "tenants"],
)
levels = pytest.mark.parametrize("level", [11, LATEST])


class Crashes:
    """Holds a group with one record, whose members die while they hold it."""

    def __init__(self, attempts=9, ordering=NONE, level=LATEST, **options):
        self.world = World({"t": 1, "dead": 1}, level=level)
        self._attempts, self._members = attempts, 0
        self._options = {"ordering": ordering, "dead_letter_topic": "dead", **options}
        self.set_backoff(WAIT)
        self.world.publish("t", 0, b"key")

    def set_backoff(self, seconds):
        ms = seconds * 1_000
        retry = bus_pb2.RetryPolicy(max_attempts=self._attempts, initial_ms=ms, max_ms=ms, jitter_permille=0)
        self._definition = definition(retry=retry, **self._options)
        self.world.change(put_group=log_pb2.PutGroupOp(group=GROUP, definition=self._definition))

    def start(self):
        self._members += 1
        member = Client(self.world, f"m{self._members}", definition=self._definition)
        self.world.settle_down()
        return member

    def crash(self, times=1):
        """Kill members that hold the record, and return the log time of the last crash."""
        for _ in range(times):
            member = self.start()
            self.delivery_to(member)
            member.disconnect()
            self.world.advance(2)
        return self.world.retries()[0].errors[-1][0]

    def delivery_to(self, member):
        """Wait until a member has the record, and return the log time."""
        for _ in range(3 * WAIT):
            if A in member.handed:
                return self.world.stamp_us()
            member.beat()
            self.world.advance(1)
        raise AssertionError("the record does not come")

    def seconds_from(self, crashed_us, member):
        return int((self.delivery_to(member) - crashed_us) / 1e6)


@kinds_of_flows
@pytest.mark.parametrize("crashes", [1, 2], ids=["not yet a suspect", "a suspect"])
@pytest.mark.parametrize("has_new_leader", [False, True])
@levels
def test_a_charged_crash_waits_for_the_backoff(options, crashes, has_new_leader, level):
    group = Crashes(level=level, **options)
    crashed_us = group.crash(crashes)
    row = group.world.retries()[0]
    assert (row.attempts, row.due_us) == (crashes, crashed_us + WAIT * 10**6 * (level > 11))
    if has_new_leader:
        group.world.lead()
    assert group.seconds_from(crashed_us, group.start()) == WAIT


@kinds_of_flows
@pytest.mark.parametrize("crashes", [1, 2])
@pytest.mark.parametrize("seconds", [10, 2 * WAIT])
@levels
def test_a_new_policy_changes_only_a_wait_that_is_not_stored(options, crashes, seconds, level):
    group = Crashes(level=level, **options)
    crashed_us = group.crash(crashes)
    member = group.start()
    group.set_backoff(seconds)
    assert group.seconds_from(crashed_us, member) == (seconds if level == 11 else WAIT)


def test_a_due_retry_wakes_a_member_that_does_not_ask_again():
    group = Crashes(level=11)
    crashed_us = group.crash()
    group.start()
    dues = group.world.group.progress.dues
    assert dues.first == crashed_us + WAIT * 10**6
    group.set_backoff(10)
    group.world.settle_down()
    assert dues.first == crashed_us + 10 * 10**6


@kinds_of_flows
@pytest.mark.parametrize("charged", [None, 1], ids=["a claim of 1.3", "a claim that names its attempt"])
def test_the_wait_refuses_no_claim(options, charged):
    """A leader of release 1.3 has delivered the record at once, and its member returns to a newer leader."""
    group = Crashes(level=11, **options)
    group.crash()
    with pytest.MonkeyPatch.context() as earlier_release:
        earlier_release.setattr(crash_backoff, "backoff_ms", lambda *_: 0)
        group.world.lead()
        member = group.start()
        group.world.advance(2)
        assert A in member.handed
    group.world.lead()
    member.connect([A], charged)
    group.world.advance(2)
    assert A in member.handed


def test_the_search_for_the_guilty_record_does_not_wait():
    group = Crashes()
    group.world.publish("t", 0, *(b"%d" % n for n in range(15)))
    for held in (16, 16, 4, 1):
        member = group.start()
        assert len(member.handed) == held
        assert A in member.handed
        member.disconnect()
        group.world.advance(2)
    assert A not in group.start().handed


@pytest.mark.parametrize(("backoff", "first"), [(1, 0), (WAIT, 1)])
@levels
def test_other_records_go_before_a_suspect_that_has_waited_long(backoff, first, level):
    group = Crashes(level=level)
    group.set_backoff(backoff)
    group.crash(2)
    group.world.publish("t", 0, b"healthy")
    group.world.advance(backoff)
    assert list(group.start().handed) == [("t", 0, first)]


def test_a_backoff_is_no_downtime_that_a_new_member_would_make_up_for():
    group = Crashes()
    group.crash(2)
    group.world.advance(WAIT - 10)
    turns = group.start().session.holder.suspect_turns
    assert not turns.rests(group.world.now + 11)


def test_the_last_attempt_makes_a_dead_letter_at_once():
    group = Crashes(attempts=1)
    group.start().disconnect()
    group.world.advance(2)
    assert len(group.world.letters("dead")) == 1


@pytest.mark.parametrize("has_new_leader", [False, True])
@levels
def test_a_retry_without_a_delay_does_not_wait_after_an_earlier_crash(has_new_leader, level):
    group = Crashes(level=level)
    group.crash()
    member = group.start()
    group.delivery_to(member)
    member.nack(A, delay_ms=0, error="again")
    member.disconnect(orderly=True)
    group.world.advance(1)
    if has_new_leader:
        group.world.lead()
    assert A in group.start().handed


@levels
def test_a_waiting_record_is_no_work_for_a_returning_member(level):
    group = Crashes(level=level)
    due_us = group.crash() + WAIT * 10**6
    assert group.world.read(lambda reader: idle_partitions(reader, GROUP, due_us - 1)) is not None
    assert group.world.read(lambda reader: idle_partitions(reader, GROUP, due_us)) is None


ENDINGS = {
    rules.LOST: (crash_backoff.RAN_ALONE, crash_backoff.WAS_HELD),
    rules.SUSPECTED: (crash_backoff.WAS_HELD + crash_backoff.NOT_CHARGED,),
    rules.EXPIRED: (crash_backoff.RAN_ALONE,),
    rules.NACK: (None, ""),
    rules.PARK: (None, ""),
    rules.LET_GO: (None,),
}
items = st.one_of(
    st.builds(
        log_pb2.RetryItem,
        cause=st.just(cause),
        error=st.sampled_from(["" if end is None else f"the worker failed{end}" for end in endings]),
        delay_ms=st.sampled_from([None, 0, 5] if cause in (rules.NACK, rules.PARK) else [None]),
    )
    for cause, endings in ENDINGS.items()
)


@given(st.lists(items, max_size=8), st.integers(0, 8))
def test_a_row_shows_whether_its_last_change_was_a_charged_crash(changes, rises_after):
    """The leader that proposes a change knows its cause, and every later leader must find the same."""
    row = None
    for now_us, item in enumerate(changes, 1):
        level = LATEST if now_us > rises_after else 11
        row, _ = rules.next_row(row, item, Definition(), b"flow", now_us, level)
        assert crash_backoff.crashed_us(row) == now_us * (item.cause == rules.LOST)


async def test_a_lapsed_lease_of_receive_waits_and_the_reports_say_until_when(client, test):
    await client.create_topic("t", partitions=1)
    retry = Retry(initial=600, maximum=600)
    await client.create_group("g", GroupDefinition(topics=["t"], retry=retry, ack_timeout=5))
    await client.publish("t", b"job")

    async def let_the_lease_lapse():
        assert len(await client.receive("g", 1)) == 1
        await test.advance(10)
        (listed,) = await client.retries("g")
        (stuck,) = await client.stuck_records("g")
        (found,) = (await client.find_record("t", 0, 0)).groups
        assert listed.due_at == stuck.retry.due_at == found.retry.due_at
        assert listed.due_at - listed.errors[-1][0] > timedelta(seconds=400)
        return listed.due_at.timestamp()

    await test.advance(await let_the_lease_lapse() - test.clock.wall_us() / 1e6 - 1)
    assert not await client.receive("g", 1)
    await test.advance(2)
    await let_the_lease_lapse()
    await client.retry_record("g", "t[0]@0")
    assert len(await client.receive("g", 1)) == 1


async def run_beside_killers(killers, concurrency, backoff):
    """Restart a worker after each crash; return the times of its successes, and its letters."""
    handled = {}

    async def handle(record: Record) -> None:
        await bus.clock.sleep(0.1)
        if record.key == b"crashing":
            bus.clock.call_later(0, lambda: bus.kill(members.pop()) if members else None)
            await bus.clock.sleep(1)
        handled[record.offset] = bus.clock.time() - began

    async with TestBus() as bus:
        bus.create_topic("t", 1)
        retry, members = Retry(attempts=4, initial=backoff, maximum=backoff), []
        options = {"ordering": "none", "fair_by": "key", "concurrency": concurrency, "dead_letter": "dead"}
        for key in [b"crashing"] * killers + [b"healthy"] * 10:
            await bus.publish("t", b"", key)
        began = bus.clock.time()
        for _ in range(40):
            if not members:
                members.append(bus.include(subscriber("t", group="g", retry=retry, **options)(handle)))
            await bus.advance(2)
        return handled, len(bus.dead_letters("dead"))


@pytest.mark.parametrize(("killers", "concurrency"), [(1, 1), (2, 4), (6, 4)])
async def test_crashing_records_keep_their_attempts_and_a_healthy_tenant_is_served_no_later(
    killers, concurrency
):
    at_once, letters_at_once = await run_beside_killers(killers, concurrency, 0.001)
    handled, letters = await run_beside_killers(killers, concurrency, WAIT)
    assert (letters_at_once, letters) == (killers, 0)
    assert len(handled) == len(at_once) == 10
    assert max(handled.values()) <= max(at_once.values()) + 0.01
