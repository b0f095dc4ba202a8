"""A filter that a handler has set ends when a deploy removes its `where=`."""

from __future__ import annotations

import asyncio

import pytest

from holdfast import GroupDefinition, Record
from holdfast.client.consuming import member_core
from holdfast.client.handlers import starting
from holdfast.client.handlers.groups.group_setup import GroupSetup
from holdfast.cluster.delivery.group.store import filter_decision
from tests.apply.kit import apply, passes
from tests.filters.levels import set_level
from tests.support.sim_stage import play

EU = "headers.region == 'eu'"
KINDS = [
    {"ordering": "partition"},
    {"ordering": "key"},
    {"ordering": "key", "fair_by": "key"},
    {"ordering": "none"},
]


class Deploys:
    """Starts workers of one group, and notes the regions of the records that each kind of worker handles."""

    def __init__(self, bus, test):
        self.bus, self.test, self.old, self.new = bus, test, [], []

    async def start(self, where=None, **options):
        @self.test.subscriber("orders", group="g", where=where, **options)
        async def ship(region: str):
            (self.old if where else self.new).append(region)

        member = self.test.members[-1]
        await self.test.advance(10)
        return member

    async def stop(self, member):
        self.test.stop(member)
        await self.test.advance(10)

    async def publish(self):
        for region in ("eu", "us"):
            for key in "abcd":
                await self.bus.publish("orders", region, key=key, headers={"region": region})
        await self.test.advance(10)

    async def filter(self):
        return (await self.bus.group("g")).definition.where


@pytest.fixture
async def deploys(client, test):
    async with client:
        await client.create_topic("orders", partitions=2)
        yield Deploys(client, test)


@pytest.mark.parametrize("options", KINDS, ids=str)
async def test_a_rolling_deploy_skips_nothing_and_sends_old_workers_only_matches(deploys, options, caplog):
    old = await deploys.start(EU, **options)
    await deploys.start(**options)
    await deploys.publish()
    deploys.test.restart_broker()
    await deploys.test.advance(100)
    assert (await deploys.filter(), deploys.old + deploys.new) == (EU, ["eu"] * 4)
    assert any(
        "still names it" in it.message for it in caplog.records if it.name.startswith("holdfast.client")
    )
    await deploys.stop(old)
    assert (await deploys.filter(), deploys.new.count("us"), "us" in deploys.old) == (None, 4, False)
    assert "--where none" not in caplog.text


async def test_each_worker_logs_the_wait_at_once_also_with_release_1_4(deploys, caplog, monkeypatch):
    def warnings():
        logged = [it.message for it in caplog.records if it.name.startswith("holdfast.client")]
        return sum("still names it" in text for text in logged)

    # Of the notices about filters, a client of release 1.4 logs only this one.
    monkeypatch.setattr(member_core, "_LOGGED_NOTICES", ("FILTER_FAILS",))
    old = await deploys.start(EU)
    await deploys.start()
    assert warnings() == 2
    await deploys.start()
    assert warnings() == 3
    await deploys.stop(old)
    await deploys.start()
    assert warnings() == 3


async def test_the_backlog_from_between_two_releases_is_not_filtered(deploys):
    await deploys.stop(await deploys.start(EU))
    await deploys.publish()
    await deploys.start()
    assert sorted(deploys.new) == ["eu"] * 4 + ["us"] * 4
    assert (await deploys.bus.group("g")).definition.max_unacked == 50_000


@pytest.mark.parametrize("is_rolling", [False, True])
async def test_a_named_replay_skips_nothing_that_the_new_workers_want(deploys, is_rolling):
    bus, test = deploys.bus, deploys.test
    old = await deploys.start(EU)
    await deploys.publish()
    if not is_rolling:
        await deploys.stop(old)
        test.restart_broker()
    await bus.start_replay("again", "g", start="earliest")
    await deploys.start(on_replay="run")
    if is_rolling:
        await deploys.stop(old)
    await test.advance(10)
    assert sorted(deploys.new) == ["eu"] * 4 + ["us"] * 4
    assert (await bus.replay_info("again")).state == "done"


async def test_a_named_replay_does_not_wait_for_the_filter_of_an_operator(deploys):
    await deploys.bus.create_group("g", GroupDefinition(topics="orders", where=EU))
    await deploys.start(on_replay="run")
    await deploys.publish()
    await deploys.bus.start_replay("again", "g", start="earliest")
    await deploys.test.advance(10)
    assert (deploys.new, (await deploys.bus.replay_info("again")).state) == (["eu"] * 8, "done")


async def test_a_filter_ends_although_the_dead_letter_topic_was_deleted(deploys):
    await deploys.bus.create_topic("dead")
    await deploys.stop(await deploys.start(EU, dead_letter="dead"))
    await deploys.bus.delete_topic("dead")
    await deploys.start()
    await deploys.publish()
    assert (await deploys.filter(), len(deploys.new)) == (None, 8)


async def test_a_refused_end_of_a_filter_harms_no_member_that_has_defined_the_group(deploys, monkeypatch):
    change, refused = filter_decision._change, []

    async def lacks_grant(setup, *_):
        setup.creates_by_joining = True

    def outdated_once(*arguments, **options):
        found = change(*arguments, **options)
        if not (found.op.definition.where or refused):
            found.op.replaces -= 1
            refused.append(found)
        return found

    monkeypatch.setattr(filter_decision, "_change", outdated_once)
    monkeypatch.setattr(GroupSetup, "_create", lacks_grant)
    old = await deploys.start(EU)
    await deploys.start()
    await deploys.stop(old)
    assert (len(refused), await deploys.filter()) == (1, None)


async def test_a_restart_of_the_only_new_worker_skips_nothing(deploys):
    old = await deploys.start(EU)
    new = await deploys.start()
    await deploys.publish()
    await deploys.stop(new)
    await deploys.start()
    await deploys.test.advance(100)
    await deploys.stop(old)
    assert (deploys.new.count("us"), "us" in deploys.old) == (4, False)


@pytest.mark.parametrize("changes_leader", [False, True])
@pytest.mark.parametrize("options", KINDS, ids=str)
async def test_records_wait_however_long_the_new_workers_are_away(deploys, options, changes_leader):
    old = await deploys.start(EU, **options)
    await deploys.stop(await deploys.start(**options))
    if changes_leader:
        deploys.test.restart_broker()
    await deploys.publish()
    await deploys.stop(old)
    old = await deploys.start(EU, **options)
    await deploys.test.advance(200)
    assert (await deploys.bus.diagnose_group("g")).bottleneck == "ending filter"
    await deploys.start(**options)
    await deploys.stop(old)
    assert (deploys.new.count("us"), "us" in deploys.old) == (4, False)


def test_the_commands_name_the_wait_and_give_a_deploy_up(commands):
    bus, test = commands.bus, commands.test
    bus.create_topic("orders", partitions=1)
    for where in (EU, None):

        @test.subscriber("orders", group="g", where=where)
        def ship(order: bytes): ...

        test.advance(10)
    test.stop(test.members[-1])
    bus.publish("orders", b"", headers={"region": "us"})
    test.advance(100)
    described = " ".join(commands("group describe g").out.split())
    assert "a deploy has dropped the group's filter" in described
    assert "`holdfast group resume g`" in described
    for line in ("group pause g", "group resume g", "group update g --ack-timeout 9s"):
        commands(line)
        test.advance(2)
    assert (bus.lag("g")[0].records, bus.group("g").filter_stays) == (1, False)
    assert "skips records again" in commands("group resume g").out
    test.advance(2)
    assert bus.lag("g")[0].records == 0
    commands(f'group update g --where "{EU}"')
    assert bus.group("g").filter_stays


async def test_a_deploy_that_is_given_up_leaves_the_filter_at_work(deploys):
    await deploys.start(EU)
    new = await deploys.start()
    await deploys.publish()
    await deploys.stop(new)
    await deploys.bus.resume_group("g")
    await deploys.test.advance(2)
    assert sum(each.records for each in await deploys.bus.lag("g")) == 0
    assert (await deploys.filter(), deploys.old + deploys.new) == (EU, ["eu"] * 4)


@pytest.mark.parametrize("is_last_release", [False, True])
async def test_a_rollback_brings_the_filter_back(deploys, monkeypatch, is_last_release):
    await deploys.stop(await deploys.start(EU))
    new = await deploys.start()
    assert await deploys.filter() is None
    if is_last_release:
        monkeypatch.setattr(starting, "named_filter", lambda *_: None)
    await deploys.start(EU, ack_timeout=9)
    await deploys.publish()
    assert await deploys.filter() == EU
    assert sum(each.records for each in await deploys.bus.lag("g")) == 4
    await deploys.stop(new)
    await deploys.test.advance(60)
    assert sum(each.records for each in await deploys.bus.lag("g")) == 0
    assert deploys.old + deploys.new == ["eu"] * 4


async def test_a_crash_of_the_new_workers_after_an_old_one_has_returned_is_no_rollback(deploys):
    await deploys.stop(await deploys.start(EU))
    new = await deploys.start()
    old = await deploys.start(EU)
    deploys.test.kill(new)
    await deploys.publish()
    await deploys.test.advance(200)
    assert (await deploys.bus.diagnose_group("g")).bottleneck == "ending filter"
    await deploys.start()
    await deploys.stop(old)
    assert (deploys.new.count("us"), "us" in deploys.old) == (4, False)


async def test_the_filter_of_an_operator_stays_even_if_a_handler_has_named_it(deploys, caplog):
    await deploys.bus.create_group("g", GroupDefinition(topics="orders", where=EU))
    await deploys.stop(await deploys.start(EU))
    await deploys.start()
    await deploys.publish()
    assert (await deploys.filter(), deploys.new) == (EU, ["eu"] * 4)
    assert "--where none" in caplog.text


async def test_an_operator_takes_a_filter_over_by_changing_it(deploys):
    await deploys.stop(await deploys.start("key == 'a'"))
    await deploys.bus.put_group("g", GroupDefinition(topics="orders", where=EU))
    await deploys.start()
    assert await deploys.filter() == EU


@pytest.mark.parametrize("by", ["apply", "put_group", "create_group"])
async def test_an_operator_takes_a_filter_over_by_naming_the_same_text(deploys, by):
    bus, text = deploys.bus, f'groups.g = {{topics = "orders", where = "{EU}"}}'
    await deploys.stop(await deploys.start(EU))
    if by == "apply":
        assert len(await apply(bus, text)) == 1
        assert await passes(bus, text, strict=False, names=())
    else:
        await getattr(bus, by)("g", (await bus.group("g")).definition)
    await deploys.stop(await deploys.start(EU))
    await deploys.start()
    assert await deploys.filter() == EU


async def test_a_file_that_omits_the_filter_leaves_it_to_the_handlers(deploys):
    await deploys.stop(await deploys.start(EU))
    assert len(await apply(deploys.bus, 'groups.g = {topics = "orders", ack_timeout = "9s"}')) == 1
    await deploys.start()
    assert await deploys.filter() is None


async def test_an_old_filter_stays_until_a_handler_has_named_it(deploys):
    set_level(deploys.test, 11)
    await deploys.stop(await deploys.start(EU))
    for level in (11, 12):
        set_level(deploys.test, level)
        new = await deploys.start()
        await deploys.publish()
        await deploys.stop(new)
    assert (await deploys.filter(), deploys.new) == (EU, ["eu"] * 8)
    await deploys.stop(await deploys.start(EU))
    await deploys.start()
    assert await deploys.filter() is None


async def test_workers_of_the_last_release_keep_a_filter_and_never_drop_it(deploys, monkeypatch):
    await deploys.stop(await deploys.start(EU))
    with monkeypatch.context() as patch:
        patch.setattr(starting, "named_filter", lambda *_: None)
        await deploys.start()
        await deploys.publish()
        assert (await deploys.filter(), deploys.new) == (EU, ["eu"] * 4)
        old = await deploys.start(EU)
    await deploys.start()
    assert await deploys.filter() == EU
    await deploys.stop(old)
    assert await deploys.filter() is None


async def test_a_handler_without_a_filter_does_not_end_that_of_its_own_worker(deploys):
    await deploys.bus.create_topic("returns")

    @deploys.test.subscriber("orders", group="g", where=EU)
    async def ship(order: Record): ...

    @deploys.test.subscriber("returns", group="g")
    async def refund(order: Record): ...

    await deploys.publish()
    assert sum(each.records for each in await deploys.bus.lag("g")) == 0


def test_a_deploy_on_three_brokers():
    async def story(bus, worker):
        old_worker = worker("a", where=EU)
        old = await old_worker.__aenter__()
        async with worker("a") as new:
            for key in "abcd":
                await bus.publish("a", "us", key=key, headers={"region": "us"})
            await asyncio.sleep(10)
            assert old + new == []
            await old_worker.__aexit__(None, None, None)
            await asyncio.sleep(3)
            assert (old, new) == ([], ["us"] * 4)
        assert (await bus.group("g")).definition.where is None

    play(story)


def test_a_rolling_rollback_on_three_brokers_needs_no_command():
    async def story(bus, worker):
        async with worker("a", where=EU):
            await asyncio.sleep(10)
        new_worker = worker("a")
        await new_worker.__aenter__()
        await asyncio.sleep(10)
        assert (await bus.group("g")).definition.where is None
        async with worker("a", where=EU) as old:
            await asyncio.sleep(10)
            await new_worker.__aexit__(None, None, None)
            for region in ("us", "eu"):
                await bus.publish("a", region, key="k", headers={"region": region})
            await asyncio.sleep(70)
            assert old == ["eu"]

    play(story)
