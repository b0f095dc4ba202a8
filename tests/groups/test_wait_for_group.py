"""``wait_for_group`` returns when a group has finished the records before a cut, and no earlier."""

import pytest

import holdfast
from holdfast.errors import DeadlineExceededError, InvalidArgumentError, UnknownGroupError
from holdfast.testing import TestBus


def work_slowly(test, topics, **options):
    """Add a handler that sleeps for as many seconds as its record says, and return its finished values."""
    done = []

    @test.subscriber(topics, group="g", **options)
    async def work(seconds: int) -> None:
        await test.clock.sleep(seconds)
        done.append(seconds)

    return done


async def test_it_waits_for_every_partition_but_not_for_records_after_the_cut(client, test):
    done = work_slowly(test, ["a", "b"], concurrency=8)
    for seconds in (1, 2, 3):
        await client.publish("a", seconds, key=str(seconds))
    await client.publish("b", 20)
    cut = await client.cut()
    await client.publish("a", 1_000, key="1")
    lags = await client.wait_for_group("g", until=str(cut), timeout=60)
    assert (sorted(done), sum(lag.records for lag in lags)) == ([1, 2, 3, 20], 1)
    assert test.clock.time() < 22
    with pytest.raises(DeadlineExceededError, match="group 'g' has up to 1 earlier records left; check"):
        await client.wait_for_group("g", timeout=5)


async def test_it_ends_although_the_lag_is_never_zero(client, test):
    @client.subscriber("t", group="g")
    async def work(number: int) -> None:
        await test.clock.sleep(1)
        await client.publish("t", number + 1)

    await client.publish("t", 0)
    assert sum(lag.records for lag in await client.wait_for_group("g", timeout=10)) == 1


async def test_later_records_that_are_finished_do_not_hide_an_earlier_one(client, test):
    done = work_slowly(test, "t", ordering="none", concurrency=4)
    await client.publish("t", 10, key="k")
    cut = await client.cut()
    await client.publish_many("t", [0, 0], ["k", "k"])
    await client.wait_for_group("g", until=cut, timeout=60)
    assert done == [0, 0, 10]


@pytest.mark.parametrize("dead_letter", ["dead", None])
async def test_dead_letters_and_filtered_records_are_finished_but_parked_ones_are_not(dead_letter):
    async with TestBus() as test:

        @test.subscriber("t", group="g", dead_letter=dead_letter, where="json.n == 1", ordering="none")
        async def work(_: dict) -> None:
            raise holdfast.RejectRecord("no")

        for number in (1, 2):
            await test.publish("t", {"n": number}, key=str(number))
        if dead_letter:
            await test.wait_for_group("g", until=await test.cut())
            assert len(test.dead_letters("dead")) == 1
        else:
            with pytest.raises(DeadlineExceededError, match="it has parked 1"):
                await test.wait_for_group("g", timeout=3)


async def test_a_cut_that_retention_has_passed_leaves_nothing_to_wait_for(client, test):
    await client.create_topic("t", partitions=2, retention="1h")
    await client.create_group("g", holdfast.GroupDefinition(topics=["t"], start="earliest"))
    await client.publish("t", b"old")
    cut = await client.cut()
    await client.publish("t", b"removed")
    await test.advance("2h")
    await client.publish("t", b"new")
    assert sum(lag.records for lag in await client.wait_for_group("g", until=cut)) == 1


async def test_wrong_arguments_are_refused(client, test):
    work_slowly(test, "t")
    with pytest.raises(UnknownGroupError):
        await client.wait_for_group("typo")
    for name, until in (("", None), ("g", "10m"), ("g", holdfast.Cut("ab" * 16, 1))):
        with pytest.raises(InvalidArgumentError):
            await client.wait_for_group(name, until=until)


def test_a_blocking_client_runs_plain_handlers_while_it_waits():
    bus, done = holdfast.connect_sync("broker.invalid:7450", lazy=True), []

    @bus.subscriber("t", group="g")
    def work(number: int, record: holdfast.Record) -> None:
        if record.attempt == 1:
            raise OSError
        done.append(number)

    with TestBus(bus) as test:
        bus.publish("t", 1)
        bus.wait_for_group("g", until=bus.cut())
        assert done == [1]
        bus.publish("t", 2)
        test.wait_for_group("g")
        assert done == [1, 2]
