"""The topics of a group take turns with their due retries."""

from collections import Counter

import pytest

from holdfast import ParkRecord, Record, Retry
from holdfast.testing import TestBus


@pytest.mark.parametrize("partitions", [1, 40])
@pytest.mark.parametrize("options", [{"ordering": "none"}, {"ordering": "key", "fair_by": "key"}], ids=str)
async def test_due_retries_do_not_wait_for_the_older_ones_of_another_topic(options, partitions):
    async with TestBus() as bus:
        bus.create_topic("bulk", partitions)
        bus.create_topic("urgent", 1)
        began, sent = bus.clock.time(), []

        @bus.subscriber(["bulk", "urgent"], group="g", rate_limit="2/s", **options)
        async def send(record: Record):
            due = began + (30 if record.topic == "bulk" else 32)
            if bus.clock.time() < due:
                raise ParkRecord(due - bus.clock.time(), "429")
            sent.append(record.topic)

        for n in range(43):
            await bus.publish("bulk" if n < 40 else "urgent", b"x", key=str(n))
        await bus.advance(60)
        first = sent.index("urgent")
        assert first <= 6
        assert sent[first : first + 6] == ["urgent", "bulk"] * 3
        assert len(sent) == 43


async def test_tenants_whose_rates_alternate_get_their_retries_in_each_topic():
    async with TestBus() as bus:
        calls = Counter()
        for topic in "ab":
            bus.create_topic(topic, 1)
        retry = Retry(attempts=0, initial=0.1, maximum=0.1, jitter=0)

        @bus.subscriber(["a", "b"], group="g", ordering="none", fair_by="who", tenant_rate="1/s", retry=retry)
        async def fail(record: Record):
            calls[record.topic, record.value] += 1
            raise ValueError("never")

        for tenant in "xy":
            for topic in "ab":
                await bus.publish(topic, tenant.encode(), headers={"who": tenant})
            await bus.advance(0.5)
        await bus.advance(30)
        assert len(calls) == 4
        assert min(calls.values()) >= 8, calls


async def test_quick_retries_do_not_each_wait_for_a_hanging_retry_of_another_topic():
    async with TestBus() as bus:
        done, retry = [], Retry(attempts=0, initial=1, maximum=1, jitter=0)
        for topic in ("hanging", "quick"):
            bus.create_topic(topic, 1)
            for _ in range(40):
                await bus.publish(topic, b"x")

        @bus.subscriber(["hanging", "quick"], group="g", ordering="none", concurrency=1, retry=retry)
        async def handle(record: Record):
            if record.attempt == 1:
                raise ValueError("not yet")
            await bus.clock.sleep(30 if record.topic == "hanging" else 0.05)
            done.append(record.topic)

        await bus.advance(65)
        assert done.count("quick") == 40
        assert "hanging" in done


async def test_one_record_that_always_hangs_does_not_keep_overtaking_older_retries():
    async with TestBus() as bus:
        retried, retry = [], Retry(attempts=0, initial=1, maximum=1, jitter=0)
        for topic, count in (("slow", 6), ("hanging", 1)):
            bus.create_topic(topic, 1)
            for _ in range(count):
                await bus.publish(topic, b"x")

        @bus.subscriber(["hanging", "slow"], group="g", ordering="none", concurrency=1, retry=retry)
        async def handle(record: Record):
            if record.attempt > 1:
                retried.append(record.topic)
                await bus.clock.sleep(30)
            if record.attempt == 1 or record.topic == "hanging":
                raise ValueError("no answer")

        await bus.advance(7 * 30)
        assert Counter(retried) == {"slow": 6, "hanging": 1}
