"""No record waits for a hanging or absent member while another member is idle."""

from dataclasses import replace

import pytest

from holdfast import GroupDefinition, Record, Retry, subscriber

LONGEST = 10
pytestmark = pytest.mark.parametrize("ordering", ["none", "key"])


@pytest.fixture
async def worker(client, test, ordering):
    """Return a function that starts a worker. A record's value gives the seconds of its first attempt."""
    for topic in ("t", "dead"):
        await client.create_topic(topic, partitions=1)
    retry = Retry(attempts=3, initial=4, maximum=4, jitter=0)
    await client.create_group(
        "g",
        GroupDefinition(topics="t", ordering=ordering, max_lease=LONGEST, retry=retry, dead_letter="dead"),
    )

    async def start(**options):
        async def handle(record: Record) -> None:
            if record.attempt == 1:
                await test.clock.sleep(float(record.value))
                if record.key == b"slow":
                    raise ValueError("a late success would settle the retry without a call")

        test.include(subscriber("t", group="g", ordering=ordering, **{"concurrency": 1} | options)(handle))
        await test.advance(0.1)

    return start


async def hang_for_ever(test, worker, **options):
    await worker(**options)
    await test.publish("t", b"100000", "hangs")
    await test.advance(6 * LONGEST)
    assert len(test.dead_letters("dead")) == 1


async def until_called(test, key):
    for _ in range(60):
        if attempts(test, key):
            return
        await test.advance(0.5)
    raise TimeoutError(key)


def attempts(test, key):
    return [record.attempt for record in test.calls("g") if record.key == key]


@pytest.mark.parametrize("prefetch", [None, 10])
async def test_a_retry_is_not_left_to_a_worker_that_hangs(client, test, worker, prefetch):
    await hang_for_ever(test, worker, prefetch=prefetch)
    await worker()
    await test.publish("t", b"12", "slow")
    await until_called(test, b"slow")
    await test.advance(13)
    for n in range(40):
        await test.publish("t", b"0", f"k{n}")
        await test.advance(0 if n else 2)
    await test.advance(12 * LONGEST)
    healthy = sum(record.value == b"0" for record in test.calls("g"))
    assert (healthy, attempts(test, b"slow")) == (40, [1, 2])


async def test_a_backlog_is_not_left_to_a_worker_that_hangs(client, test, worker):
    await hang_for_ever(test, worker, prefetch=10)
    await worker()
    await test.publish("t", b"16", "slow")
    await until_called(test, b"slow")
    for n in range(40):
        await test.publish("t", b"0", f"k{n}")
    await test.advance(12 * LONGEST)
    assert sum(record.value == b"0" for record in test.calls("g")) == 40


async def test_an_ordinary_retry_moves_from_a_hanging_worker_to_an_idle_one(client, test, worker):
    await worker()
    await test.publish("t", b"no number", "fails")
    await test.publish("t", b"100000", "hangs")
    await test.advance(6 * LONGEST)
    await worker()
    await test.advance(12 * LONGEST)
    assert attempts(test, b"fails") == [1, 2]


async def let_a_caller_hold_a_record(client, test, worker):
    await worker(prefetch=1)
    await test.publish("t", b"12", "slow")
    await test.advance(8)
    await test.publish("t", b"0", "other")
    (held,) = await client.receive("g", 1)
    await test.advance(7)
    return held


async def test_a_retry_stops_waiting_for_a_caller_that_has_finished(client, test, worker):
    held = await let_a_caller_hold_a_record(client, test, worker)
    await client.settle([held.token])
    waited = 0
    while attempts(test, b"slow") == [1] and waited < 90:
        await test.advance(2)
        waited += 2
    assert waited <= 2


async def test_no_record_is_left_to_a_full_member_after_the_limit_is_lifted(client, test, worker):
    await worker(prefetch=1)
    await test.publish("t", b"12", "slow")
    await test.advance(8)
    await worker(prefetch=1)
    await test.publish("t", b"1000", "long")
    await test.advance(5)
    await client.put_group("g", replace((await client.group("g")).definition, max_lease=0))
    await test.advance(5)
    await test.publish("t", b"0", "healthy")
    await test.advance(12 * LONGEST)
    assert attempts(test, b"healthy") == [1]


@pytest.mark.parametrize(("waiting", "count"), [(b"fails", 3), (b"healthy", 100)], ids=["retries", "backlog"])
async def test_a_hanging_record_is_retried_while_another_tenant_waits_for_its_limit(
    client, test, ordering, waiting, count
):
    async def handle(record: Record) -> None:
        await test.clock.sleep(1.3 * LONGEST if record.value == b"hangs" else 3)
        if record.value != b"healthy":
            raise ValueError("the record's own failure")

    retry = Retry(attempts=0, initial=1, maximum=1, jitter=0)
    options = {"ordering": ordering, "fair_by": "tenant", "tenant_concurrency": 1, "retry": retry}
    for topic in (topics := ["t", "u"]):
        await client.create_topic(topic, partitions=1)
    await client.create_group("g", GroupDefinition(topics=topics, max_lease=LONGEST, **options))
    for _ in range(2):
        test.include(subscriber(topics, group="g", concurrency=4, **options)(handle))
    await client.publish("t", b"hangs", key="hangs", headers={"tenant": "a"})
    for n in range(count):
        await client.publish("u", waiting, key=f"k{n}", headers={"tenant": "b"})
    await test.advance(20 * LONGEST)
    assert len(attempts(test, b"hangs")) >= 10
