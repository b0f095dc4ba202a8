"""Where is my event: what became of a record in each group."""

from __future__ import annotations

import asyncio
import json
import re
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

import holdfast
from holdfast import GroupDefinition, Retry
from holdfast.client.model.events import Assigned
from holdfast.cluster import log_cursor
from holdfast.errors import InvalidArgumentError, OffsetOutOfRangeError, UnknownTopicError
from holdfast.rpc.services.groups import find_record
from holdfast.rpc.services.groups.record_trail import RecordTrail
from tests.support.brokers import single, three
from tests.support.shell import command_line
from tests.support.waiting import eventually

DEATHLY = GroupDefinition(topics=["t"], ordering="key", retry=Retry(attempts=1), dead_letter="t.dead")
PATIENT = GroupDefinition(topics=["t"], ordering="key", retry=Retry(initial=60.0))


async def stage(bus: holdfast.Client, group: str, offset: int = 0) -> holdfast.RecordInGroup:
    found = await bus.find_record("t", 0, offset)
    return next(each for each in found.groups if each.group == group)


async def until(bus: holdfast.Client, group: str, wanted: str) -> holdfast.RecordInGroup:
    return await eventually(lambda: stage(bus, group), lambda found: found.stage == wanted)


@pytest.mark.quick
async def test_every_stage_of_a_record(tmp_path: Path) -> None:
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("t.dead")
        await bus.publish("t", b"2 books", key=b"ada")
        for name, definition in (
            ("idle", PATIENT),
            ("deathly", DEATHLY),
            ("patient", PATIENT),
            ("quick", PATIENT),
        ):
            await bus.put_group(name, definition)
        assert (await stage(bus, "idle")).stage == "not delivered"

        async with bus.join("quick") as member:
            record = await anext(aiter(member))
            assert (await stage(bus, "quick")).stage == "delivered"
            assert (await stage(bus, "quick")).member
            record.ack()
            await until(bus, "quick", "done")

        async with bus.join("patient") as member:
            (await anext(aiter(member))).nack(error="the till is shut")
            waits = await until(bus, "patient", "retrying")
            assert waits.retry is not None
            assert (waits.retry.attempts, waits.retry.errors[-1][1]) == (1, "the till is shut")

        async with bus.join("deathly") as member:
            (await anext(aiter(member))).nack(error="no such book")
            dead = await until(bus, "deathly", "dead")
        assert (dead.dead_letter, dead.taken_off) == (("t.dead", 0, 0), False)
        await bus.redrive_dead_letters("t.dead")
        redriven = await stage(bus, "deathly")
        assert (redriven.taken_off, redriven.redriven_as, redriven.caveat) == (True, ("t", 0, 1), None)
        assert (await stage(bus, "quick")).caveat is None
        assert (await stage(bus, "deathly", 1)).stage == "not delivered", "it came back as another record"


async def test_a_record_that_is_not_there(tmp_path: Path) -> None:
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        with pytest.raises(UnknownTopicError):
            await bus.find_record("nowhere", 0, 0)
        with pytest.raises(OffsetOutOfRangeError, match="no records yet"):
            await bus.find_record("t", 0, 0)
        await bus.create_topic("keyed", idempotency_ttl_ms=60_000)
        with pytest.raises(InvalidArgumentError, match="remembers no record"):
            await bus.find_record("keyed", idempotency_key="order-17")
        ack = await bus.publish("keyed", b"x", idempotency_key="order-17")
        found = await bus.find_record("keyed", idempotency_key="order-17")
        assert (found.partition, found.offset, found.groups) == (ack.partition, ack.offset, ())


async def test_any_broker_answers(tmp_path: Path) -> None:
    async with three(tmp_path) as (brokers, clients):
        await clients[0].publish(b"x")
        for broker in brokers:
            async with holdfast.connect(broker.client_address, discover=False) as bus:
                await bus.put_group("g", PATIENT)
                assert (await stage(bus, "g")).stage == "not delivered"


async def test_on_the_command_line(tmp_path: Path) -> None:
    async with single(tmp_path / "data") as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.put_group("billing", PATIENT)
        trace = "0af7651916cd43dd8448eb211c80319c"
        headers = {"traceparent": f"00-{trace}-b7ad6b7169203331-01"}
        await bus.publish("t", b"2 books", key=b"ada", headers=headers)
        holdfast_command = command_line(broker.client_address, tmp_path)
        for arguments in (["0", "0"], ["--key", "ada"], ["--trace", trace.upper()]):
            shown = await asyncio.to_thread(holdfast_command, "where", "t", *arguments)
            assert "billing  not delivered" in shown.stdout
        shown = await asyncio.to_thread(holdfast_command, "where", "t", "--key", "eve")
        assert "no such record" in shown.stderr
        shown = await asyncio.to_thread(holdfast_command, "where", "t", "0", "0", "--json")
        assert json.loads(shown.stdout)["groups"][0]["stage"] == "not delivered"
        await bus.create_topic("a")
        await bus.publish("a", b"shipped", key=b"ada")
        shown = await asyncio.to_thread(holdfast_command, "where", "--key", "ada")
        assert re.findall(r"value\s+(.*)", shown.stdout) == ["2 books", "shipped"]
        assert "found since 1h: 2 records in " in shown.stderr
        await bus.publish_later("a", b"a reminder", key=b"ada", delay=3_600, name="remind-1")
        shown = await asyncio.to_thread(holdfast_command, "where", "--key", "ada")
        assert re.findall(r"value\s+(.*)", shown.stdout) == ["2 books", "shipped", "a reminder"]
        shown = await asyncio.to_thread(holdfast_command, "where", "a", "--key", "ada", "--json")
        assert json.loads(shown.stdout)["offset"] == 0
        assert re.search("a +delayed until .*, under the name remind-1", shown.stderr)
        shown = await asyncio.to_thread(holdfast_command, "where", "t", status=2)
        assert "is not a record's place" in shown.stderr


async def consume(bus, group, count=1, error=None):
    """Acknowledge the next records of a group, or fail with them."""
    async with bus.join(group) as member:
        for _ in range(count):
            record = await anext(aiter(member))
            record.nack(error=error) if error else record.ack()


@pytest.fixture
async def bus(tmp_path):
    """A client whose broker has one record, of which the group "deathly" has made a dead letter."""
    async with (
        single(tmp_path / "data", maintenance={"interval_ms": 50}) as (broker, _),
        holdfast.connect(broker.client_address) as bus,
    ):
        await bus.create_topic("t.dead", partitions=3)
        await bus.publish("t", b"2 books", key=b"ada", timestamp=datetime(2020, 1, 1, tzinfo=UTC))
        await bus.put_group("deathly", DEATHLY)
        await consume(bus, "deathly", error="no such book")
        await until(bus, "deathly", "dead")
        yield bus


async def where(bus, folder, *arguments):
    run = command_line(bus._connected.address, folder)
    return re.sub(" +", " ", (await asyncio.to_thread(run, "where", *arguments)).stdout)


async def test_the_command_follows_a_redriven_event(bus, tmp_path):
    await bus.put_group("other", DEATHLY)
    await bus.put_group("patient", PATIENT)
    await consume(bus, "patient", error="the till\x1b is shut")
    await bus.put_group("parking", PATIENT)
    async with bus.join("parking") as member:
        (await anext(aiter(member))).park(error="never")
    await bus.redrive_dead_letters("t.dead")
    await consume(bus, "deathly")
    await bus.publish("t", b"behind the copy")
    await consume(bus, "other", 2)
    event, copy = (await where(bus, tmp_path, "t", "0", "0")).split("\nt[0]@1 ")
    assert re.search(r"deathly redriven its dead letter is t.dead\[\d\]@0; its copy is t\[0\]@1", event)
    assert re.search(r"patient retrying failed once at .*; due .*; .*the till.* is shut", event)
    assert "\x1b" not in event
    assert "parking parked" in event
    assert "other done" in event
    assert "deathly done" in copy
    assert "other filtered it was redriven for another group" in copy


async def test_the_history_of_a_key_has_values_outcomes_and_errors(bus, tmp_path):
    await bus.create_topic("parcels", partitions=1)
    await bus.put_group("mail", replace(DEATHLY, topics=["parcels"]))
    await bus.publish("parcels", b"scanned\x1b[2J", key="P-1", timestamp=datetime(2026, 3, 1, tzinfo=UTC))
    await bus.publish("parcels", b"other", key="P-2")
    await bus.publish("parcels", b"delivered", key="P-1")
    async with bus.join("mail") as member:
        (await anext(aiter(member))).reject(error="no such address")
        for _ in range(2):
            (await anext(aiter(member))).ack()
    first, second = (await where(bus, tmp_path, "parcels", "--key", "P-1")).split("\nparcels[0]@2 ")
    assert "key P-1 event time 2026-03-01T00:00:00" in first
    assert "value\tscanned\\x1b[2J" in first
    assert re.search(r"mail dead its dead letter is .*; .*no such address", first)
    assert "value\tdelivered" in second
    assert "mail done" in second
    # The error outlives the redrive, which takes the letter off the list.
    await bus.redrive_dead_letters("t.dead", holdfast.DeadLetterFilter(group="mail"))
    row = json.loads(await where(bus, tmp_path, "parcels", "0", "0", "--json"))
    assert row["record"]["value"] == "scanned\x1b[2J"
    assert "no such address" in row["groups"][0]["last_error"]


async def test_the_letter_of_a_deleted_group_does_not_count_for_a_new_one(bus):
    while (await bus.group("deathly")).members:
        pass
    await bus.delete_group("deathly")
    await bus.put_group("deathly", DEATHLY)
    await consume(bus, "deathly")
    assert (await stage(bus, "deathly")).stage == "done"


async def test_a_discarded_letter_has_no_copy(bus):
    await bus.discard_dead_letters("t.dead")
    found = await stage(bus, "deathly")
    assert (found.stage, found.taken_off, found.redriven_as, found.caveat) == ("dead", True, None, None)


async def test_groups_that_share_a_dead_letter_topic_each_have_their_own_copy(bus, monkeypatch):
    monkeypatch.setattr(log_cursor, "STEP_WORK", 1)
    await bus.put_group("second", DEATHLY)
    await consume(bus, "second", error="neither")
    for _ in range(5):
        await bus.publish("t", b"between")
    await bus.redrive_dead_letters("t.dead")
    found = [(await stage(bus, group)) for group in ("deathly", "second")]
    assert [(each.dead_letter[2], each.redriven_as[2]) for each in found] == [(0, 6), (1, 7)]


@pytest.mark.parametrize("start", ["latest", datetime(2021, 1, 1, tzinfo=UTC)])
async def test_a_record_before_the_start_of_a_group_has_a_caveat(bus, start):
    await bus.put_group("late", replace(PATIENT, start=start, time_basis="record"))
    events = asyncio.Queue()
    async with bus.join("late", on_event=events.put_nowait):
        while not isinstance(await events.get(), Assigned):
            pass
    await bus.publish("t", b"later")
    await consume(bus, "late")
    assert [(await stage(bus, "late", offset)).caveat for offset in (0, 1)] == ["before start", None]


async def test_a_dead_letter_that_is_gone_leaves_a_caveat(bus):
    await bus.update_topic("t.dead", retention_ms=1)
    assert (await until(bus, "deathly", "done")).caveat == "dead letters removed"
    await bus.update_topic("t.dead", retention_ms=86_400_000)
    assert (await stage(bus, "deathly")).caveat == "dead letters removed"
    await bus.publish("t", b"later", key=b"ada")
    await consume(bus, "deathly")
    assert (await stage(bus, "deathly", 1)).caveat is None
    await bus.delete_topic("t.dead")
    assert (await stage(bus, "deathly")).caveat == "dead letters removed"
    await bus.create_topic("t.dead")
    assert (await stage(bus, "deathly")).caveat == "dead letters removed"


async def test_a_dead_letter_that_is_deleted_just_before_its_search_leaves_a_caveat(bus, monkeypatch):
    follow = RecordTrail.follow

    async def delete_first(*arguments):
        await bus.delete_topic("t.dead")
        await follow(*arguments)

    monkeypatch.setattr(RecordTrail, "follow", delete_first)
    assert (await stage(bus, "deathly")).caveat == "dead letters removed"


async def test_a_dead_letter_is_found_after_retention_removed_its_record(bus):
    await bus.put_group("other", DEATHLY)
    await bus.put_group("absent", DEATHLY)
    await consume(bus, "other")
    await bus.update_topic("t", retention_ms=1)
    async with asyncio.timeout(30):
        while (await bus.find_record("t", 0, 0)).appended_at is not None:
            pass
    assert (await stage(bus, "deathly")).stage == "dead"
    assert (await stage(bus, "other")).caveat == "record removed"
    assert (await stage(bus, "absent")).caveat == "record removed"


async def test_a_search_that_runs_out_of_time_says_so(bus, monkeypatch):
    monkeypatch.setattr(find_record, "RecordTrail", lambda *arguments: RecordTrail(*arguments[:-1], 0))
    assert (await stage(bus, "deathly")).caveat == "search timed out"


async def test_programs_find_records_by_key_and_trace(bus):
    await bus.publish("t", b"x", key=b"eve", headers={"traceparent": f"00-{'abc':0>32}-b7ad6b7169203331-00"})
    await bus.redrive_dead_letters("t.dead")
    assert [each.offset for each in await bus.find_records("t", key="ada")] == [0, 2]
    assert [each.offset for each in await bus.find_records("t", key=b"ada", limit=1)] == [0]
    assert [each.offset for each in await bus.find_records("t", trace_id="ABC")] == [1]
    for wrong in (
        {},
        {"key": 1.7},
        {"key": "a", "trace_id": "1"},
        {"trace_id": "00-ab"},
        {"key": "a", "limit": 0},
    ):
        with pytest.raises(InvalidArgumentError):
            await bus.find_records("t", **wrong)


async def test_the_command_finds_an_idempotency_key(bus, tmp_path):
    await bus.create_topic("keyed", idempotency_ttl_ms=60_000)
    for key in ("order-16", "order-17"):
        await bus.publish("keyed", b"x", idempotency_key=key)
    assert (await where(bus, tmp_path, "keyed", "--idempotency-key", "order-17")).startswith("keyed[0]@1 ")
