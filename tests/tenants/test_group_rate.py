"""A group's rate holds for all members together, and starves none of them."""

from collections import Counter
from itertools import pairwise

import pytest

from holdfast import GroupDefinition, Record, Retry
from holdfast.cluster.group_definition import check, completed
from holdfast.cluster.state.later_fields import missing_feature
from holdfast.testing import TestBus
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition


def gaps(times):
    return [later - earlier for earlier, later in pairwise(times)]


def add_workers(bus, number, work=None, **options):
    """Start workers of the group `api`, and return the list of their calls, as (time, record)."""
    calls = []

    async def call(record: Record) -> None:
        calls.append((bus.clock.time(), record))
        if work is not None:
            await work(record)

    handler = bus.subscriber("jobs", group="api", **options)(call)
    for _ in range(number - 1):
        bus.include(handler)
    return calls


async def publish(bus, count):
    async with bus.transaction() as transaction:
        for number in range(count):
            transaction.publish(
                "jobs", number, str(number), headers={"customer": "big" if number < 25 else "small"}
            )


@pytest.mark.parametrize(
    "options",
    [
        {"ordering": "partition"},
        {"ordering": "partition", "concurrency": 3},
        {"ordering": "key", "concurrency": 4},
        {"ordering": "none", "fair_by": "customer"},
        {"ordering": "key", "semantics": "exactly_once"},
        {"ordering": "none", "semantics": "at_most_once"},
    ],
    ids=str,
)
async def test_all_workers_together_keep_the_rate_and_lose_no_attempt(options):
    async with TestBus() as bus:
        calls = add_workers(bus, 2, rate_limit="60/m", **options)
        await bus.settle()
        await publish(bus, 30)
        await bus.advance(9.5)
        assert len(calls) == 10
        assert min(gaps([time for time, _ in calls])) > 0.99
        assert {record.attempt for _, record in calls} == {1}
        if "fair_by" in options:
            assert b"small" in {record.header("customer") for _, record in calls}


async def test_retries_count_and_get_their_turn():
    async def fail_once(record):
        if record.attempt == 1 and record.key == b"0":
            raise ValueError("refused")

    async with TestBus() as bus:
        calls = add_workers(bus, 1, fail_once, ordering="none", rate_limit=1, retry=Retry(initial=0.1))
        bus.create_topic("jobs", 3, if_not_exists=True)
        await publish(bus, 30)
        await bus.advance(19.5)
        assert len(calls) == 20
        assert [record.attempt for _, record in calls if record.key == b"0"] == [1, 2]


@pytest.mark.parametrize("ordering", ["partition", "none"])
async def test_calls_do_not_crowd_together_after_a_slow_one(ordering):
    async with TestBus() as bus:

        async def stall(_):
            await bus.clock.sleep(10 if len(calls) == 1 else 0)

        calls = add_workers(bus, 1, stall, ordering=ordering, prefetch=20, rate_limit=2)
        await publish(bus, 30)
        await bus.advance(15)
        assert len(calls) >= 10
        assert min(gaps([time for time, _ in calls])) > 0.49


async def test_a_limit_is_named_as_the_bottleneck_and_changes_at_once(client, test):
    await client.create_topic("jobs")
    await publish(client, 30)
    calls = add_workers(test, 1, rate_limit="1/d")
    await test.advance(5)
    found = await client.diagnose_group("api")
    assert (len(calls), found.bottleneck) == (1, "rate limit")
    assert "29 records wait for the group's rate limit" in found.in_words()
    await client.put_group("api", GroupDefinition(topics="jobs", rate_limit=1))
    await test.advance(5.5)
    assert len(calls) == 7
    await client.put_group("api", GroupDefinition(topics="jobs"))
    await test.settle()
    assert len(calls) == 30


async def test_a_seek_and_a_named_replay_get_no_rate_of_their_own(client, test):
    await client.create_topic("jobs")
    await publish(client, 8)
    calls = add_workers(test, 1, rate_limit=1, on_replay="run")
    await test.advance(2.5)
    await client.seek_group("api", None, "earliest")
    await test.advance(8)
    await client.start_replay("fix", "api", start="earliest")
    await publish(client, 8)
    await test.advance(30)
    assert Counter(record.replay for _, record in calls) == {None: 19, "fix": 8}
    assert [record.replay for _, record in calls[11:19]].count(None) >= 4, "live records do not starve"
    assert min(gaps([time for time, _ in calls])) > 0.99


async def test_a_caller_of_receive_waits_for_the_rate(client, test):
    await client.create_topic("jobs")
    await publish(client, 8)
    await client.create_group("api", GroupDefinition(topics="jobs", ordering="none", rate_limit="6/m"))
    assert len(await client.receive("api", max_records=5)) == 1
    assert len(await client.receive("api", max_records=5, wait=0)) == 0
    await test.advance(10)
    assert len(await client.receive("api", max_records=5, wait=0)) == 1


def test_a_new_leader_allows_one_extra_burst():
    world = World({"t": 1})
    wanted = definition(ordering=bus_pb2.ORDERING_NONE, rate_limit=1, rate_limit_seconds=100)
    member = Client(world, "m", definition=wanted)
    world.publish("t", 0, *[b"a"] * 100)
    world.advance(10)
    assert len(member.seen) == 1
    world.lead()
    member.connect(member.handed)
    world.advance(10)
    assert len(member.seen) == 2


def test_a_client_that_knows_no_rate_limit_does_not_remove_it():
    has = check(definition(rate_limit=5, rate_limit_seconds=60))
    assert check(completed(definition(), has)) == has
    assert check(completed(definition(rate_limit=0), has)) == check(definition())


def test_the_limit_needs_feature_level_8():
    wanted = definition(rate_limit=5, rate_limit_seconds=60)
    assert missing_feature(wanted, 7).level == 8
    assert missing_feature(wanted, 8) is None


@pytest.mark.parametrize("limit", [{"rate_limit": 1}, {"fair_by": "customer", "tenant_rate": 1}], ids=str)
async def test_a_replay_says_that_the_limit_of_its_group_holds_it_back(client, test, limit):
    await client.create_topic("jobs")
    await publish(client, 8)
    add_workers(test, 1, ordering="none", on_replay="run", **limit)
    await test.advance(10)
    await client.start_replay("fix", "api", start="earliest")
    await test.advance(2.5)
    assert "waits for a limit of group api" in (await client.replay_info("fix")).reason


async def test_an_idle_worker_begins_a_retry_while_a_replay_and_a_tenant_wait_for_their_rates(client, test):
    async def work(record):
        if record.key == b"bad":
            await test.clock.sleep(50)
            raise ValueError

    await client.create_topic("jobs")
    await publish(client, 8)
    retry = Retry(attempts=None, initial=1, maximum=1)
    limits = {"ordering": "none", "fair_by": "key", "tenant_rate": "2/m"}
    calls = add_workers(test, 1, work, retry=retry, on_replay="run", **limits)
    await test.advance(1)
    await client.start_replay("fix", "api", start="earliest", rate="1/m")
    for key in ["busy"] * 30 + ["bad"]:
        await test.publish("jobs", b"", key)
    await test.advance(300)
    times = [time for time, record in calls if record.key == b"bad"]
    assert len(times) > 4
    assert max(gaps(times)) < 55
