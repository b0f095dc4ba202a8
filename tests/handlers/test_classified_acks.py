"""A failure for which ``classify`` returns ``Outcome.ACK`` settles its record, whatever the semantics."""

import logging

import pytest

import holdfast
from holdfast import Outcome, Record, Retry, Transaction
from holdfast.errors import InvalidArgumentError
from holdfast.testing import TestBus

ONCE = {"group": "g", "semantics": "exactly_once", "classify": lambda _: Outcome.ACK}


@pytest.fixture
def bus():
    return holdfast.connect("broker.invalid:1")


async def run(bus):
    """Handle four records, and return the group's floor, the handled offsets and the published values."""
    async with TestBus(bus) as test:
        test.create_topic("out", 1)
        await bus.publish_many("t", range(4), ["k"] * 4)
        await test.settle()
        floor = sum(each.floor for each in (await bus.group("g")).partitions)
        return floor, [each.offset for each in test.calls("g")], [each.value for each in test.records("out")]


def copy(record, transaction):
    transaction.publish("out", record.value)
    if record.offset == 1:
        raise ValueError("a duplicate")


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_an_exactly_once_record_is_settled_without_its_effects(bus, ordering):
    @bus.subscriber("t", ordering=ordering, **ONCE)
    async def handle(record: Record, transaction: Transaction) -> None:
        copy(record, transaction)

    assert await run(bus) == (4, [0, 1, 2, 3], [b"0", b"2", b"3"])


async def test_the_other_records_of_an_exactly_once_batch_keep_their_effects(bus):
    @bus.subscriber("t", ordering="partition", batch=4, **ONCE)
    async def handle(records: list[Record], transaction: Transaction) -> None:
        for record in records:
            copy(record, transaction)

    floor, _, published = await run(bus)
    assert (floor, published) == (4, [b"0", b"2", b"3"])


async def test_a_record_whose_transactions_all_fail_is_retried_later(bus, monkeypatch):
    async def refuse(*_):
        raise InvalidArgumentError("refused")

    @bus.subscriber("t", ordering="partition", retry=Retry(initial=60), **ONCE)
    async def handle(record: Record) -> None: ...

    monkeypatch.setattr(Transaction, "__aexit__", refuse)
    assert await run(bus) == (0, [0], [])


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_the_log_does_not_call_the_record_lost(bus, caplog, semantics):
    @bus.subscriber("t", **ONCE | {"semantics": semantics})
    async def handle(record: Record) -> None:
        if record.offset == 1:
            raise ValueError("a duplicate")

    assert (await run(bus))[0] == 4
    logged = [(each.levelno, each.outcome) for each in caplog.records if hasattr(each, "outcome")]
    assert logged == [(logging.WARNING, "acknowledged")]
