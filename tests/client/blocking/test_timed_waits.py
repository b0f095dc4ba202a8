"""Synchronous iterators wait with a time limit, and go on."""

import asyncio
import threading
from contextlib import suppress

import pytest

import holdfast
from holdfast import GroupDefinition
from holdfast.errors import UnknownTopicError
from holdfast.testing import embedded_sync
from tests.support.waiting import eventually_sync


@pytest.fixture(scope="module")
def broker():
    with embedded_sync() as bus:
        yield bus


@pytest.fixture
def bus(broker):
    broker.create_topic("t", partitions=1)
    yield broker
    broker.delete_topic("t")


@pytest.fixture(params=["replay", "merged replay", "join", "subscribe", "changes"])
def items(request, bus):
    if "replay" in request.param:
        items = bus.replay("t" if request.param == "replay" else ["t"], follow=True)
        yield items
        items.close()
    elif request.param == "changes":
        with bus.table("t") as table:
            yield table.changes()
    else:
        joins = request.param == "join"
        with bus.join("j", GroupDefinition(topics="t")) if joins else bus.subscribe("t", "s") as member:
            yield iter(member)


def value_of(item):
    return item.value if isinstance(item, holdfast.Record) else item[1]


def test_waits_that_time_out_lose_and_repeat_nothing(bus, items):
    with pytest.raises(TimeoutError):
        items.next(timeout=0.01)
    values, taken = [b"%d" % number for number in range(30)], []
    publisher = threading.Thread(target=lambda: [bus.publish("t", value, "key") for value in values])
    publisher.start()
    while publisher.is_alive() and len(taken) < len(values):
        try:
            taken.append(value_of(items.next(timeout=len(taken) % 3 / 1000)))
        except TimeoutError:
            continue
    publisher.join()
    taken += [value_of(items.next(timeout="1m")) for _ in values[len(taken) :]]
    assert taken == values
    with pytest.raises(TimeoutError):
        items.next(timeout=0)
    bus.publish("t", b"last", "key")
    assert value_of(next(items)) == b"last"  # The earlier limit no longer applies.


def test_the_end_and_the_errors_of_a_replay_are_no_timeouts(bus):
    with pytest.raises(StopIteration):
        bus.replay("t").next(timeout=60)
    with pytest.raises(UnknownTopicError):
        bus.replay("missing", follow=True).next(timeout=60)


@pytest.mark.parametrize("end", ["close", "drop"])
def test_a_replay_that_has_timed_out_stops_reading_when_its_owner_is_done(bus, end):
    async def readers():
        return [task for task in asyncio.all_tasks() if task.get_coro().__qualname__ == "Bundler._read"]

    records = bus.replay("t", follow=True)
    with suppress(TimeoutError):
        records.next(timeout=0.01)
    assert bus._run(readers())
    if end == "close":
        records.close()
    else:
        del records
    eventually_sync(lambda: not bus._run(readers()))
