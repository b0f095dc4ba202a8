"""Runs the same programs with handlers on a TestBus and on a real broker."""

import asyncio
import re
from contextlib import asynccontextmanager
from dataclasses import replace

import msgspec
import pytest

import holdfast
from holdfast import Retry, subscriber
from holdfast.errors import GroupConflictError
from holdfast.testing import TestBus, embedded_broker
from tests.support.waiting import eventually


class InMemory:
    def __init__(self, bus, test):
        self.bus, self.test = bus, test

    @asynccontextmanager
    async def worker(self, *handlers):
        members = [self.test.include(handler) for handler in handlers]
        yield
        for member in members:
            self.test.stop(member)
        await self.test.settle()

    async def until(self, check):
        await self.test.advance(5)
        assert check()


class OnBroker:
    def __init__(self, bus, address):
        self.bus, self.address = bus, address

    @asynccontextmanager
    async def worker(self, *handlers):
        async with holdfast.connect(self.address) as worker:
            for handler in handlers:
                worker.include(handler)
            self.running = asyncio.create_task(worker.run(signals=False))
            try:
                yield
            finally:
                worker.stop()
                await self.running

    async def until(self, check):
        await eventually(lambda: check() or self.running.done())
        assert check()


@pytest.fixture(params=["TestBus", "broker"])
async def site(request):
    if request.param == "TestBus":
        bus = holdfast.connect("127.0.0.1:1")
        async with TestBus(bus) as test:
            await bus.create_topic("orders", partitions=2, max_record_bytes=1000)
            yield InMemory(bus, test)
    else:
        async with embedded_broker() as address, holdfast.connect(address) as bus:
            await bus.create_topic("orders", partitions=2, max_record_bytes=1000)
            yield OnBroker(bus, address)


def collecting(seen, topics="orders", group="billing", **options):
    @subscriber(topics, group=group, **options)
    async def collect(order: dict):
        seen.append(order["id"])

    return collect


async def run_first_version(site, **options):
    seen = []
    await site.bus.publish("orders", {"id": 1})
    async with site.worker(collecting(seen, **options)):
        await site.until(lambda: seen == [1])


async def test_a_new_version_updates_its_group(site):
    await run_first_version(site, retry=Retry(attempts=2), dead_letter="dead")
    await site.bus.create_topic("refunds", max_record_bytes=1000)
    await site.bus.publish("refunds", {"id": 2})
    seen = []
    second = collecting(seen, ["orders", "refunds"], retry=Retry(attempts=5), dead_letter="dead")
    async with site.worker(second):
        await site.until(lambda: seen == [2])
    assert (await site.bus.group("billing")).definition.retry.attempts == 5
    dead = await site.bus.topic("dead")
    assert (dead.partitions, dead.max_record_bytes) == (2, 1000)


async def test_a_handler_waits_for_a_missing_topic(site, caplog):
    seen = []
    await site.bus.publish("orders", {"id": 1})
    async with site.worker(collecting(seen, dead_letter="dead", create_dead_letter=False)):
        await site.until(lambda: "waits for topic dead" in caplog.text)
        await site.bus.create_topic("dead")
        await site.until(lambda: seen == [1])


async def test_a_deleted_topic_ends_no_handler(site, caplog):
    billed, tried = [], []
    await site.bus.create_topic("trial", partitions=1)
    await site.bus.publish("trial", {"id": 1})
    async with site.worker(collecting(billed), collecting(tried, "trial", "trying")):
        await site.until(lambda: tried == [1])
        await site.bus.delete_topic("trial")
        await site.until(lambda: "waits for topic trial" in caplog.text)
        await site.bus.publish("orders", {"id": 2})
        await site.bus.create_topic("trial", partitions=1)
        await site.bus.publish("trial", {"id": 3})
        await site.until(lambda: billed == [2] and tried == [1, 3])
    assert caplog.text.count("its topics were deleted") == 1


async def test_the_probes_name_the_deleted_topic_for_which_a_worker_waits():
    async with embedded_broker() as address, holdfast.connect(address) as bus:
        await bus.create_topic("orders")
        bus.include(collecting([]))
        running = asyncio.ensure_future(bus.run(signals=False))
        await eventually(lambda: bus.worker_status.state.is_ready)
        await bus.delete_topic("orders")
        await eventually(lambda: "waits for topic orders" in bus.worker_status.reason)
        assert (bus.worker_status.state.is_live, bus.worker_status.state.is_ready) == (True, False)
        await bus.create_topic("orders")
        await eventually(lambda: bus.worker_status.state.is_ready)
        bus.stop()
        await running


async def test_the_position_that_a_starting_worker_logs_brings_its_backlog_back(caplog):
    caplog.set_level("INFO", "holdfast")
    async with embedded_broker() as address, holdfast.connect(address) as bus:
        site, seen = OnBroker(bus, address), []
        await bus.create_topic("orders", partitions=2)
        await run_first_version(site)
        await bus.publish_many("orders", [{"id": 2}, {"id": 3}])
        async with site.worker(collecting(seen)):
            await site.until(lambda: len(seen) == 2)
            await bus.seek_group("billing", None, re.search(r"seek billing --to (\S+)", caplog.text)[1])
            await site.until(lambda: sorted(seen) == [2, 2, 3, 3])


@pytest.mark.parametrize("change", [{"ordering": "key"}, {"where": "json.id > 1"}])
async def test_an_unsafe_change_ends_a_worker_of_one_group(site, change):
    await run_first_version(site)
    with pytest.raises(GroupConflictError, match=r"cannot change .* holdfast group"):
        async with site.worker(collecting([], **change)):
            await site.until(lambda: False)


async def test_a_changed_filter_waits_for_the_operator_while_other_groups_run(site, caplog):
    await run_first_version(site, where="json.id < 2")
    billed, mailed = [], []
    async with site.worker(collecting(billed, where="json.id < 9"), collecting(mailed, group="mail")):
        await site.until(lambda: "holdfast group update billing --where 'json.id < 9'" in caplog.text)
        await site.bus.publish("orders", {"id": 2})
        await site.until(lambda: 2 in mailed)
        assert billed == []
        stored = (await site.bus.group("billing")).definition
        await site.bus.put_group("billing", replace(stored, where="json.id < 9"))
        await site.until(lambda: billed == [2])


class Paid(msgspec.Struct, tag=True):
    id: int


class Cancelled(msgspec.Struct, tag=True):
    id: int


@pytest.mark.parametrize("ordering", ["key", "partition"])
async def test_a_keys_order_holds_across_types_retries_threads_and_batches(site, ordering):
    seen = []
    shared = {"group": "billing", "ordering": ordering, "concurrency": 4}

    @subscriber("orders", **shared, retry=Retry(attempts=3, initial=0.01), dead_letter="dead")
    def paid(event: Paid, record: holdfast.Record):
        if event.id == 3 and record.attempt == 1:
            raise ValueError("the bank is closed")
        seen.append(event)

    @subscriber("orders", **shared, batch=10)
    async def cancelled(events: list[Cancelled]):
        seen.extend(events)

    events = [Cancelled(n) if n % 3 else Paid(n) for n in range(12)]
    await site.bus.publish_many("orders", [{"type": "Shipped"}, *events], ["ada"] * 13)
    async with site.worker(paid, cancelled):
        await site.until(lambda: len(seen) == 12)
        assert len((await site.bus.group("billing")).members) == 1
    assert seen == events
    assert [record.value async for record in site.bus.replay("dead")] == [b'{"type":"Shipped"}']
