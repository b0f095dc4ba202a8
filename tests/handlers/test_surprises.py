"""A worker warns of options that a rollback has left behind, and of another program in its group."""

import asyncio
import functools
import re
import shlex
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from holdfast import GroupDefinition, Retry, subscriber
from holdfast.cli.framework.setting_options import parse_options
from holdfast.client.handlers.groups.group_notes import handler_names
from holdfast.cluster.levels import LATEST
from holdfast.settings.group_rules import with_changes
from holdfast.settings.groups import GROUP_SETTINGS
from tests.support.sim_stage import OPTIONS, Stage, play

BAD = {"retry": Retry(attempts=2), "dead_letter": "b"}


def said(caplog, text):
    return [message for message in caplog.messages if text in message]


async def deploy(worker, *releases):
    for options in releases:
        async with worker("a", **options):
            pass


async def change(bus, **changes):
    await bus.put_group("g", with_changes((await bus.group("g")).definition, changes))


async def follow(bus, warning):
    words = shlex.split(re.search("holdfast group update g (.*)", warning)[1])
    given = {o[2:].replace("-", "_"): text for o, text in zip(words[::2], words[1::2], strict=True)}
    await change(bus, **parse_options(GROUP_SETTINGS.values(), given))


@pytest.mark.parametrize("before", [None, GroupDefinition(topics="a", retry=Retry(9), dead_letter="dead")])
def test_a_rollback_is_warned_of_and_the_cure_restores_the_former_values(caplog, before):
    async def story(bus, worker):
        if before:
            await bus.create_topic("dead")
            await bus.create_group("g", before)
        await deploy(worker, {})
        former = (await bus.group("g")).definition
        await deploy(worker, BAD, BAD | {"retry": Retry(attempts=3)})
        await change(bus, ack_timeout=77.0)
        assert not said(caplog, "omits")
        await deploy(worker, {})
        (warning,) = said(caplog, "omits")
        assert "retry.attempts=3, dead_letter='b'" in warning

        await follow(bus, warning)
        assert (await bus.group("g")).definition == replace(former, ack_timeout=77.0)
        await deploy(worker, {})
        assert len(said(caplog, "omits")) == 1

    play(story)


@pytest.mark.parametrize(
    ("before", "bad"),
    [
        ({}, {"rate_limit": "1/m"}),
        ({"rate_limit": "10/s"}, {"rate_limit": "10/m"}),
        ({"fair_by": "key"}, {"fair_by": "key", "tenant_rate": "1/m", "tenant_concurrency": 1}),
    ],
)
def test_a_limit_that_survives_a_rollback_is_warned_of_and_cured(caplog, before, bad):
    async def story(bus, worker):
        await bus.create_group("g", GroupDefinition(topics="a", ordering="key", **before))
        former = (await bus.group("g")).definition
        await deploy(worker, bad | {"ordering": "key"}, {"ordering": "key"})
        (warning,) = said(caplog, "omits")
        await follow(bus, warning)
        assert (await bus.group("g")).definition == former
        await deploy(worker, {"ordering": "key"})
        assert len(said(caplog, "omits")) == 1

    play(story)


def test_limits_that_went_with_the_tenants_are_silent(caplog):
    async def story(bus, worker):
        limited = GroupDefinition(topics="a", ordering="key", fair_by="key", tenant_rate="5/s")
        await bus.create_group("g", limited)
        await deploy(worker, {"ordering": "key", "fair_by": ""})
        assert (await bus.group("g")).definition.tenant_rate is None

    play(story)
    assert not said(caplog, "omits")


def test_no_command_is_advised_that_the_brokers_would_refuse(caplog):
    async def story(bus, worker):
        await deploy(worker, {"dead_letter": "b"})
        await change(bus, **{"retry.attempts": 2})
        await deploy(worker, {})

    play(story)
    (warning,) = said(caplog, "omits")
    assert "dead_letter='b'" in warning
    assert "holdfast group update" not in warning


@pytest.mark.parametrize("origin", ["file", "command", "derived"])
def test_options_of_other_origins_are_silent(caplog, origin):
    async def story(bus, worker):
        if origin == "file":
            await bus.create_group("g", GroupDefinition(topics="a", **BAD))
        own = {"retry": Retry(initial=600)}  # This raises the maximum too.
        await deploy(worker, {"derived": own, "command": {"retry": Retry(initial=5)}}.get(origin, BAD))
        if origin == "command":
            await change(bus, **{"retry.initial": 7.0})
        await deploy(worker, own if origin == "derived" else {})

    play(story)
    assert not said(caplog, "omits")


def run_programs(*programs):
    """Run two workers of the first program beside one of the second, and then the second alone."""
    stage = Stage(level=LATEST)
    process = stage.program()

    @asynccontextmanager
    async def worker(program):
        async with process.client(OPTIONS) as bus:
            for name, topics in program.items():

                async def handle(_: bytes): ...

                handle.__module__, _, handle.__qualname__ = name.rpartition(".")
                bus.include(subscriber(topics, group="g")(handle))
            running = asyncio.ensure_future(bus.run(signals=False))
            await asyncio.wait([running], timeout=3)
            yield
            bus.stop()
            await running

    async def main():
        async with process.client(OPTIONS) as bus:
            for topic in ("a", "b"):
                await bus.create_topic(topic)
        first, second = programs
        async with worker(first), worker(first), worker(second):
            pass
        async with worker(second):
            pass

    try:
        stage.run(main(), process, 200.0)
    finally:
        stage.front.close()


@pytest.mark.parametrize("topics", ["a", "*"])
def test_another_programs_handler_is_warned_of_while_it_is_a_member(caplog, topics):
    run_programs({"ledger.book": "a"}, {"revenue.count": topics})
    (warning,) = said(caplog, "share no handler")
    assert all(name in warning for name in ("ledger.book", "revenue.count", "topic a"))


@pytest.mark.parametrize(
    "second",
    [
        {"shop.book": "b", "shop.mail": "a"},
        {"shop.mail": "b"},
        {"__main__.book": "a"},
    ],
)
def test_deploys_and_split_topics_are_silent(caplog, second):
    run_programs({"shop.book": "a"}, second)
    assert not said(caplog, "share no handler")


def test_the_name_of_a_callable_object_is_the_same_in_each_process():
    class Book:
        async def __call__(self, _: bytes): ...

    async def book(shard, _: bytes): ...

    for one, other in ((Book(), Book()), (functools.partial(book, 1), functools.partial(book, 2))):
        assert len(handler_names([subscriber("a", group="g")(each) for each in (one, other)])) == 1
