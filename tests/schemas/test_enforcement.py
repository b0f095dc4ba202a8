"""A schema refuses invalid records on every way in, and no valid or accepted record is lost or doubled."""

import asyncio
import json
import random
from types import SimpleNamespace

import msgspec
import pytest

from holdfast import Ack, GroupDefinition, Nack, Transaction, subscriber
from holdfast.cluster.commands import encode_op
from holdfast.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    OutcomeUnknownError,
    SchemaError,
    SequenceGapError,
)
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.services.publish import schema_check
from holdfast.schemas.validator import Validator
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2, log_pb2, records_pb2
from holdfast.v1.methods import EventBus


class Order(msgspec.Struct):
    cents: int


class WithNote(Order):
    note: str = ""


class WithNumber(Order):
    note: int = 0


class WithCurrency(Order):
    currency: str


GOOD, BAD = b'{"cents":1}', b'{"cents":"1"}'


@pytest.fixture
async def bus(client, test):
    async with client:
        for topic in ("orders", "raw", "dead"):
            await client.create_topic(topic, partitions=1, idempotency_ttl_ms=60_000)
        await client.set_schema("orders", Order)
        yield client


async def read(bus, topic):
    return [record.value async for record in bus.replay(topic, skip_redriven=False)]


@pytest.mark.parametrize("keyed", [False, True])
async def test_only_the_invalid_records_fail_and_each_key_keeps_its_order(bus, keyed):
    await bus.create_topic("wide", partitions=3, idempotency_ttl_ms=60_000)
    await bus.set_schema("wide", Order)
    rng, sent = random.Random(1), []
    for number in range(60 if keyed else 600):
        value = BAD if rng.random() < 0.2 else b'{"cents":%d}' % number
        sent.append(
            (
                value,
                bus.publish("wide", value, str(number % 7), idempotency_key=str(number) if keyed else None),
            )
        )
        if rng.random() < 0.05:
            await asyncio.sleep(0)
    await asyncio.wait([future for _, future in sent])
    errors = [future.exception() for value, future in sent if value == BAD]
    assert {(type(error), error.path, error.rule) for error in errors} == {(SchemaError, "/cents", "type")}
    acked = [
        (future.result().partition, future.result().offset, value) for value, future in sent if value != BAD
    ]
    stored = [(each.partition, each.offset, each.value) async for each in bus.replay("wide")]
    assert sorted(acked, key=lambda each: each[0]) == sorted(stored)


async def test_a_batch_with_more_invalid_records_than_one_answer_names(bus):
    with pytest.raises(SchemaError, match="1200 invalid, 1200 stored"):
        await bus.publish_many("orders", [GOOD, BAD] * 1_200)
    assert await read(bus, "orders") == [GOOD] * 1_200
    assert (await bus.schema("orders")).violations == 1_200


async def test_a_large_request_is_checked_in_turns(bus, monkeypatch):
    turns, accepts_all = [0], Validator.accepts_all

    def counting(self, values):
        if not turns[-1]:
            asyncio.get_running_loop().call_soon(turns.append, 0)
        turns[-1] += len(values)
        return accepts_all(self, values)

    monkeypatch.setattr(Validator, "accepts_all", counting)
    await bus.publish_many("orders", [GOOD] * 20_000)
    assert sum(turns) == 20_000
    assert max(turns) < 3_000


async def test_a_transaction_with_an_invalid_record_stores_nothing(bus):
    async def commit():
        async with bus.transaction() as transaction:
            transaction.publish("raw", GOOD)
            transaction.publish("orders", BAD)

    with pytest.raises(SchemaError):
        await commit()
    assert await read(bus, ["raw", "orders"]) == []


async def test_a_retry_of_a_stored_record_is_acknowledged_under_a_stricter_schema(bus):
    records = [records_pb2.Record(value=BAD)]
    sequenced = bus_pb2.PublishRequest(topic="raw", records=records, producer_id=7, partition=0)
    transaction = bus_pb2.TransactRequest(transaction_id=b"t" * 16)
    transaction.appends.add(topic="raw", records=records)
    transact = EventBus.Transact
    for is_retry in (False, True):
        assert (await bus.publish("raw", BAD, idempotency_key="once")).duplicate == is_retry
        assert (await bus._connected.call(EventBus.Publish, sequenced, 5)).acks[0].duplicate == is_retry
        assert (await bus._connected.call(transact, transaction, 5)).repeated_call == is_retry
        await bus.set_schema("raw", Order)
    sequenced.base_sequence = 5
    with pytest.raises(SequenceGapError):
        await bus._connected.call(EventBus.Publish, sequenced, 5)
    sequenced.base_sequence = 1
    with pytest.raises(SchemaError):
        await bus._connected.call(EventBus.Publish, sequenced, 5)
    assert await read(bus, "raw") == [BAD] * 3


async def commit_one(bus, value):
    async with bus.transaction() as transaction:
        transaction.publish("raw", value)


WAYS_IN = {
    "stream": lambda bus, value: bus.publish("raw", value),
    "keyed": lambda bus, value: bus.publish("raw", value, idempotency_key=value.hex()),
    "delay": lambda bus, value: bus.publish_later("raw", value, delay=1),
    "transaction": commit_one,
}


def set_schema_before_next_entry(test, monkeypatch, topic, document):
    broker = test._broker
    row, apply = broker.topic(topic), broker.apply
    op = log_pb2.SetSchemaOp(topic_id=row.id, document=document, expected_revision=row.schema_revision)
    waiting = [encode_op(log_pb2.Op(set_schema=op))]

    def overtaken(framed):
        if waiting and b"cents" in framed:
            apply(waiting.pop())
        return apply(framed)

    monkeypatch.setattr(broker, "apply", overtaken)


@pytest.mark.parametrize("way", WAYS_IN)
async def test_a_record_that_a_new_schema_overtakes_is_checked_again(bus, test, monkeypatch, way):
    set_schema_before_next_entry(test, monkeypatch, "raw", "false")
    with pytest.raises(SchemaError):
        await WAYS_IN[way](bus, BAD)
    await bus.set_schema("raw", Order)
    set_schema_before_next_entry(test, monkeypatch, "raw", "true")
    await WAYS_IN[way](bus, GOOD)
    await test.advance(2)
    assert await read(bus, "raw") == [GOOD]
    assert (await bus.schema("raw")).version == 3


async def test_handlers_redrives_and_schedules_store_once_across_a_schema_change(bus, test, monkeypatch):
    @test.subscriber("raw", group="copy", semantics="exactly_once", dead_letter="dead")
    async def copy(order: Order, transaction: Transaction):
        transaction.publish("orders", order)

    await bus.publish_many("raw", [GOOD, BAD])
    set_schema_before_next_entry(test, monkeypatch, "orders", "true")
    await test.advance(5)
    assert test.attempts("copy") == [1, 1]
    set_schema_before_next_entry(test, monkeypatch, "orders", "false")
    result = await bus.redrive_dead_letters("dead", to="orders", force=True)
    assert (result.matched, result.redriven, result.refused) == (1, 0, 1)
    await bus.delete_schema("orders")
    set_schema_before_next_entry(test, monkeypatch, "orders", "{}")
    assert (await bus.redrive_dead_letters("dead", to="orders", force=True)).redriven == 1
    await bus.set_schedule("tick", "orders", GOOD, every=86_400)
    await bus.run_schedule("tick")
    await test.advance(1)
    assert await read(bus, "orders") == [GOOD, BAD, GOOD]


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_an_invalid_repeat_is_not_stored_when_its_key_has_just_expired(
    bus, test, monkeypatch, in_transaction
):
    async def repeat():
        if in_transaction:
            async with bus.transaction() as transaction:
                transaction.publish("raw", BAD, idempotency_key="once")
                transaction.publish("raw", GOOD)
        else:
            await bus.publish("raw", BAD, idempotency_key="once")
            await bus.publish("raw", GOOD)

    await bus.publish("raw", BAD, idempotency_key="once")
    await bus.set_schema("raw", Order)
    await repeat()
    await test.advance(61)
    seen_by_check = iter(["the key has not expired yet", None])
    monkeypatch.setattr(schema_check, "idempotency", SimpleNamespace(find=lambda *_: next(seen_by_check)))
    with pytest.raises(SchemaError):
        await repeat()
    assert await read(bus, "raw") == [BAD, GOOD]


@pytest.mark.parametrize("is_loosened", [False, True])
async def test_valid_records_outlast_a_lost_answer_unless_the_first_try_could_now_pass(
    bus, test, monkeypatch, is_loosened
):
    async def lose_answer(*_):
        patch.undo()
        raise OutcomeUnknownError("the leader has died")

    values = [BAD if number % 50 == 7 else b'{"cents":%d}' % number for number in range(150)]
    if is_loosened:
        set_schema_before_next_entry(test, monkeypatch, "orders", "true")
    with monkeypatch.context() as patch:
        patch.setattr(schema_check.SchemaCheck, "invalid_records", lose_answer)
        results = await asyncio.gather(
            *(bus.publish("orders", each) for each in values), return_exceptions=True
        )
    valid = OutcomeUnknownError if is_loosened else Ack
    assert list(map(type, results)) == [SchemaError if each == BAD else valid for each in values]
    await bus.publish("orders", GOOD)
    assert await read(bus, "orders") == [each for each in values if each != BAD and not is_loosened] + [GOOD]


async def test_a_lagging_broker_does_not_refuse_by_an_outdated_schema(bus, monkeypatch):
    async def catch_up(self, timeout):
        monkeypatch.undo()
        await bus.delete_schema("orders")

    await bus.publish("orders", GOOD)
    monkeypatch.setattr(EngineBridge, "barrier", catch_up)
    await bus.publish("orders", BAD)
    assert await read(bus, "orders") == [GOOD, BAD]


async def test_timers_are_checked_when_they_are_set_and_never_dropped(bus, test):
    with pytest.raises(SchemaError):
        await bus.publish_later("orders", BAD, delay=1)
    with pytest.raises(SchemaError):
        await bus.set_schedule("tick", "orders", BAD, every=60)
    await bus.publish_later("raw", BAD, delay=1)
    await bus.set_schedule("tick", "raw", BAD, every=60)
    with pytest.raises(FailedPreconditionError, match="schedule 'tick'"):
        await bus.set_schema("raw", Order)
    schedule, delayed = (await bus.set_schema("raw", Order, force=True)).warnings
    assert "'tick'" in schedule
    assert "already wait (1)" in delayed
    await test.advance(60)
    assert await read(bus, "raw") == [BAD, BAD]


async def test_a_route_makes_a_dead_letter_that_passes_once_the_schema_allows_it(bus, test):
    await bus.set_schema("dead", Order)
    await bus.set_route("copy", "raw", to="orders", dead_letter="dead")
    await bus.publish_many("raw", [BAD, GOOD])
    await test.settle()
    assert "/cents" in (await bus.route("copy")).last_error
    assert (await read(bus, "orders"), await read(bus, "dead")) == ([GOOD], [BAD])
    assert (await bus.redrive_dead_letters("dead", force=True)).refused == 1
    await bus.set_schema("orders", Order, mode="warn")
    assert (await bus.redrive_dead_letters("dead")).redriven == 1
    await bus.publish("raw", BAD)
    await bus.publish("orders", BAD)
    await test.settle()
    assert await read(bus, "orders") == [GOOD, BAD, BAD, BAD]
    info = await bus.schema("orders")
    assert (info.version, info.mode, info.violations) == (1, "warn", 3)
    assert "/cents" in info.last_violation


async def test_a_groups_dead_letter_returns_to_its_own_topic_and_enters_no_other(bus):
    await bus.publish("raw", BAD)
    for topic in ("raw", "dead"):
        await bus.set_schema(topic, Order)
    definition = GroupDefinition(topics=["raw"], ordering="none", dead_letter="dead")
    (got,) = await bus.receive("mail", 1, wait=0, definition=definition)
    await bus.settle([], nacks=[Nack(got.token, "a bug", "reject")])
    assert (await bus.redrive_dead_letters("dead", to="orders", force=True)).refused == 1
    assert (await bus.redrive_dead_letters("dead")).redriven == 1
    assert [each.record.value for each in await bus.receive("mail", 9, wait=0)] == [BAD]


async def test_deletions_and_erasing_pass_and_other_empty_values_do_not(bus):
    with pytest.raises(SchemaError, match="empty"):
        await bus.publish("orders", b"", "a")
    await bus.change_topic("orders", compact_after_ms=60_000, priority="bulk")
    with pytest.raises(SchemaError, match="empty"):
        await bus.publish("orders", b"")
    await bus.publish_many("orders", [GOOD, GOOD, b""], keys=["a", "b", "a"])
    assert (await bus.erase("orders", "b")).records == 1
    report = await bus.check_schema("orders", Order)
    assert (report.checked, report.failed, report.deletions) == (1, 0, 2)


async def test_a_change_is_compared_with_all_versions_since_the_last_forced_one(bus):
    assert [(await bus.set_schema("orders", kind)).version for kind in (Order, WithNote, Order)] == [1, 2, 2]
    assert (await bus.set_schema("orders", Order, force=True)).version == 3
    with pytest.raises(FailedPreconditionError, match=r"version 2 .*note has changed"):
        await bus.set_schema("orders", WithNumber)
    with pytest.raises(FailedPreconditionError, match="currency is now required"):
        await bus.set_schema("orders", WithCurrency)
    assert (await bus.set_schema("orders", WithCurrency, force=True)).breaking
    assert "consumers before producers" in (await bus.set_schema("orders", WithNumber)).warnings[0]
    assert "WithNote" in (await bus.schema("orders", 2)).document["$defs"]
    assert await bus.schema("orders", 9) is None


async def test_concurrent_changes_succeed_together_only_if_they_are_equal(bus):
    changes = [bus.set_schema("orders", kind) for kind in (WithNote, WithNote, WithNumber)]
    first, same, other = await asyncio.gather(*changes, return_exceptions=True)
    assert first.version == same.version == 2
    assert "at the same time" in str(other)


async def test_a_schema_lasts_until_it_or_its_topic_is_deleted(bus, test):
    await bus.update_topic("orders", retention_ms=60_000)
    test.restart_broker()
    with pytest.raises(SchemaError):
        await bus.publish("orders", BAD)
    await bus.delete_schema("orders")
    await bus.publish("orders", BAD)
    assert (await bus.set_schema("orders", WithCurrency)).version == 1
    await bus.delete_topic("orders")
    await bus.create_topic("orders")
    assert await bus.schema("orders") is None
    await bus.create_topic("holdfast.audit")
    with pytest.raises(InvalidArgumentError, match="only the brokers"):
        await bus.set_schema("holdfast.audit", Order)


async def test_check_schema_uses_the_real_decoder_and_decode_upgrades_records(bus):
    def upgrade(value):
        return Order(int(json.loads(value)["cents"]))

    await bus.publish_many("raw", [GOOD, b'{"cents":1.0}', BAD, BAD], keys=["a"] * 4)
    with pytest.raises(FailedPreconditionError, match="no schema"):
        await bus.check_schema("raw")
    report = await bus.check_schema("raw", Order)
    assert not report
    assert [(each.records, each.offset) for each in report.problems] == [(2, 2), (1, 1)]
    await bus.set_schema("raw", Order)
    assert (await bus.check_schema("raw")).failed == 2
    assert (await bus.check_schema("raw", Order, end=1)).ok
    assert (await bus.check_schema("raw", decode=upgrade)).ok
    assert [each.payload async for each in bus.replay("raw", decode=upgrade)] == [Order(1)] * 4
    async with bus.table("raw", decode=upgrade) as table:
        assert dict(table) == {"a": Order(1)}


async def test_a_check_passes_deletions_to_a_function_as_a_replay_does(bus):
    await bus.create_topic("latest", compact_after_ms=3_600_000)
    await bus.publish("latest", b"", key="gone")
    assert (await bus.check_schema("latest", decode=json.loads)).failed == 1
    assert (await bus.check_schema("latest", decode=lambda value: value or None)).ok
    assert (await bus.check_schema("latest", {"type": "object"})).deletions == 1


def test_a_handler_refuses_an_async_decoder():
    async def upgrade(value): ...

    async def handle(order): ...

    with pytest.raises(InvalidArgumentError, match=r"decode must be .* not async"):
        subscriber("raw", group="billing", decode=upgrade)(handle)


async def test_an_async_decoder_does_not_pass_a_check_unrun(bus):
    async def upgrade(value):
        raise ValueError(value)

    await bus.publish("raw", BAD)
    with pytest.raises(InvalidArgumentError, match="not async"):
        await bus.check_schema("raw", upgrade)


async def test_a_test_bus_without_a_client_has_schemas():
    async with TestBus() as bus:
        await bus.set_schema("orders", Order)
        await bus.publish("orders", Order(1))
        with pytest.raises(SchemaError):
            await bus.publish("orders", BAD)
        assert (await bus.check_schema("orders", WithCurrency)).failed == 1
