"""A batch waits for more records only if the limits let them come."""

import pytest

from holdfast import Record, Retry
from holdfast.testing import TestBus

MAX_WAIT, CALL = 5, 0.1
FAIR = {"ordering": "none", "fair_by": "tenant"}


def handle(bus, *, partitions=1, fails=lambda record: False, **options):
    """Start a handler of batches, and return the list that receives the size of each successful batch."""
    sizes = []
    bus.create_topic("t", partitions)

    @bus.subscriber("t", group="g", **{"batch": 8, "max_wait": MAX_WAIT, **options})
    async def work(records: list[Record]):
        await bus.clock.sleep(CALL)
        if any(map(fails, records)):
            raise ValueError("not yet")
        sizes.append(len(records))

    return sizes


async def publish(bus, count, tenants=1):
    async with bus.transaction() as transaction:
        for n in range(count):
            transaction.publish("t", b"x" * 100, str(n), headers={"tenant": str(n % tenants)})


@pytest.mark.parametrize(
    "options",
    [
        {**FAIR, "tenant_concurrency": 2},
        {**FAIR, "tenant_concurrency": 2, "partitions": 12},
        {**FAIR, "tenant_concurrency": 2, "ordering": "key"},
        {**FAIR, "tenant_concurrency": 1, "tenant_rate": "10/s"},
        {**FAIR, "tenant_concurrency": 1, "rate_limit": "10/s"},
        {**FAIR, "max_unacked": 2},
        {"ordering": "none", "max_unacked": 2},
        {"ordering": "key", "max_unacked": 2},
        {"ordering": "partition", "max_unacked": 2},
    ],
    ids=str,
)
async def test_a_backlog_does_not_wait_for_batches_that_a_limit_keeps_small(options):
    async with TestBus() as bus:
        sizes = handle(bus, **options)
        await publish(bus, 24)
        await bus.advance(MAX_WAIT - 1)
        assert sum(sizes) >= 22, "only the last batch, which has no backlog, may wait"


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_a_backlog_does_not_wait_for_records_beyond_the_prefetched_bytes(ordering):
    async with TestBus() as bus:
        sizes = handle(bus, ordering=ordering, partitions=4, prefetch_bytes=300)
        await bus.settle()
        for n in range(48):
            await bus.publish("t", b"x" * 100, key=str(n))
        await bus.advance(MAX_WAIT - 1)
        assert sum(sizes) > 48 - 8


async def test_a_batch_begins_when_the_fast_path_fills_the_window():
    async with TestBus() as bus:
        sizes = handle(bus, ordering="partition", max_unacked=3)
        for _ in range(9):
            await bus.settle()
            await bus.publish("t", b"x")
            await bus.advance(2 * CALL)
        assert sizes == [3, 3, 3]


async def test_a_backlog_with_retries_does_not_wait_for_its_tenants_slots():
    async with TestBus() as bus:
        retry = Retry(attempts=0, initial=1, maximum=1, jitter=0)
        sizes = handle(
            bus,
            **FAIR,
            tenant_concurrency=2,
            retry=retry,
            fails=lambda record: record.offset < 6 and record.attempt == 1,
        )
        await publish(bus, 24)
        await bus.advance(MAX_WAIT - 1)
        assert sum(sizes) >= 22


@pytest.mark.parametrize(
    "options",
    [
        {"tenant_concurrency": 1, "concurrency": 4},
        {"rate_limit": "100/s", "max_unacked": 100},
        {"max_unacked": 50},
    ],
    ids=str,
)
async def test_many_tenants_with_backlogs_still_fill_their_batches(options):
    async with TestBus() as bus:
        sizes = handle(bus, **FAIR, batch=32, **options)
        await publish(bus, 600, tenants=200)
        await bus.advance(3 * MAX_WAIT)
        assert sum(sizes) == 600
        assert sizes[:12] == [32] * 12


async def test_tenants_without_a_backlog_hurry_no_batch():
    async with TestBus() as bus:
        sizes = handle(bus, **FAIR, tenant_concurrency=1)
        for n in range(16):
            await bus.publish("t", b"x", headers={"tenant": str(n)})
            await bus.advance(2 * CALL)
        assert sizes == [8, 8]
