"""A record that a worker gives back because of ``max_lease`` should cost no tenant its turn or its rate."""

import pytest

from holdfast import GroupDefinition, Record, Retry, subscriber
from tests.support.known_faults import KNOWN_FAULT


async def start(client, test, handle, *, workers, max_lease, timeout=None, **limit):
    retry = Retry(attempts=6, initial=1, maximum=1, jitter=0)
    options = {"ordering": "key", "fair_by": "tenant", "retry": retry, "dead_letter": "dead"} | limit
    for topic in ("t", "dead"):
        await client.create_topic(topic, partitions=1)
    await client.create_group("g", GroupDefinition(topics="t", max_lease=max_lease, **options))
    for _ in range(workers):
        test.include(subscriber("t", group="g", concurrency=1, timeout=timeout, **options)(handle))


async def publish(client, tenant, count):
    for n in range(count):
        await client.publish("t", tenant.encode(), key=f"{tenant}{n}", headers={"tenant": tenant})


@pytest.mark.parametrize("max_lease", [3.1, pytest.param(2, marks=KNOWN_FAULT)])
async def test_retries_take_turns_with_the_long_calls_of_a_limited_tenant(client, test, max_lease):
    async def handle(record: Record) -> None:
        if record.value != b"big" and record.attempt < 3:
            raise ValueError("the record's own failure")
        await test.clock.sleep(1.5 if record.value == b"big" else 0.02)

    await start(client, test, handle, workers=1, max_lease=max_lease, tenant_concurrency=1)
    await publish(client, "big", 60)
    await test.advance(3)
    for tenant in "abcdefgh":
        await publish(client, tenant, 1)
    await test.advance(60)  # The backlog lasts for 90 s.
    assert sum(record.attempt == 3 for record in test.calls("g")) == 8


@pytest.mark.parametrize("timeout", [9, pytest.param(None, marks=KNOWN_FAULT)])
async def test_a_tenant_gets_its_rate_beside_a_call_that_hangs(client, test, timeout):
    async def handle(record: Record) -> None:
        await test.clock.sleep(1000 if (record.value, record.attempt) == (b"hangs", 1) else 1)

    await start(client, test, handle, workers=2, max_lease=10, timeout=timeout, tenant_rate="4/m")
    await publish(client, "hangs", 1)
    await publish(client, "big", 20)
    await test.advance(5 * 60)
    assert sum(record.value == b"big" for record in test.calls("g")) == 20
