"""An operator retries, dead-letters or discards one record, and sees where it failed."""

import asyncio
import os
import socket
from dataclasses import replace

import pytest

from holdfast import GroupDefinition, Retry
from holdfast.errors import AlreadySettledError, FailedPreconditionError, HoldfastError

FIRST = "t[0]@0"
SLOWLY = Retry(attempts=9, initial=600, maximum=600)
orderings = pytest.mark.parametrize("ordering", ["partition", "key", "none"])


@pytest.fixture
async def bus(client, test):
    for topic in ("t", "dead"):
        await client.create_topic(topic, partitions=1)
    await client.publish("t", b"poison", key="ada")
    return client


async def define(bus, retry=SLOWLY, **options):
    await bus.create_group("g", GroupDefinition(topics=["t"], retry=retry, dead_letter="dead", **options))


async def check_outcome(bus, action):
    (found,) = (await bus.find_record("t", 0, 0)).groups
    letters = [each.value async for each in bus.dead_letters("dead")]
    expected = ("discarded", []) if action == "discard" else ("dead", [b"poison"])
    assert (found.caveat or found.stage, letters) == expected
    assert [(each.records, each.retrying) for each in await bus.lag("g")] == [(0, 0)]
    with pytest.raises(AlreadySettledError):
        await bus.dead_letter_record("g", FIRST)


async def test_one_time_callers_get_their_suspects_and_a_retry_clears_a_suspect(test, bus):
    await define(bus, ordering="none", ack_timeout=5)
    await bus.publish_many("t", range(7))
    for _ in range(2):
        assert len(await bus.receive("g", 100)) == 8
        await test.advance(10)
    assert "8 records are being checked after crashes" in (await bus.diagnose_group("g")).in_words()
    await bus.retry_record("g", FIRST)
    assert (await bus.diagnose_group("g")).suspects == 7
    await bus.publish("t", b"new")
    assert [it.record.offset for it in await bus.receive("g", 100)] == [1, 2]


async def test_a_diagnosis_names_suspects_before_the_rate_limit(test, bus):
    await define(bus, Retry(attempts=9), ordering="none", ack_timeout=5, rate_limit=4)
    await bus.publish_many("t", range(50))
    for _ in range(2):
        await bus.receive("g", 100)
        await test.advance(10)
    while await bus.receive("g", 100):
        pass
    found = await bus.diagnose_group("g")
    assert found.bottleneck == "rate limit"
    assert found.in_words().startswith(f"{found.suspects_in_words()}, so fewer records run at once")
    assert found.suspects_in_words() in replace(found, failing_share=0.9).in_words()


@pytest.mark.quick
@orderings
@pytest.mark.parametrize("action", ["discard", "dead_letter"])
async def test_a_waiting_record_is_retried_and_then_frees_its_key(test, bus, ordering, action):
    calls = []

    def charge():
        raise ValueError("x" * 400 + " at the end")

    @bus.subscriber("t", group="g", ordering=ordering, retry=SLOWLY, dead_letter="dead")
    async def handle(value: bytes):
        calls.append(value)
        if value == b"poison":
            charge()

    running = asyncio.create_task(bus.run())
    await test.settle()
    assert (await bus.retry_record("g", FIRST)).held_by is None
    await test.settle()
    await bus.publish("t", b"next", key="ada")
    await test.settle()
    (waiting,) = await bus.retries("g")
    outer, inner, message = waiting.traceback.splitlines()
    assert outer.endswith(" in handle")
    assert inner == f"retries/test_stuck_records.py:{charge.__code__.co_firstlineno + 1} in charge"
    assert (waiting.attempts, message[-10:]) == (2, "at the end")
    await getattr(bus, f"{action}_record")("g", waiting)
    await test.settle()
    assert calls == [b"poison", b"poison", b"next"]
    await check_outcome(bus, action)
    async for letter in bus.dead_letters("dead"):
        assert (letter.attempts, letter.traceback) == (2, waiting.traceback)
    bus.stop()
    await running


@orderings
@pytest.mark.parametrize("action", ["discard", "dead_letter"])
@pytest.mark.parametrize("answer", ["ack", "nack", "reject"])
async def test_the_answer_of_a_worker_that_held_the_record_changes_nothing(bus, ordering, action, answer):
    await define(bus, ordering=ordering)
    async with asyncio.timeout(10), bus.join("g") as member:
        records = aiter(member)
        record = await anext(records)
        for act in (bus.retry_record, getattr(bus, f"{action}_record")):
            assert (await act("g", FIRST)).held_by == f"{socket.gethostname()}:{os.getpid()}"
        await getattr(record, answer)()
        await bus.publish("t", b"next", key="ada")
        following = await anext(records)
        assert following.value == b"next"
        await following.ack()
    await check_outcome(bus, action)


async def test_a_transaction_cannot_consume_a_discarded_record(test, bus):
    await define(bus, semantics="exactly_once")
    async with bus.join("g") as member:
        transaction = bus.transaction()
        transaction.consume(await anext(aiter(member)))
        transaction.publish("t", b"result")
        await bus.discard_record("g", FIRST)
        with pytest.raises(HoldfastError):
            await transaction.commit()
    assert len(test.records("t")) == 1


async def test_an_action_that_is_not_possible_says_why(bus):
    await bus.create_group("g", GroupDefinition(topics=["t"]))
    with pytest.raises(FailedPreconditionError, match="has not failed"):
        await bus.retry_record("g", FIRST)
    async with bus.join("g") as member:
        await (await anext(aiter(member))).park()
    with pytest.raises(FailedPreconditionError, match="no dead-letter topic"):
        await bus.dead_letter_record("g", (await bus.stuck_records("g"))[0])


@pytest.mark.parametrize("action", ["discard", "dead_letter"])
async def test_a_named_replay_counts_the_record_and_ends(test, bus, action):
    failures = [ValueError(), None]

    @bus.subscriber("t", group="g", retry=SLOWLY, dead_letter="dead", on_replay="run")
    async def handle(value: bytes):
        if failure := failures.pop():
            raise failure

    running = asyncio.create_task(bus.run())
    await test.settle()
    await bus.start_replay("fix", "g", start="earliest")
    await test.settle()
    await getattr(bus, f"{action}_record")("g", FIRST, replay="fix")
    await test.settle()
    info = await bus.replay_info("fix")
    assert (info.state, info.handled, info.dead) == ("done", 0, 1)
    bus.stop()
    await running


async def test_a_published_record_is_discarded_as_a_dead_letter_only_in_a_dead_letter_topic(bus):
    await define(bus)
    await bus.publish("dead", b"stray")
    assert (await bus.discard_dead_letters("t", dry_run=True)).matched == 0
    assert [(await bus.discard_dead_letters(topic)).discarded for topic in ("t", "dead")] == [0, 1]
