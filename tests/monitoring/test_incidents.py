"""During an incident, diagnoses, findings and warnings name the cause."""

from dataclasses import replace
from unittest.mock import AsyncMock, patch

import pytest

import holdfast
from holdfast import Breaker, GroupDefinition, Retry
from holdfast.cluster.delivery.log import batch_cache
from holdfast.errors import InvalidArgumentError
from holdfast.operations.checkup import check_up
from holdfast.operations.disks import of_slow_leader
from holdfast.storage import topics as topic_rows
from holdfast.storage.port import Table
from holdfast.testing import TestBus


@pytest.fixture
async def world():
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test, bus:
        await bus.create_topic("orders", partitions=2)
        yield test, bus


@pytest.mark.parametrize(
    ("bad", "breaker", "seconds", "cause"),
    [
        (12, None, 40, "every call fails (newest error: ConnectionError), and 12 records wait"),
        (
            12,
            Breaker(failures=3, rest=60),
            1,
            "ConnectionError), an open breaker stops 1 of 1 worker",
        ),
        (1, None, 40, "has been stuck in ledger"),
    ],
)
async def test_the_first_finding_is_the_cause_and_ends_with_it(world, bad, breaker, seconds, cause):
    test, bus = world
    down = False

    @test.subscriber("orders", group="ledger", ordering="key", retry=Retry(maximum=20), breaker=breaker)
    async def book(order: int) -> None:
        if down:
            raise ConnectionError(f"no database for {order}")

    await bus.publish_many("orders", list(range(50)))
    await test.settle()
    down = True
    await bus.publish_many("orders", list(range(bad)), list(range(bad)))
    await test.advance(seconds)
    assert cause in (await check_up(bus, limit=3)).findings[0].title
    assert not (await bus.diagnose_group("ledger")).more_workers_help
    down = False
    await test.advance(70)
    assert (await check_up(bus, limit=3)).findings == []


async def test_a_few_failures_among_successes_are_no_outage(world):
    test, bus = world

    @test.subscriber("orders", group="ledger", ordering="none")
    async def book(order: int) -> None:
        if order % 10 == 9:
            raise KeyError(order)

    await bus.publish_many("orders", list(range(50)))
    await test.advance(2)
    assert (await bus.diagnose_group("ledger")).bottleneck == "record"


@pytest.mark.parametrize(
    ("leader", "other", "role", "found"),
    [
        (0.25, 0.002, "follower", 1),
        (0.25, 0.2, "follower", 0),
        (0.02, 0.001, "follower", 0),
        (0.9, 0.06, "follower", 0),
        (0.25, 0, "follower", 0),
        (0.25, 0.002, "standby", 0),
    ],
)
async def test_a_slow_leader_is_named_if_a_faster_broker_can_lead(world, leader, other, role, found):
    health = await world[1].cluster_health()
    first = replace(health.brokers[0], info=replace(health.info, flush_seconds=leader))
    second = replace(
        first, node_id="b", role=role, info=replace(health.info, node_id="b", flush_seconds=other)
    )
    findings = of_slow_leader(replace(health, info=first.info, brokers=(first, second)))
    assert [it.command for it in findings] == ["holdfast cluster lead b"] * found


@pytest.mark.parametrize("ordering", ["key", "partition", "none"])
async def test_a_redrive_into_an_ordered_group_warns(world, ordering):
    _, bus = world
    await bus.create_topic("dead")
    await bus.create_group(
        "ledger", GroupDefinition(topics=["orders"], ordering=ordering, dead_letter="dead")
    )
    await bus.publish("orders", b"1", key="a")
    async with bus.join("ledger") as member:
        await (await anext(aiter(member))).reject("no")
    for dry_run in (True, False):
        result = await bus.redrive_dead_letters("dead", dry_run=dry_run)
        assert (result.matched, "newer records" in result.warning) == (1, ordering != "none")


@pytest.mark.parametrize("topics", ["orders", ["orders"]])
async def test_a_replay_warns_if_its_topic_was_deleted_after_its_cut(world, topics, caplog):
    _, bus = world
    before = await bus.cut()
    await bus.publish_many("orders", [1, 2, 3])
    await bus.delete_topic("orders")
    after = await bus.cut()
    await bus.create_topic("orders", partitions=2)
    for cut in (after, before):
        assert [record async for record in bus.replay(topics, start=cut, end=after)] == []
        assert ("up to 3 records" in caplog.text) == (cut is before)


@pytest.mark.parametrize("action", ["retry", "dead-letter", "discard"])
async def test_many_records_are_resolved_in_few_entries_around_a_settled_one(world, action):
    test, bus = world

    @test.subscriber("orders", group="ledger", ordering="key", retry=Retry(attempts=9), dead_letter="dead")
    async def book(order: bytes, record: holdfast.Record) -> None:
        if record.attempt == 1:
            raise KeyError

    # The dead letters of one partition exceed what one entry may hold.
    await bus.publish_many("orders", [bytes([n]) * 80_000 for n in range(60)], list(range(60)))
    await test.settle()
    waiting = await bus.retries("ledger")
    spared = waiting[::6]
    await bus.discard_record("ledger", waiting[3])
    before = await bus.cut()
    assert len(await bus.resolve_records("ledger", [it for it in waiting if it not in spared], action)) == 49
    assert (await bus.cut()).index - before.index < 25
    await test.settle()
    assert await bus.retries("ledger") == spared
    assert test.attempts("ledger").count(2) == 49 * (action == "retry")
    assert len({it.value for it in test.dead_letters("dead")}) == 49 * (action == "dead-letter")


async def test_old_bad_records_do_not_hide_the_error_of_an_outage(world):
    test, bus = world

    @test.subscriber("orders", group="ledger", ordering="none")
    async def book(order: int) -> None:
        raise ConnectionError if order else KeyError

    for orders in ([0] * 20, [1] * 6):
        await bus.publish_many("orders", orders)
        await test.advance(2)
    assert (await bus.diagnose_group("ledger")).error == "ConnectionError"


async def test_deleted_names_are_bounded_and_a_forgotten_one_still_warns(world, monkeypatch, caplog):
    _, bus = world
    kept, remove = [], topic_rows.remove

    def count_and_remove(writer, topic_id):
        kept.append(len(list(writer.scan_keys(Table.TOPICS, b"d", b"e"))))
        return remove(writer, topic_id)

    monkeypatch.setattr(topic_rows, "remove", count_and_remove)
    monkeypatch.setattr(topic_rows, "_MAX_UNUSED_NAMES", 2)
    before = await bus.cut()
    for number, records in enumerate([3, 1, 1, 1, 0, 0, 0]):
        await bus.create_topic(f"job{number}")
        for _ in range(records):
            await bus.publish(f"job{number}", b"1")
        await bus.delete_topic(f"job{number}")
    assert max(kept) == 3, "two unused names, and the topic that is about to be deleted"
    after = await bus.cut()
    await bus.create_topic("job0")
    for topic, cut, warns in [("orders", before, False), ("job0", after, False), ("job0", before, True)]:
        assert [record async for record in bus.replay(topic, start=cut)] == []
        assert ("up to 3 records" in caplog.text) == warns


async def test_mixed_errors_are_not_reported_as_one(world):
    test, bus = world

    @test.subscriber("orders", group="ledger", ordering="none")
    async def book(order: int) -> None:
        raise ValueError if order % 2 else KeyError

    await bus.publish_many("orders", list(range(6)))
    await test.advance(2)
    assert "fails (newest error: KeyError or ValueError)." in (await bus.diagnose_group("ledger")).in_words()


async def test_dead_letters_of_one_batch_decode_it_once(world):
    test, bus = world

    @test.subscriber("orders", group="ledger", ordering="none", retry=Retry(attempts=9), dead_letter="dead")
    async def book(order: int) -> None:
        raise KeyError

    await bus.publish_many("orders", list(range(40)))
    await test.settle()
    waiting = await bus.retries("ledger")
    with pytest.raises(InvalidArgumentError, match="'discard', not 'delete'"):
        await bus.resolve_records("ledger", waiting, "delete")
    with patch.object(batch_cache, "decode_batch", wraps=batch_cache.decode_batch) as decode:
        assert len(await bus.resolve_records("ledger", waiting, "dead-letter")) == 40
    assert 0 < decode.call_count < 10


async def test_an_open_breaker_and_its_error_are_still_named_after_an_operators_action(world):
    test, bus = world

    @test.subscriber("orders", group="ledger", ordering="none", breaker=Breaker(failures=3, rest=60))
    async def book(order: int) -> None:
        raise ConnectionError

    await bus.publish_many("orders", list(range(12)))
    await test.advance(1)
    await bus.discard_record("ledger", (await bus.retries("ledger"))[0])
    await test.advance(1)
    words = (await bus.diagnose_group("ledger")).in_words()
    assert "ConnectionError). An open breaker stops 1 of 1 worker. 11 records wait." in words


@pytest.mark.parametrize("breaker", [False, True])
async def test_the_brokers_tell_an_open_breaker_from_another_pause(world, breaker):
    test, bus = world
    await bus.create_group("ledger", GroupDefinition(topics=["orders"]))
    async with bus.join("ledger") as member:
        member.pause(breaker=breaker)
        await test.advance(1)
        found = await bus.diagnose_group("ledger")
        assert (found.paused_members, found.open_breakers) == (1, breaker)
        member.resume()
        await test.advance(1)
        assert (await bus.diagnose_group("ledger")).open_breakers == 0


async def test_the_doctor_does_not_advise_starting_a_worker_that_keeps_crashing(world, monkeypatch):
    test, bus = world
    await bus.create_group(
        "ledger", holdfast.GroupDefinition(topics="orders", ordering="none", ack_timeout=5)
    )
    await bus.publish_many("orders", range(8))
    for _ in range(2):
        await bus.receive("ledger", 100)
        await test.advance(100)

    async def advice():
        return " ".join(each.advice for each in (await check_up(bus, limit=3)).findings)

    assert "Start a worker" in await advice()
    crashed = replace(await bus.diagnose_group("ledger"), seconds_since_crash=5)
    monkeypatch.setattr(bus, "diagnose_group", AsyncMock(return_value=crashed))
    assert "Workers keep crashing" in await advice()
    assert "Start a worker" not in await advice()
