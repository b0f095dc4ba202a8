"""Several handlers, workers and operators define one group, and none undoes another."""

import asyncio
import logging

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast import GroupDefinition, Retry, subscriber
from holdfast.cli.app import app
from holdfast.client.handlers.groups.group_setup import GroupSetup
from holdfast.client.transport.connection import Connection
from holdfast.errors import FailedPreconditionError, GroupConflictError, PermissionDeniedError
from holdfast.operations.checkup import check_up
from holdfast.testing import TestBus
from holdfast.v1.methods import Groups
from tests.apply.kit import apply, empty_cluster
from tests.support.sim_stage import play

TOPICS = [f"t{n:02}" for n in range(14)]


def handler(topic, seen, **options):
    async def handle(record: holdfast.Record):
        seen.append(record.value.decode())

    handle.__qualname__ = handle.__name__ = f"on_{topic}"
    return subscriber(topic, group="g", **options)(handle)


@pytest.fixture
def before_put(monkeypatch):
    """Give a list of coroutine functions, of which each PutGroup first runs and removes one."""
    hooks, call, running = [], Connection.call, []

    async def hooked(self, method, *given, **named):
        if method is Groups.PutGroup and hooks and not running:
            running.append(hooks.pop(0))
            try:
                await running[0]()
            finally:
                running.clear()
        return await call(self, method, *given, **named)

    monkeypatch.setattr(Connection, "call", hooked)
    return hooks


@pytest.fixture
def command(client, monkeypatch):
    async def run(*words):
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(
            "holdfast.cli.framework.session.with_client",
            lambda _, work: asyncio.run_coroutine_threadsafe(work(client), loop).result(),
        )
        result = await asyncio.to_thread(CliRunner().invoke, app, words)
        assert result.exit_code == 0, result.output
        return result.output

    return run


async def fill(bus, topics):
    for topic in topics:
        await bus.create_topic(topic)
        await bus.publish(topic, f"old {topic}")


async def topics_of(bus):
    return list((await bus.group("g")).definition.topics)


@pytest.mark.parametrize(("start", "old"), [("earliest", 14), ("latest", 0)])
async def test_a_worker_creates_its_group_once_and_logs_the_old_records(client, test, caplog, start, old):
    caplog.set_level(logging.INFO)
    seen = []
    await fill(client, TOPICS)
    await test.advance(610)
    for topic in TOPICS:
        client.include(handler(topic, seen, start=start))
    await test.settle()
    assert await topics_of(client) == TOPICS
    assert len(seen) == len(set(seen)) == old
    (created,) = [each for each in caplog.records if "created it" in each.message]
    assert f"with {old} old records" in created.message
    assert not [each for each in caplog.records if each.levelno >= logging.WARNING]


async def test_a_worker_adds_all_topics_in_one_change_and_the_first_option_wins(client, test, caplog):
    await fill(client, TOPICS)
    await client.create_group("g", GroupDefinition(topics=TOPICS[0]))
    for n, topic in enumerate(TOPICS):
        client.include(handler(topic, [], retry=Retry(initial=2 if n == 13 else 3)))
    await test.settle()
    assert await topics_of(client) == TOPICS
    assert (await client.group("g")).definition.retry.initial == 3
    assert (caplog.text.count(" changed "), caplog.text.count("created it")) == (1, 0)
    assert caplog.text.count("earlier handler's") == 1
    assert "on_t13 runs with an earlier handler's retry.initial=3" in caplog.text


def test_a_handler_does_not_wait_for_the_missing_topic_of_another():
    async def story(bus, _):
        seen = []
        for topic in ("later", "a"):
            bus.include(handler(topic, seen))
        running = asyncio.ensure_future(bus.run(signals=False))
        await bus.publish("a", "a")
        await asyncio.sleep(2)
        assert seen == ["a"]
        await fill(bus, ["later"])
        await asyncio.sleep(2)
        assert seen == ["a", "old later"]
        bus.stop()
        await running

    play(story)


async def test_a_worker_without_the_grant_to_manage_creates_its_group_by_joining(
    client, test, before_put, caplog
):
    async def deny():
        raise PermissionDeniedError("app may not manage group g")

    caplog.set_level(logging.INFO)
    before_put.append(deny)
    seen = []
    await fill(client, "a")
    client.include(handler("a", seen))
    await test.settle()
    assert seen == ["old a"]
    assert "created it, with 1 old record " in caplog.text


@pytest.mark.parametrize("semantics", ["at_least_once", "at_most_once"])
def test_a_worker_without_the_grant_to_manage_creates_its_group_for_all_its_handlers(
    before_put, caplog, semantics
):
    async def deny():
        raise PermissionDeniedError("app may not manage group g")

    async def story(bus, _):
        before_put.extend([deny] * 10)
        seen = {"a": [], "b": []}
        for topic, its_own in seen.items():
            await bus.publish(topic, topic)
            bus.include(handler(topic, its_own, semantics=semantics))
        running = asyncio.ensure_future(bus.run(signals=False))
        await asyncio.sleep(1)
        assert seen == {"a": ["a"], "b": ["b"]}
        assert len((await bus.group("g")).members) == 2
        bus.stop()
        await running

    caplog.set_level(logging.INFO)
    play(story)
    assert caplog.text.count("created it, with 2 old records ") == 1


@pytest.mark.parametrize("writer", ["worker", "update", "apply"])
async def test_no_writer_undoes_a_change_between_its_read_and_its_write(
    client, test, before_put, command, writer
):
    await fill(client, "abc")
    await client.create_group("g", GroupDefinition(topics="a"))
    before_put.append(lambda: client.put_group("g", GroupDefinition(topics=["a", "b"])))
    if writer == "worker":
        client.include(handler("c", []))
        await test.settle()
    elif writer == "update":
        await command("group", "update", "g", "--ack-timeout", "7s")
        assert (await client.group("g")).definition.ack_timeout == 7
    else:
        with pytest.raises((GroupConflictError, FailedPreconditionError), match="somebody has changed"):
            await apply(client, 'groups.g.ack_timeout = "7s"')
    assert await topics_of(client) == ["a", "b", "c"][: 2 + (writer == "worker")]


async def test_a_write_names_the_revision_that_it_replaces():
    async with empty_cluster() as bus:
        await fill(bus, "abc")
        first = await bus.put_group("g", GroupDefinition(topics="a"), replaces=0)
        second = await bus.put_group("g", GroupDefinition(topics="b"), replaces=first.revision)
        # The repetition of a write whose answer was lost succeeds.
        assert await bus.put_group("g", GroupDefinition(topics="b"), replaces=first.revision) == second
        for name, stale in (("g", first.revision), ("g", 0), ("deleted", second.revision)):
            with pytest.raises(GroupConflictError) as caught:
                await bus.put_group(name, GroupDefinition(topics="c"), replaces=stale)
            assert caught.value.metadata["field"] == "replaces"
        assert await bus.groups() == [second]


async def test_the_worker_and_doctor_report_a_removed_topic(client, test, command, caplog):
    async def titles():
        return [it.title for it in (await check_up(client, limit=5)).findings if "no longer" in it.title]

    await fill(client, "ab")
    for topic in "ab":
        client.include(handler(topic, []))
    await test.settle()
    assert sorted(each.topics for each in (await client.group("g")).members) == [("a",), ("b",)]
    assert await titles() == []
    await client.put_group("g", GroupDefinition(topics="a"))
    await test.settle()
    assert caplog.text.count("somebody removed") == caplog.text.count("somebody removed 'b'") == 1
    assert await titles() == ["Group g no longer reads b, which a handler names"]
    assert "names b, which the group no longer reads" in await command("group", "describe", "g")
    await client.put_group("g", GroupDefinition(topics=["a", "b"]))
    assert await titles() == []


@pytest.mark.parametrize("ordering", ["partition", "key"])
async def test_apply_removes_only_the_topics_that_no_running_handler_names(client, test, ordering):
    await fill(client, "abc")
    await client.create_group("g", GroupDefinition(topics=["a", "b", "c"], ordering=ordering))
    for topic in "ab":
        client.include(handler(topic, [], ordering=ordering))
    await test.settle()
    await apply(client, 'groups.g.topics = "a"')
    assert await topics_of(client) == ["a", "b"]


@pytest.mark.parametrize(
    "line",
    [
        "dead-letter list a --group NAME",
        "dead-letter redrive a --group NAME",
        "dead-letter discard a --group NAME --yes",
        "group replay list --group NAME",
        "topic update a --backlog NAME=100",
        "topic create NAME --backlog NAME=100",
    ],
)
async def test_a_command_names_an_unknown_group_and_still_works(client, test, command, line):
    await fill(client, "a")
    await client.create_group("billing", GroupDefinition(topics="a"))
    for name, is_unknown in (("billing", False), ("biling", True)):
        output = await command(*line.replace("NAME", name).split())
        assert ("there is no group" in output) == is_unknown, output


def test_a_worker_that_loses_the_race_to_create_its_group_adds_its_topic(before_put):
    async def story(bus, worker):
        await fill(bus, "cd")
        before_put.append(lambda: bus.create_group("g", GroupDefinition(topics="c")))
        async with worker("d") as seen:
            assert seen == ["old d"]
        assert await topics_of(bus) == ["c", "d"]

    play(story)


def test_a_worker_without_the_grant_to_manage_joins_a_group_that_another_has_just_created(before_put, caplog):
    async def story(bus, worker):
        async def deny():
            await bus.create_group("g", GroupDefinition(topics="c", ack_timeout=7))
            raise PermissionDeniedError("app may not manage group g")

        await fill(bus, "c")
        before_put.extend([deny] * 20)
        async with worker("c", ack_timeout=9) as seen:
            assert seen == ["old c"]
        assert "created it" not in caplog.text

    play(story)


@pytest.mark.parametrize("cause", ["removed", "deleted"])
def test_a_worker_is_not_ready_while_a_handler_has_lost_all_its_topics(cause):
    async def story(bus, _):
        async def is_ready_with(topics):
            if cause == "removed":
                await bus.put_group("g", GroupDefinition(topics=[*topics]))
            else:
                for topic in "cde":
                    if topic in topics:
                        await bus.create_topic(topic, if_not_exists=True)
                    elif topic in {each.name for each in await bus.topics()}:
                        await bus.delete_topic(topic)
            await asyncio.sleep(3)
            assert bus.worker_status.state.is_live
            return bus.ready

        await fill(bus, "cde")
        bus.include(handler(["c", "d"], []))
        bus.include(handler("e", []))
        running = asyncio.ensure_future(bus.run(signals=False))
        await asyncio.sleep(2)
        assert [await is_ready_with(topics) for topics in ("de", "e", "ce")] == [True, False, True]
        bus.stop()
        await running

    play(story)


def test_a_second_test_bus_does_not_meet_the_lock_of_the_first(monkeypatch):
    bus, seen, setups, define = holdfast.connect_sync(lazy=True), [], [], GroupSetup._define

    async def contended(setup, *given):
        setups.append(setup)  # A traceback or a late collection keeps it alive in the same way.
        for _ in range(20):
            await asyncio.sleep(0)
        return await define(setup, *given)

    monkeypatch.setattr(GroupSetup, "_define", contended)
    for topic in TOPICS[:3]:
        bus.include(handler(topic, seen))
    for _ in range(2):
        with TestBus(bus) as test:
            for topic in TOPICS[:3]:
                test.create_topic(topic)
            test.publish(TOPICS[2], "a")
            test.advance(5)
    assert seen == ["a", "a"]
