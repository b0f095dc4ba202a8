"""Named replays into live handlers, with the brokers' own rules in virtual time."""

import math
from datetime import timedelta

import pytest

import holdfast
from holdfast import GroupDefinition, Record, RejectRecord, Retry, Transaction
from holdfast.errors import (
    FailedPreconditionError,
    GroupConflictError,
    InvalidArgumentError,
    OffsetOutOfRangeError,
    UnknownGroupError,
    UnknownReplayError,
)
from holdfast.testing import TestBus

KINDS = [
    {"ordering": "partition"},
    {"ordering": "key", "concurrency": 4},
    {"ordering": "none", "concurrency": 4},
    {"ordering": "key", "fair_by": "key"},
    {"ordering": "partition", "semantics": "at_most_once"},
    {"ordering": "none", "semantics": "at_most_once"},
    {"ordering": "partition", "semantics": "exactly_once"},
    {"ordering": "key", "semantics": "exactly_once"},
]


def billing(seen, *, on_replay="run", topics="orders", **options):
    @holdfast.subscriber(topics, group="billing", on_replay=on_replay, **options)
    async def bill(number: int, record: Record) -> None:
        seen.append((record.replay, number))

    return bill


def of(seen, replay):
    return [number for name, number in seen if name == replay]


async def publish(bus, numbers, topic="orders"):
    for number in numbers:
        await bus.publish(topic, str(number), key=f"k{number % 5}")
    await bus.settle()


@pytest.mark.parametrize("options", KINDS, ids=lambda options: "-".join(map(str, options.values())))
async def test_a_replay_delivers_its_window_once_and_in_order_beside_live_records(options):
    seen = []
    async with TestBus() as bus:
        bus.include(billing(seen, **options))
        bus.include(billing(seen, **options))
        await publish(bus, range(30))
        started = await bus.start_replay("fix", "billing", start="earliest")
        assert (started.state, started.total, started.done) == ("running", 30, 0)
        await publish(bus, range(30, 40))
        await bus.advance(1)
        assert sorted(of(seen, None)) == list(range(40))
        assert sorted(of(seen, "fix")) == list(range(30))
        if options["ordering"] != "none":
            assert [n for n in of(seen, "fix") if n % 5 == 2] == list(range(2, 30, 5))
        info = await bus.replay_info("fix")
        assert (info.state, info.done, info.missed, info.members, info.reason) == ("done", 30, 0, 0, "")


@pytest.mark.parametrize("time_basis", ["record", "append"])
async def test_the_mark_is_right_at_both_ends_of_the_window(time_basis):
    """In AxonFramework#970 the last event of a replay reached a handler that forbade replays."""
    live, replayed = [], []

    async def rebuild(number: int, record: Record) -> None:
        replayed.append((record.replay, number))

    async with TestBus() as bus:
        bus.create_topic("orders", 1)
        bus.include(billing(live, on_replay=rebuild))
        times = []
        for number in range(10):
            times.append(bus.clock.now())
            await publish(bus, [number])
            await bus.advance(1)
        await bus.start_replay("middle", "billing", start=times[3], end=times[7], time_basis=time_basis)
        await bus.settle()
        await bus.publish("orders", "10")  # It is not handled when the next replay starts.
        await bus.start_replay("tail", "billing", start=times[8], time_basis=time_basis)
        await publish(bus, [11])
    assert replayed == [("middle", n) for n in (3, 4, 5, 6)] + [("tail", 8), ("tail", 9)]
    assert live == [(None, number) for number in range(12)]


async def test_event_times_out_of_order_are_judged_record_by_record():
    seen = []
    async with TestBus() as bus:
        bus.create_topic("orders", 1)
        bus.include(billing(seen))
        day = bus.clock.now() - timedelta(days=1)
        for hour in (1, 3, 9, 2, 4, 9, 9):
            await bus.publish("orders", str(hour), timestamp=day + timedelta(hours=hour))
        await bus.settle()
        hours = {"start": day + timedelta(hours=3), "end": day + timedelta(hours=5)}
        assert (await bus.start_replay("fix", "billing", **hours)).total == 4
        await bus.settle()
    assert of(seen, "fix") == [3, 4]


async def test_a_replay_that_no_worker_accepts_waits_and_says_why():
    unwilling, willing = [], []
    async with TestBus() as bus:
        old = bus.include(billing(unwilling, on_replay=None))
        await publish(bus, range(6))
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.advance(60)
        info = await bus.replay_info("fix")
        assert (info.state, info.members, info.done, info.expected_end) == ("running", 0, 0, None)
        assert "on_replay=" in info.reason
        bus.include(billing(willing))
        await bus.advance(1)
        assert sorted(of(willing, "fix")) == list(range(6))
        assert of(unwilling, "fix") == []
        assert old in bus.members


@pytest.mark.parametrize("ordering", ["partition", "key"])
async def test_a_handler_gets_only_its_own_topics_of_a_replay(ordering):
    orders, refunds = [], []
    async with TestBus() as bus:
        bus.include(billing(refunds, topics=["orders", "refunds"], ordering=ordering, on_replay=None))
        await publish(bus, range(6))
        await publish(bus, range(100, 106), "refunds")
        bus.include(billing(orders, ordering=ordering))
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.advance(10)
        info = await bus.replay_info("fix")
        assert sorted(of(orders, "fix")) == list(range(6))
        assert (info.state, info.done) == ("running", 6)
        assert info.reason == "no handler with on_replay= reads refunds"


async def test_the_rate_holds_for_all_members_together_and_predicts_the_end():
    seen = []
    async with TestBus() as bus:
        for _ in range(2):
            bus.include(billing(seen))
        await publish(bus, range(100))
        began = bus.clock.now()
        await bus.start_replay("fix", "billing", start="earliest", rate=10)
        await bus.advance(4)
        assert 39 <= len(of(seen, "fix")) <= 42
        info = await bus.replay_info("fix")
        assert (info.members, info.done) == (2, len(of(seen, "fix")))
        assert abs((info.expected_end - began).total_seconds() - 10) < 0.5
        await bus.resume_replay("fix", rate=math.inf)
        await bus.settle()
        assert sorted(of(seen, "fix")) == list(range(100))


async def test_pause_resume_and_cancel():
    seen = []
    async with TestBus() as bus:
        bus.include(billing(seen))
        await publish(bus, range(50))
        await bus.start_replay("fix", "billing", start="earliest", rate=10)
        await bus.advance(1)
        paused = await bus.pause_replay("fix")
        await bus.advance(60)
        assert (paused.state, len(of(seen, "fix"))) == ("paused", paused.done)
        await bus.resume_replay("fix")
        await bus.advance(1)
        await bus.cancel_replay("fix")
        before = of(seen, "fix")
        assert paused.done < len(before) == len(set(before)) < 25
        await publish(bus, [50])
        await bus.advance(60)
        assert (of(seen, "fix"), of(seen, None)[-1], await bus.replays()) == (before, 50, [])
        for call in (bus.replay_info, bus.pause_replay, bus.resume_replay, bus.cancel_replay):
            with pytest.raises(UnknownReplayError):
                await call("fix")
        # The name is free again, and nothing of the cancelled replay counts.
        seen.clear()
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.settle()
        assert sorted(of(seen, "fix")) == list(range(51))


async def test_cancelling_lets_a_running_call_finish():
    ended = []
    async with TestBus() as bus:

        @bus.subscriber("orders", group="billing", on_replay="run")
        async def bill(record: Record) -> None:
            await bus.clock.sleep(100 if record.replay else 0)
            ended.append(record.replay)

        await publish(bus, range(3))
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.advance(1)
        await bus.cancel_replay("fix")
        await bus.advance(500)
    assert ended == [None, None, None, "fix"]


@pytest.mark.parametrize(("seconds", "finishes"), [(20, True), (40, False)])
async def test_a_stopping_worker_gives_a_replayed_call_the_grace_period(seconds, finishes):
    ended = []
    async with TestBus() as bus:

        @bus.subscriber("orders", group="billing", on_replay="run")
        async def bill(record: Record) -> None:
            await bus.clock.sleep(seconds if record.replay else 0)
            ended.append(record.replay)

        await publish(bus, [0])
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.advance(1)
        bus.stop(bus.members[0], grace=30)
        await bus.advance(60)
        assert (ended.count("fix"), (await bus.replay_info("fix")).handled) == (finishes, finishes)


@pytest.mark.parametrize("concurrency", [1, 3])
async def test_live_records_go_first_and_both_share_the_concurrency(concurrency):
    begun, running, peak = [], set(), []
    async with TestBus() as bus:

        @bus.subscriber("orders", group="billing", ordering="none", concurrency=concurrency, on_replay="run")
        async def bill(record: Record) -> None:
            begun.append(record.replay)
            running.add(record)
            peak.append(len(running))
            await bus.clock.sleep(1)
            running.remove(record)

        await publish(bus, range(30))
        await bus.advance(40)
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.advance(2.5)
        begun.clear()
        await publish(bus, range(2 * concurrency))
        await bus.advance(60)
        assert begun[: 2 * concurrency + 1] == [None] * 2 * concurrency + ["fix"]
        assert max(peak) == concurrency
        assert (await bus.replay_info("fix")).state == "done"


async def test_a_replay_says_when_live_records_leave_it_no_slot():
    async with TestBus() as bus:

        @bus.subscriber("orders", group="billing", on_replay="run")
        async def bill(number: int) -> None:
            await bus.clock.sleep(number)

        await publish(bus, [0, 0])
        await publish(bus, [20, 20, 20])
        await bus.start_replay("fix", "billing", start="earliest", rate=100)
        await bus.advance(45)
        info = await bus.replay_info("fix")
        assert (info.members, info.done, info.expected_end) == (1, 0, None)
        assert "live records go first" in info.reason
        await bus.advance(30)
        assert (await bus.replay_info("fix")).state == "done"


async def test_with_max_lease_a_replayed_record_in_the_worker_does_not_wait_behind_live_records(client, test):
    replayed = []

    @holdfast.subscriber("orders", group="billing", ordering="partition", concurrency=2, on_replay="run")
    async def bill(number: int, record: Record) -> None:
        if record.replay:
            replayed.append(number)
        await test.clock.sleep(1)

    await client.create_topic("orders", partitions=4)
    await client.put_group("billing", GroupDefinition(topics="orders", ordering="partition", max_lease=10))
    test.include(bill)
    await publish(test, [0, 5])  # These records have one key, so the second waits in the worker.
    await test.advance(3)
    await client.start_replay("fix", "billing", start="earliest")
    await test.advance(0.5)
    assert replayed == [0]
    await publish(test, range(10, 30))
    await test.advance(2)
    assert replayed == [0, 5]


async def test_a_live_batch_that_waits_to_be_filled_does_not_hold_up_the_replay():
    batches = []
    async with TestBus() as bus:

        @bus.subscriber("orders", group="billing", ordering="none", batch=5, max_wait=60, on_replay="run")
        async def bill(records: list[Record]) -> None:
            batches.append([record.replay for record in records])

        await publish(bus, range(11))
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.advance(1)
    assert batches == [[None] * 5] * 2 + [["fix"] * 5] * 2


async def test_a_plain_function_sees_the_mark_in_its_thread():
    seen = []
    async with TestBus() as bus:
        bus.subscriber("orders", group="billing", on_replay="run")(lambda record: seen.append(record.replay))
        await publish(bus, [1])
        await bus.start_replay("fix", "billing", start="earliest")
        await bus.settle()
    assert seen == [None, "fix"]


async def test_a_replay_survives_a_change_of_leader_and_a_killed_worker_exactly_once():
    @holdfast.subscriber("orders", group="billing", semantics="exactly_once", on_replay="run")
    async def bill(record: Record, tx: Transaction) -> None:
        tx.publish("rebuilt" if record.replay else "invoices", record.value)

    async with TestBus() as bus:
        first = bus.include(bill)
        await publish(bus, range(40))
        await bus.start_replay("fix", "billing", start="earliest", rate=10)
        await bus.advance(1)
        bus.restart_broker()
        await bus.advance(1)
        bus.kill(first)
        await bus.advance(10)
        assert 0 < (await bus.replay_info("fix")).done < 40
        bus.include(bill)
        await bus.advance(10)
        for topic in ("rebuilt", "invoices"):
            assert sorted(int(record.value) for record in bus.records(topic)) == list(range(40))


async def test_where_topics_and_the_groups_own_filter_all_hold():
    seen = []
    async with TestBus() as bus:
        bus.include(billing(seen, topics=["orders", "refunds"], where="json >= 5"))
        await publish(bus, range(20))
        await publish(bus, range(100, 120), "refunds")
        await bus.start_replay("fix", "billing", start="earliest", topics="ord*", where="key == 'k1'")
        await bus.settle()
        info = await bus.replay_info("fix")
    assert (of(seen, "fix"), info.state, info.total, info.done) == ([6, 11, 16], "done", 20, 20)


async def test_dead_letters_name_the_live_group_and_the_replay_and_copies_are_passed_over():
    client, seen, failing = holdfast.connect("unused:1"), [], {(None, 1), ("fix", 2)}

    @client.subscriber(
        "orders", group="billing", retry=Retry(attempts=2), dead_letter="dead", on_replay="run"
    )
    async def bill(number: int, record: Record) -> None:
        if (record.replay, number) in failing and not record.redriven:
            raise RejectRecord("no")
        seen.append((record.replay, number))

    async with TestBus(client) as bus:
        await publish(bus, range(4))
        await client.redrive_dead_letters("dead")
        await bus.settle()
        await client.start_replay("fix", "billing", start="earliest")
        await bus.settle()
        assert sorted(of(seen, "fix")) == [0, 1, 3]
        (letter,) = bus.dead_letters("dead")
        assert (letter.group, letter.replay) == ("billing", "fix")
        assert (await client.replay_info("fix")).state == "done"
        refused = await client.redrive_dead_letters("dead")
        assert (refused.redriven, refused.refused) == (0, 1)
        assert "as a live record" in str(refused.last_error)
        await client.redrive_dead_letters("dead", force=True)
        await bus.settle()
        assert seen[-1] == (None, 2)


async def test_parked_records_of_a_replay_are_listed_and_restored():
    client, broken = holdfast.connect("unused:1"), [True]

    @client.subscriber("orders", group="billing", on_replay="run")
    async def bill(number: int, record: Record) -> None:
        if record.replay and number == 2 and broken:
            raise RejectRecord("no")

    async with TestBus(client) as bus:
        await publish(bus, range(4))
        await client.start_replay("fix", "billing", start="earliest")
        await bus.settle()
        info = await client.replay_info("fix")
        assert (info.state, info.retrying) == ("running", 1)
        assert "group retries billing --replay fix" in info.reason
        assert [each.parked for each in await client.retries("billing", replay="fix")] == [True]
        assert await client.retries("billing") == []
        broken.clear()
        assert await client.restore("billing", replay="fix") == 1
        await bus.settle()
        assert (await client.replay_info("fix")).state == "done"


async def test_records_that_retention_removes_are_missed_and_a_start_among_them_is_refused():
    seen = []
    async with TestBus() as bus:
        bus.create_topic("orders", 1, retention_ms=3_600_000)
        bus.include(billing(seen))
        began = bus.clock.now()
        await publish(bus, range(10))
        await bus.advance(3_000)
        await publish(bus, range(10, 15))
        await bus.start_replay("fix", "billing", start=began, rate=1)
        await bus.advance(2.5)
        await bus.pause_replay("fix")
        await bus.advance(1_000)
        waiting = await bus.replay_info("fix")
        await bus.resume_replay("fix")
        await bus.advance(10)
        info = await bus.replay_info("fix")
        assert of(seen, "fix") == [0, 1, 2, 10, 11, 12, 13, 14]
        assert (waiting.missed, info.missed, info.done, info.state) == (7, 7, 8, "done")
        with pytest.raises(OffsetOutOfRangeError, match="retention has removed"):
            await bus.start_replay("again", "billing", start=began)
        assert (await bus.start_replay("again", "billing", start=began + timedelta(seconds=2_000))).total == 5


async def test_a_replay_of_a_compacted_topic_gives_the_retained_records_and_ends_inside_a_hole():
    client, seen = holdfast.connect("unused:1"), []
    client.include(billing(seen))
    async with TestBus(client) as bus:
        await client.update_topic("orders", compact_after_ms=1_000)
        await bus.publish("orders", "99", key="kept")
        await publish(bus, range(0, 50, 5))
        await bus.advance(10)
        await client.compact_topic("orders")
        await client.start_replay("fix", "billing", start="earliest", end=3)
        await bus.advance(1)
        info = await client.replay_info("fix")
    assert (of(seen, "fix"), info.state, info.total, info.done) == ([99], "done", 3, 3)


async def test_a_group_has_one_replay_at_a_time_and_a_repeat_changes_nothing():
    client = holdfast.connect("unused:1")
    client.include(billing([], on_replay=None))
    async with TestBus(client) as bus:
        await publish(bus, range(3))
        first = await client.start_replay("fix", "billing", start="earliest", rate=5)
        await publish(bus, range(3))
        assert await client.start_replay("fix", "billing", start="earliest", rate=5) == first
        with pytest.raises(GroupConflictError, match="other arguments"):
            await client.start_replay("fix", "billing", start="earliest")
        with pytest.raises(GroupConflictError, match="one replay at a time"):
            await client.start_replay("other", "billing", start="earliest")
        assert [group.name for group in await client.groups()] == ["billing"]
        assert [each.name for each in await client.replays("billing")] == ["fix"]
        assert await client.replays("other") == []
        bus.stop(bus.members[0])
        await bus.settle()
        assert "has no workers" in (await client.replay_info("fix")).reason
        with pytest.raises(FailedPreconditionError, match="cancel it first"):
            await client.delete_group("billing")


async def test_a_replay_follows_a_new_definition_of_its_group():
    client = holdfast.connect("unused:1")

    @client.subscriber("orders", group="billing", on_replay="run")
    async def bill(record: Record) -> None:
        if record.replay:
            raise ValueError("always")

    async with TestBus(client) as bus:
        await publish(bus, [1])
        await client.start_replay("fix", "billing", start="earliest")
        await bus.advance(10)
        await client.create_topic("dead")
        definition = holdfast.GroupDefinition(topics=["orders"], retry=Retry(attempts=2), dead_letter="dead")
        await client.put_group("billing", definition)
        await bus.advance(100)
        assert ((await client.replay_info("fix")).state, len(bus.dead_letters("dead"))) == ("done", 1)


@pytest.mark.parametrize(
    ("arguments", "field"),
    [
        ({"name": "a/b"}, "name"),
        ({"name": "x" * 101}, "name"),
        ({"start": "noon"}, "start"),
        ({"start": 0}, "start"),
        ({"start": {7: 0}, "topics": "orders"}, "start"),
        ({"start": {0: 1}, "end": {0: 0}, "topics": "orders"}, "end"),
        ({"topics": "other"}, "topics"),
        ({"topics": []}, "topics"),
        ({"where": "key =="}, "where"),
        ({"rate": 0}, "rate"),
        ({"rate": math.nan}, "rate"),
        ({"rate": 1e-9}, "rate"),
        ({"time_basis": "wall"}, "time_basis"),
    ],
)
async def test_bad_arguments_name_their_field(arguments, field):
    async with TestBus() as bus:
        bus.create_topic("orders", 1)
        bus.include(billing([], topics=["orders", "refunds"]))
        await publish(bus, range(2))
        with pytest.raises(InvalidArgumentError) as raised:
            await bus.start_replay(**{"name": "fix", "group": "billing", "start": "earliest", **arguments})
        assert (raised.value.metadata["field"], await bus.replays()) == (field, [])


async def test_an_end_before_the_start_an_unknown_group_and_an_empty_window():
    async with TestBus() as bus:
        bus.include(billing([]))
        await publish(bus, range(2))
        now = bus.clock.now()
        with pytest.raises(InvalidArgumentError, match="before the start"):
            await bus.start_replay("fix", "billing", start=now, end=now - timedelta(seconds=1))
        with pytest.raises(UnknownGroupError):
            await bus.start_replay("fix", "nobody", start="earliest")
        empty = await bus.start_replay("fix", "billing", start="latest")
        assert (empty.state, empty.total) == ("done", 0)
        assert "no record" in empty.reason


@pytest.mark.parametrize("options", [{"on_replay": "skip"}, {"on_replay": "run", "on_assigned": print}])
def test_on_replay_is_checked_when_the_handler_is_defined(options):
    with pytest.raises(InvalidArgumentError, match="on_replay"):
        holdfast.subscriber("orders", group="billing", **options)


async def test_a_replay_begins_without_a_burst():
    seen = []
    async with TestBus() as bus:
        bus.include(billing(seen))
        await publish(bus, range(30))
        await bus.start_replay("fix", "billing", start="earliest", rate=200)
        await bus.advance(0.02)
        assert 1 <= len(of(seen, "fix")) <= 6
