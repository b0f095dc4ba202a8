"""Handlers whose options change between deploys, on three brokers in virtual time."""

import asyncio
import shlex

import pytest

from holdfast import GroupDefinition, Retry
from holdfast.errors import GroupConflictError
from tests.support.sim_stage import play


def test_a_change_of_attempts_and_its_rollback_need_no_manual_step(caplog):
    async def story(bus, worker):
        def version(attempts, **options):
            return worker("a", retry=Retry(attempts=attempts), dead_letter="dead", **options)

        async with version(3) as old, version(5, start="latest") as new:
            assert (await bus.group("g")).definition.retry.attempts == 5
            await bus.publish_many("a", list("abcdefgh"), list("abcdefgh"))
            await asyncio.sleep(1)
            assert 0 < len(old) < len(old + new) == 8
            async with version(3):
                group = await bus.group("g")
                assert (group.definition.retry.attempts, len(group.members)) == (3, 3)

    play(story)
    assert "bill changed retry.attempts from 3 to 5" in caplog.text


def test_the_log_explains_that_zero_attempts_means_unlimited_retries(caplog):
    async def story(bus, worker):
        await bus.create_group("g", GroupDefinition(topics=["a"], ordering="none"))
        async with worker("a", ordering="none", retry=Retry(attempts=3), dead_letter="dead"):
            pass

    play(story)
    assert "retry.attempts from 0 (records are retried forever) to 3" in caplog.text


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_an_added_topic_reaches_only_new_workers_and_survives_a_rollback(ordering, caplog):
    async def story(bus, worker):
        async with worker("a", ordering=ordering) as old:
            async with worker(["a", "b"], ordering=ordering) as new:
                for count in range(1, 7):
                    await bus.publish("b", "b", key=count)
                    await asyncio.sleep(0.2)
                    assert new == ["b"] * count
            await bus.publish("b", "during the rollback")
            async with worker("a", ordering=ordering) as restarted:
                await bus.publish("a", "a")
                await asyncio.sleep(1)
            assert old + restarted == ["a"]
        async with worker(["a", "b"], ordering=ordering) as again:
            assert again == ["during the rollback"]

    play(story)
    assert "also reads b" in caplog.text
    assert "holdfast group update g --topic a" in caplog.text


@pytest.mark.parametrize(
    ("topics", "options", "option", "command"),
    [
        ("a", {"ordering": "key"}, "ordering", "holdfast group delete g"),
        ("a", {"where": "key == 'k'"}, "where", "update g --where " + shlex.quote("key == 'k'")),
    ],
)
def test_an_unsafe_change_is_explained_and_logged(topics, options, option, command, caplog):
    async def story(bus, worker):
        before = await bus.create_group("g", GroupDefinition(topics="a"))
        with pytest.raises(
            GroupConflictError, match=f"group g: handler .*bill cannot change {option}"
        ) as caught:
            async with worker(topics, **options):
                pass
        assert str(caught.value).endswith(command)
        assert f"run() ends with an error: {caught.value}" in caplog.text
        assert (await bus.group("g")).definition == before.definition

    play(story)


@pytest.mark.parametrize("defined", [False, True])
def test_a_worker_waits_for_its_topic_and_says_so_once(defined, caplog, client_count):
    async def story(bus, worker):
        if defined:
            await bus.create_group("g", GroupDefinition(topics="a"))
        async with worker("never"):
            pass  # It stops at once while it waits.
        async with worker("late", dead_letter="dead") as seen:
            await bus.create_topic("late", partitions=5)
            await bus.publish("late", "first")
            await asyncio.sleep(3)
            assert seen == ["first"]
            assert (await bus.topic("dead")).partitions == 5

    play(story)
    assert caplog.text.count("waits for topic late, which does not exist. If another service owns") == 1
    assert client_count("holdfast.handler.topic_waits") == caplog.text.count("waits for topic")


def test_a_pattern_leaves_out_excluded_topics_and_the_groups_own_dead_letters():
    async def story(bus, worker):
        for topic, value in (("o.new", "bad"), ("o.test.1", "excluded")):
            await bus.create_topic(topic)
            await bus.publish(topic, value)
        for _ in range(2):
            async with worker("o.*", exclude="o.test.*", dead_letter="o.dead") as seen:
                pass
            assert seen == (["bad"] if _ == 0 else [])
        assert len([letter async for letter in bus.dead_letters("o.dead")]) == 1
        assert {lag.topic for lag in await bus.lag("g")} == {"o.new"}
        kept = await bus.put_group("g", GroupDefinition(patterns="o.*", dead_letter="o.dead"))
        assert kept.definition.exclude == ("o.dead", "o.test.*")
        cleared = await bus.put_group("g", GroupDefinition(patterns="o.*", dead_letter="o.dead", exclude=()))
        assert cleared.definition.exclude == ("o.dead",)

    play(story)


def test_a_first_pause_may_be_longer_than_the_default_maximum():
    async def story(bus, worker):
        for initial in (300, 600):
            async with worker("a", retry=Retry(initial=initial)):
                assert (await bus.group("g")).definition.retry.maximum == initial

    play(story)
