"""A group with many retries is loaded in short steps, and a change reads only the retries that it names."""

from __future__ import annotations

import random
import weakref
from collections import Counter
from dataclasses import replace
from unittest.mock import Mock, patch

import msgspec
import pytest

from holdfast.cluster.delivery.fetching.catch_up import CatchUp
from holdfast.cluster.delivery.group.reports.in_flight import count_in_flight
from holdfast.cluster.delivery.group.send import sending
from holdfast.cluster.delivery.group.shared import leftovers
from holdfast.cluster.delivery.partition.retrying import Retrying
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.state.limits import StateLimits
from holdfast.storage import flows, retries
from holdfast.storage.damage import damaged_table
from holdfast.storage.port import Table
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Client, World, definition
from tests.support.work import LineCount

KEY, NONE = bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE
PARK, RETRY = bus_pb2.NACK_KIND_PARK, bus_pb2.NACK_KIND_RETRY
HOUR_MS = 3_600_000
#: Each step reads two rows, and is followed by a second's pause. So 24 rows outlast every deadline below.
SLOW = DeliverySettings(settle_delay=0.005, retries_per_step=2, step_pause=1.0)
LONG = 20


def failed(
    records=12, partitions=2, settings=SLOW, kind=PARK, delay_ms=None, limits=None, filled=None, **options
):
    """Return a member that has parked or nacked so many records in each partition."""
    world = World({"t": partitions, "dead": 1}, limits, settings)
    options = {"ordering": KEY, "ack_timeout_ms": 5_000} | options
    a = Client(world, "a", definition=definition(**options), credits=100_000)
    for number in range(partitions if filled is None else filled):
        world.publish("t", number, *[b"k%d" % n for n in range(records)])
    world.run()
    for place in list(a.handed):
        a.nack(place, kind, delay_ms=delay_ms)
    world.settle_down()
    assert sum(len(world.retries("t", n)) for n in range(partitions)) == records * (filled or partitions)
    return world, a


def begin_load(world, member, holding=(), seconds=0.0):
    world.lead()
    member.connect(holding)
    world.advance(seconds)
    assert world.group.is_loading


def end_load(world):
    """Advance the clock to the end of the load, and no further."""
    for _ in range(1_000):
        world.now = max(world.now, world.leader.tick())
        world.leader.tick()
        if not world.group.is_loading:
            return world.run()
    raise AssertionError("the load does not end")


def runs(op, partition, first, end):
    op.flows.add(topic_id=1, partition=partition, base=first, runs=[0, end - first])
    return op


def restore(world, partition, first, end, **more):
    world.change(restore=runs(log_pb2.RestoreOp(group=GROUP, **more), partition, first, end))


def skip(world, partition, first, end):
    op = log_pb2.TransactOp(keep_ms=1_000, unleased=True, transaction_id=b"%16d" % world.index)
    runs(op.consume.add(group=GROUP), partition, first, end)
    op.consume[0].flows[0].fence = world.read(lambda r: flows.read(r, GROUP, 1, partition)).fence
    world.change(transact=op)


def pause(world, *, paused=True):
    world.change(pause_group=log_pb2.PauseGroupOp(group=GROUP, paused=paused))


def check_copy(world):
    """Check that the leader has exactly the stored retries."""
    for number in range(world.counts["t"]):
        partition = world.group.state.partitions.named("t", number)
        flow, settled = partition.flow, world.settled("t", number)
        rows = {at: row for at, row in world.retries("t", number).items() if at not in settled}
        known = {at: flow.retrying.get(at) for at in flow.retrying}
        assert known.keys() == rows.keys()
        for at, row in rows.items():
            assert (known[at].attempts, known[at].state, known[at].due_us) == (
                row.attempts,
                row.state,
                row.due_us,
            )


@pytest.fixture
def decoded(monkeypatch):
    """List the retry rows that are decoded, as "head" or "whole"."""
    seen = []
    for name, kind in (("_decode_head", "head"), ("_decode", "whole")):
        stock = getattr(retries, name)
        monkeypatch.setattr(retries, name, lambda v, stock=stock, kind=kind: seen.append(kind) or stock(v))
    return seen


# -- the load ---------------------------------------------------------------------


def test_a_small_group_is_loaded_at_once():
    world, a = failed(settings=replace(SLOW, retries_per_step=24))
    world.lead()
    a.connect()
    assert a.session.welcomed
    check_copy(world)


@pytest.mark.quick
def test_a_step_reads_few_rows_and_none_of_their_texts(decoded):
    world, a = failed()
    decoded.clear()
    world.lead()
    a.connect()
    steps = 0
    while world.group.is_loading:
        assert len(decoded) <= SLOW.retries_per_step + 1
        assert "whole" not in decoded
        assert not a.session.welcomed
        steps += bool(decoded)
        decoded.clear()
        world.leader.tick()
        world.now += 1
    assert steps >= 10
    assert a.session.welcomed
    check_copy(world)


def test_another_group_is_served_and_loaded_meanwhile():
    world, a = failed()
    begin_load(world, a)
    hello = msgspec.structs.replace(a.session.hello, group="other")
    other = world.leader.join(hello, lambda: None)
    world.advance(0.1)
    assert other.welcomed
    assert world.group.is_loading


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_members_keep_their_claims_and_get_their_time_to_return_after_the_load(ordering):
    world, a = failed(ordering=ordering)
    b = Client(world, "b", credits=0)
    world.publish("t", 1, b"for a")
    world.run()
    world.leader.pause(a.session, paused=True)
    world.leader.credit(b.session, 1)
    world.publish("t", 1, b"for b")
    world.run()
    begin_load(world, a, [("t", 1, 12)])
    end_load(world)
    assert list(a.handed) == [("t", 1, 12)]
    world.advance(SLOW.rejoin - 0.1)
    b.connect([("t", 1, 13)])
    world.advance(1)
    assert (list(a.handed), list(b.handed)) == ([("t", 1, 12)], [("t", 1, 13)])
    assert not a.session.silent, "the wait for the Welcome was longer than ack_timeout"


def test_a_member_that_does_not_return_after_the_load_is_expelled():
    world, a = failed()
    Client(world, "b", credits=0)
    world.run()
    begin_load(world, a)
    end_load(world)
    world.advance(SLOW.rejoin + 0.1)
    assert world.members() == ["a"]


def test_a_wait_for_a_pause_stays_open_during_a_load():
    world, a = failed()
    a.disconnect(orderly=True)
    world.advance(2)
    begin_load(world, a)
    pause(world)
    assert not world.read(lambda r: count_in_flight(r, GROUP, world.leader)).HasField("records")
    world.advance(LONG)
    assert a.welcome.is_paused
    assert world.read(lambda r: count_in_flight(r, GROUP, world.leader)).HasField("records")


def test_a_deletion_ends_the_load_at_once():
    world, a = failed()
    a.disconnect(orderly=True)
    world.advance(2)
    a.start = {}
    begin_load(world, a, seconds=2)
    world.change(delete_group=log_pb2.DeleteGroupOp(group=GROUP))
    a.pump()
    assert a.error.reason == "UNKNOWN_GROUP"
    assert not world.leader.groups


def test_a_damaged_row_ends_the_waiting_streams_and_the_load_goes_on_after_its_repair(monkeypatch):
    def damaged(value):
        raise damaged_table(Table.RETRIES)

    world, a = failed()
    begin_load(world, a, seconds=2)
    with monkeypatch.context() as patch:
        patch.setattr(retries, "_decode_head", damaged)
        world.advance(LONG)
    assert a.error.retriable
    assert "is damaged on this broker" in a.error.message
    assert 0 < len(world.damage) < 5, "the leader must not read the row again and again"
    a.connect()
    end_load(world)
    check_copy(world)


@pytest.mark.parametrize("seed", range(40))
def test_a_load_misses_no_change(seed):
    draw = random.Random(seed)
    world, a = failed(limits=StateLimits(step_rows=draw.choice([3, 256])), ordering=draw.choice([KEY, NONE]))
    a.start["credits"] = 0
    begin_load(world, a)
    for _ in range(draw.randint(1, 8)):
        world.advance(draw.choice([0, 1, 2]))
        number, first = draw.randrange(2), draw.randrange(12)
        end = draw.randint(first + 1, 12)
        match draw.choice(["restore", "restore", "discard", "skip", "seek", "pause"]):
            case "restore" | "discard" as what:
                restore(world, number, first, end, settle=what == "discard")
            case "skip" if first not in world.settled("t", number):
                skip(world, number, first, first + 1)
            case "seek":
                world.seek("t", number, first)
            case "pause":
                pause(world)
    pause(world, paused=False)
    end_load(world)
    check_copy(world)
    world.leader.credit(a.session, 100)
    world.advance(1)
    for number in range(2):
        parked = {at for at, row in world.retries("t", number).items() if row.due_us == retries.NEVER_US}
        sent = {offset for _, partition, offset in a.handed if partition == number}
        assert sent == set(range(12)) - parked - world.settled("t", number)


def test_a_retry_that_is_due_later_wakes_its_group_after_a_load():
    world, a = failed(delay_ms=60_000)
    begin_load(world, a)
    end_load(world)
    for _ in range(60):
        a.beat()
        world.advance(1)
    assert len(a.handed) == 24


def loaded_with_oldest_retry(oldest, ordering=KEY):
    """Return a member with one credit, just after the load of retries whose oldest lie in this partition."""
    world, a = failed(records=3, partitions=4, kind=RETRY, delay_ms=1_000, ordering=ordering)
    world.advance(1.5)
    for place in list(a.handed):
        a.nack(place, RETRY, delay_ms=1_000 if place[1] == oldest else 2_000)
    world.settle_down()
    a.start["credits"] = 1
    begin_load(world, a)
    end_load(world)
    return world, a


@pytest.mark.parametrize("ordering", [KEY, NONE])
@pytest.mark.parametrize("oldest", range(4))
def test_the_oldest_retry_goes_first_after_a_load(oldest, ordering):
    world, a = loaded_with_oldest_retry(oldest, ordering)
    world.advance(0.1)
    assert [partition for _, partition, _ in a.handed] == [oldest]


def test_the_oldest_retry_goes_first_although_the_group_is_paused_during_a_rest():
    world, a = loaded_with_oldest_retry(3)
    assert world.group.is_catching_up
    pause(world)
    world.advance(0.1)
    pause(world, paused=False)
    world.advance(0.1)
    assert [partition for _, partition, _ in a.handed] == [3]


def test_the_oldest_retry_goes_first_although_a_fetch_has_moved_no_cursor():
    world, a = loaded_with_oldest_retry(3)
    assert world.group.is_catching_up
    # The scheduler returns at once, for example while the member runs a lone suspect.
    with patch.object(sending, "next_delivery", return_value=None):
        world.advance(0.1)
    world.advance(0.1)
    assert [partition for _, partition, _ in a.handed] == [3]


def test_retries_do_not_wait_long_for_the_cursors_of_a_busy_member():
    settings = replace(SLOW, step_pause=0.001)
    world, a = failed(records=3, partitions=32, settings=settings, kind=RETRY, delay_ms=1_000)
    a.start["credits"] = 1
    world.lead()
    world.publish("t", 0, *[b"new%d" % n for n in range(100)])
    world.now += 2
    a.connect()
    world.advance(2)
    assert list(a.handed) == [("t", 0, 3)]
    a.ack(("t", 0, 3))
    world.leader.credit(a.session, 1)
    world.advance(0.01)
    assert [offset < 3 for _, _, offset in a.handed] == [True]


# -- a running group ----------------------------------------------------------------


def lose_an_answer(world):
    world.publish("t", 0, b"new")
    world.run()
    world.clients["a"].nack(("t", 0, 12), PARK)
    world.advance(0.1, running=False)
    world.step("lost")


CHANGES = {
    "pause": pause,
    "definition": lambda world: world.define(ordering=KEY, max_unacked=99),
    "attempts": lambda world: world.define(
        ordering=KEY, dead_letter_topic="dead", retry=bus_pb2.RetryPolicy(max_attempts=5)
    ),
    "topic": lambda world: (world.define(ordering=KEY, patterns=["u"]), world.create("u")),
    "seek": lambda world: world.seek("t", 1, 0),
    "restore": lambda world: restore(world, 0, 3, 4),
    "skip": lambda world: skip(world, 0, 3, 4),
    "lost answer": lose_an_answer,
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_reads_only_the_retries_that_it_names(change, decoded):
    world, a = failed()
    session = a.session
    decoded.clear()
    CHANGES[change](world)
    world.settle_down()
    assert decoded.count("head") <= 1
    assert a.session is session
    assert session.ended is None
    check_copy(world)


def test_a_topic_that_returns_with_many_retries_is_loaded_in_steps():
    world, a = failed()
    world.create("u")
    world.define(topics=["u"], ordering=KEY)
    world.define(topics=["t", "u"], ordering=KEY)
    world.run()
    assert "has many retries to load; join it again" in str(a.error)
    a.start = {}
    a.connect()
    assert world.group.is_loading
    end_load(world)
    check_copy(world)


def longest_step(world, member, seconds):
    """Return the most lines that one tick, answer or fetch runs."""
    most, until = 0, world.now + seconds
    while world.now < until:
        for step in (world.leader.tick, lambda: world.queue and world.step(), member.pump):
            with LineCount() as lines:
                step()
            most = max(most, lines.lines)
        world.now += 0.01
    return most


def rejoin(world, member):
    world.lead()
    member.connect()


def lower_the_limit(world, member):
    world.define(ordering=KEY, dead_letter_topic="dead", retry=bus_pb2.RetryPolicy(max_attempts=1))


def end_the_night(world, member):
    member.start["credits"] = 0
    world.now += HOUR_MS / 1_000
    rejoin(world, member)


@pytest.mark.parametrize(
    ("event", "kind", "ordering"),
    [(rejoin, RETRY, KEY), (rejoin, RETRY, NONE), (lower_the_limit, RETRY, KEY), (end_the_night, PARK, KEY)],
)
def test_no_step_grows_with_the_retries(event, kind, ordering):
    """Both groups have the same partitions, because a step may visit each partition."""
    settings = DeliverySettings(settle_delay=0.005, retries_per_step=20)
    limits, steps = StateLimits(max_settle_retries=20), []
    for filled in (2, 12):
        world, a = failed(60, 12, settings, kind, HOUR_MS, limits, filled, ordering=ordering)
        with LineCount() as lines:
            event(world, a)
        steps.append(max(lines.lines, longest_step(world, a, 1.5)))
        check_copy(world)
        waiting = [row for number in range(filled) for row in world.retries("t", number).values()]
        assert len(waiting) == (0 if event is lower_the_limit else 60 * filled)
        assert all(row.state == retries.State.WAITING for row in waiting)
    assert steps[1] < 1.5 * steps[0]


def time_the_cursors(world, seconds_per_record):
    """Make the next leader's stopwatch show so many seconds for each record that a cursor has passed."""
    world.stopwatch = lambda: seconds_per_record * sum(it.flow.cursor for it in world.group.state.partitions)


@pytest.mark.parametrize(
    ("seconds_per_record", "step_and_rest"),
    [(2e-6, 80e-6), (100e-6, 4e-3), (1.0, 30.25)],
    ids=["fast machine", "slow machine", "stopped process"],
)
def test_the_cursors_rest_for_a_third_of_their_measured_step(seconds_per_record, step_and_rest):
    world, a = failed(30, 2, DeliverySettings(settle_delay=0.005, retries_per_step=20))
    time_the_cursors(world, seconds_per_record)
    rejoin(world, a)
    end_load(world)
    began, partitions = world.now, world.group.state.partitions
    for share, cursors in ((0.99, [0, 30]), (1.01, [30, 30])):
        world.now = began + share * step_and_rest
        world.leader.hear(a.session)
        world.leader.tick()
        world.run()
        assert sorted(it.flow.cursor for it in partitions) == cursors


def test_the_time_of_earlier_fetches_does_not_lengthen_a_rest():
    flow = Mock(cursor=0, **{"retrying.within": range})
    pace = CatchUp(1_000, lambda: flow.cursor * 0.003)
    for second in range(1_001):
        with pace.passing(flow, second):
            flow.cursor += 1
    assert pace.rests_until == pytest.approx(1_000.004, abs=1e-6)


def test_a_step_searches_few_partitions_for_exhausted_records(monkeypatch):
    """One record of each partition is exhausted, so the size of an operation does not end the search."""
    world, a = failed(partitions=6, settings=replace(SLOW, retries_per_step=20))
    for number in range(6):
        restore(world, number, 0, 1)
        world.run()
        a.nack(("t", number, 0), RETRY, delay_ms=HOUR_MS)
    world.settle_down()
    stock, searched_at = Retrying.all_exhausted, []
    monkeypatch.setattr(Retrying, "all_exhausted", lambda it: searched_at.append(world.now) or stock(it))
    lower_the_limit(world, a)
    world.advance(1)
    assert len(searched_at) == 6
    assert [len(world.retries("t", number)) for number in range(6)] == [11] * 6
    assert max(Counter(searched_at).values()) == 2


def test_a_retry_is_sent_while_dead_letters_wait_for_the_log():
    limits, settings = StateLimits(max_settle_retries=4), replace(SLOW, retries_per_step=99)
    world, a = failed(settings=settings, kind=RETRY, delay_ms=1_000, limits=limits)
    world.advance(1.5)
    spared = ("t", 1, 0)
    for place in [each for each in a.handed if each != spared]:
        a.nack(place, RETRY, delay_ms=HOUR_MS)
    a.start["credits"] = 0
    world.settle_down()
    rejoin(world, a)
    world.run()
    world.define(ordering=KEY, dead_letter_topic="dead", retry=bus_pb2.RetryPolicy(max_attempts=2))
    world.leader.credit(a.session, 100)
    world.advance(0.1, running=False)
    a.pump()
    assert list(a.handed) == [spared]


def test_the_memory_of_dropped_flows_is_freed_in_steps(monkeypatch):
    monkeypatch.setattr(leftovers, "_RETRIES_PER_STEP", 12)
    world, a = failed(partitions=3)
    dropped = [weakref.ref(partition.flow) for partition in world.group.state.partitions]
    a.disconnect(orderly=True)
    while world.leader.groups:
        world.now += 0.1
        world.leader.tick()
        world.run()
    for left in (2, 1, 0):
        world.advance(0.999)
        assert sum(flow() is not None for flow in dropped) == left
