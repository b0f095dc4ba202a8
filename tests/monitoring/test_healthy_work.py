"""Long jobs, postponed records, pauses and limits need nobody, while hangs and failures do."""

import asyncio

import pytest

import holdfast
from holdfast import Breaker, Context, GroupDefinition, ParkRecord, Retry, RetryLater
from holdfast.operations.checkup import check_up
from holdfast.testing import TestBus

orderings = pytest.mark.parametrize("ordering", ["partition", "key", "none"])
#: Rare heartbeats keep an hour of virtual time cheap.
QUIET = {"group": "g", "ack_timeout": 120}


@pytest.fixture
async def world():
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test, bus:
        await bus.create_topic("t", partitions=1)
        yield test, bus


async def findings(bus):
    return [each.kind for each in (await check_up(bus, limit=3)).findings]


async def statuses(bus):
    return [each.status for each in await bus.stuck_records("g", held_for=0.001)]


@pytest.mark.parametrize(
    "options",
    [{"ordering": "none"}, {"semantics": "exactly_once"}],
)
@pytest.mark.release
async def test_a_job_runs_within_its_timeout_also_under_a_new_leader(world, options):
    test, bus = world

    @test.subscriber("t", timeout=900, **QUIET, **options)
    async def work(value: int):
        await asyncio.sleep(800)

    await bus.publish("t", 1, key="ada")
    for _ in range(2):
        await test.advance(340)
        assert (await statuses(bus), await findings(bus)) == (["running"], [])
        test.restart_broker()


async def test_all_records_of_a_batch_are_running(world):
    test, bus = world

    @test.subscriber("t", timeout=900, batch=10, **QUIET)
    async def work(values: list[int]):
        await asyncio.sleep(800)

    await bus.publish_many("t", range(10))
    await test.advance(340)
    assert await findings(bus) == []


@pytest.mark.parametrize("leader_changes", [False, True])
async def test_a_hang_without_a_declared_time_is_stuck_while_other_calls_succeed(world, leader_changes):
    test, bus = world

    @test.subscriber("t", ordering="key", concurrency=2, **QUIET)
    async def work(value: int):
        await asyncio.sleep(0 if value else 10_000)

    await bus.publish("t", 0, key="ada")
    await test.advance(240)
    assert await findings(bus) == []
    if leader_changes:
        test.restart_broker()
    for _ in range(4):
        await bus.publish("t", 1, key="bob")
        await test.advance(80)
    (found,) = (await check_up(bus, limit=3)).findings
    assert (found.title[:22], found.command) == ("Key ada has been stuck", "holdfast group describe g")
    words = (await bus.diagnose_group("g")).in_words()
    assert words.startswith("No record waits for a worker, but 1 record is stuck. The oldest is t[0]@0.")


async def test_an_extension_declares_a_time(world):
    test, bus = world

    @test.subscriber("t", **QUIET)
    async def work(value: int, context: Context):
        context.extend(600)
        await asyncio.sleep(10_000)

    await bus.publish("t", 1)
    await test.advance(550)
    assert await findings(bus) == []
    await test.advance(100)
    assert await findings(bus) == ["stuck"]


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_the_wait_of_a_prefetched_record_does_not_count_as_its_call(world, semantics):
    test, bus = world
    await bus.publish_many("t", range(3))
    definition = GroupDefinition(topics=["t"], semantics=semantics, ack_timeout=120)
    async with bus.join("g", definition, call_timeout=600) as member:
        records = aiter(member)
        for _ in range(2):
            record = await anext(records)
            await test.advance(500)
            assert await statuses(bus) == ["running"]
            if semantics == "exactly_once":
                async with bus.transaction() as transaction:
                    transaction.consume(record)
            else:
                await record.ack()
        await test.advance(700)
        assert await statuses(bus) == ["stuck"]


@orderings
@pytest.mark.parametrize("error", [RetryLater(600), ParkRecord(delay=600)])
async def test_postponed_records_and_those_behind_them_are_waiting(world, ordering, error):
    test, bus = world

    @test.subscriber("t", ordering=ordering, **QUIET)
    async def work(value: int):
        raise error

    await bus.publish_many("t", range(8), list("abcdabcd"))
    for _ in range(2):
        await test.advance(1000)
        assert (set(await statuses(bus)), await findings(bus)) == ({"waiting"}, [])
        words = (await bus.diagnose_group("g")).in_words()
        assert "which its handler has postponed" in words or "the handlers postpone their records" in words
        test.restart_broker()


@pytest.mark.parametrize("ordering", ["key", "none"])
@pytest.mark.parametrize(
    "error", [RetryLater(5), ParkRecord(5), ParkRecord()], ids=["retry", "park", "for good"]
)
async def test_more_workers_help_only_once_the_calls_are_no_longer_postponed(world, ordering, error):
    test, bus = world
    refuses = True

    @test.subscriber("t", ordering=ordering, concurrency=2, **QUIET)
    async def work(value: int):
        await bus.clock.sleep(4)
        if refuses:
            raise error

    await bus.publish_many("t", range(200), range(200))
    for _ in range(3):
        await test.advance(9)
        found = await bus.diagnose_group("g")
        assert (found.bottleneck, found.postponed_share, found.more_workers_help) == ("postponing", 1, False)
    refuses = False
    await test.advance(30)
    assert (await bus.diagnose_group("g")).more_workers_help


async def test_earlier_postponed_calls_do_not_hide_workers_that_are_busy_with_long_jobs(world):
    test, bus = world
    refusals = [ParkRecord(5) for _ in range(3)]

    @test.subscriber("t", ordering="none", concurrency=2, timeout=3600, **QUIET)
    async def work(value: int):
        if refusals:
            raise refusals.pop()
        await bus.clock.sleep(3000)

    await bus.publish_many("t", range(50))
    await test.advance(110)
    assert (await bus.diagnose_group("g")).bottleneck == "postponing"
    await test.advance(20)
    found = await bus.diagnose_group("g")
    assert (found.more_workers_help, found.postponed_share) == (True, 0)


async def test_one_record_that_is_polled_often_does_not_hide_busy_workers(world):
    test, bus = world
    await bus.create_group("g", GroupDefinition(topics="t", ordering="none"))
    await bus.publish_many("t", range(2))
    async with bus.join("g", max_in_flight=1) as member:
        records = aiter(member)
        await (await anext(records)).ack()
        for _ in range(5):
            await (await anext(records)).nack(delay=0)
        await bus.publish_many("t", range(50))
        await test.advance(1)
        assert (await bus.diagnose_group("g")).more_workers_help


async def test_a_record_that_is_postponed_for_ever_is_stuck_after_an_hour(world):
    test, bus = world

    @test.subscriber("t", **QUIET)
    async def work(value: int):
        raise RetryLater(200)

    await bus.publish("t", 1)
    await test.advance(3500)
    assert await findings(bus) == []
    await test.advance(200)
    assert await findings(bus) == ["stuck"]


@pytest.mark.parametrize(("attempts", "early"), [(0, ["stuck"]), (9, [])])
async def test_a_policy_with_a_limit_has_a_minute_before_its_record_is_stuck(world, attempts, early):
    test, bus = world

    @test.subscriber("t", retry=Retry(attempts=attempts, jitter=0), dead_letter="dead", **QUIET)
    async def work(value: int):
        raise ValueError

    await bus.publish("t", 1)
    for seconds in (5, 50):
        await test.advance(seconds)
        assert [each for each in await findings(bus) if each != "outage"] == early
    await test.advance(6)
    assert "stuck" in await findings(bus)


async def test_older_waiting_records_hide_neither_a_failing_record_nor_a_late_one(world):
    test, bus = world

    @test.subscriber("t", ordering="key", retry=Retry(initial=20), **QUIET)
    async def work(value: int):
        raise RetryLater(3600) if value else ValueError

    await bus.publish("t", 1, key="ada")
    await test.advance(100)
    await bus.publish("t", 0, key="bob")
    await test.advance(1)
    assert (await statuses(bus), await findings(bus)) == (["retrying", "waiting"], [])
    await test.advance(100)
    assert (await statuses(bus), await findings(bus)) == (["stuck", "waiting"], ["stuck"])
    await bus.discard_record("g", "t[0]@1")
    test.kill(test.members[0])
    await bus.publish("t", 1, key="cy")
    await test.advance(70)
    assert await findings(bus) == ["group_behind"]
    assert (await bus.diagnose_group("g")).overdue_seconds == pytest.approx(70, abs=2)


async def test_healthy_groups_that_are_further_behind_hide_no_late_group(world):
    test, bus = world
    await bus.publish("t", 1)
    for name in "abcdefg":
        await bus.create_group(name, GroupDefinition(topics=["t"], ack_timeout=3600))
        await bus.receive(name)
    await bus.create_topic("u")
    await bus.create_group("late", GroupDefinition(topics=["u"]))
    await test.advance(10)
    await bus.publish("u", 1)
    await test.advance(100)
    assert [each.title[:13] for each in (await check_up(bus, limit=3)).findings] == ["Group late is"]


@pytest.mark.parametrize("limit", [{"rate_limit": "2/m"}, {"fair_by": "key", "tenant_rate": "2/m"}])
async def test_a_backlog_behind_a_limit_is_on_time_while_a_worker_lives(world, limit):
    test, bus = world

    @test.subscriber("t", ordering="none", **QUIET, **limit)
    async def work(value: int):
        pass

    await bus.publish_many("t", range(50), ["ada"] * 50)
    await test.advance(400)
    assert await findings(bus) == []
    test.kill(test.members[0])
    await test.advance(20)
    assert await findings(bus) == ["group_behind"]


@pytest.mark.parametrize("breaker", [False, True])
async def test_a_pause_is_healthy_unless_a_breaker_causes_it(world, breaker):
    test, bus = world
    async with bus.join("g", GroupDefinition(topics=["t"], ack_timeout=120)) as member:
        await test.settle()
        member.pause(breaker=breaker)
        await test.settle()
        await bus.publish("t", 1)
        await test.advance(400)
        assert await findings(bus) == (["outage", "group_behind"] if breaker else [])


async def test_postponements_that_open_a_breaker_are_an_outage(world):
    test, bus = world

    @test.subscriber("t", ordering="none", breaker=Breaker(failures=3, rest=300), **QUIET)
    async def work(value: int):
        raise RetryLater(5)

    await bus.publish_many("t", range(9))
    await test.advance(100)
    assert await findings(bus) == ["outage", "group_behind"]


@orderings
async def test_the_diagnosis_names_a_topic_that_no_worker_reads(world, ordering):
    test, bus = world
    await bus.create_topic("refunds")
    await bus.create_group("g", GroupDefinition(topics=["t", "refunds"], ordering=ordering))

    @test.subscriber("t", group="g", ordering=ordering)
    async def work(value: int):
        pass

    await bus.publish_many("refunds", range(3))
    await test.advance(5)
    found = await bus.diagnose_group("g")
    assert (found.bottleneck, found.more_workers_help) == ("no members", True)
    assert found.in_words().startswith("No worker reads topic refunds, in which 3 records wait")


@pytest.mark.release
@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_jobs_of_four_minutes_in_several_ordered_partitions_are_never_stuck(world, semantics):
    test, bus = world
    await bus.create_topic("u", partitions=3)
    ends = asyncio.Semaphore(0)

    @test.subscriber("u", ordering="partition", semantics=semantics, **QUIET)
    async def work(value: int):
        await ends.acquire()

    for key in "abcdef":
        await bus.publish_many("u", range(2), [key] * 2)
        await test.advance(2)
    for _ in range(12):
        await test.advance(240)
        assert set(await statuses(bus)) == {"running"}
        ends.release()
        await asyncio.sleep(0)
