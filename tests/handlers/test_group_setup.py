"""A worker without the grant to update its group, and the commands that its messages name."""

import asyncio
import re
import shlex
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast import GroupDefinition, Retry, subscriber
from holdfast.cli.commands.group import app
from holdfast.client.handlers.groups.group_changes import differences, updated
from holdfast.client.handlers.groups.group_setup import GroupSetup, other_topics
from holdfast.client.model.groups import to_definition
from holdfast.errors import GroupConflictError, PermissionDeniedError, UnknownGroupError
from holdfast.testing import TestBus
from holdfast.v1.methods import Groups


def handler(topics, **options):
    return subscriber(topics, group="g", ordering="key", **options)(lambda record: None)


def without_manage(bus):
    async def call(method, *arguments):
        if method is Groups.PutGroup:
            raise PermissionDeniedError("app may not manage group g")
        return await bus._connected.call(method, *arguments)

    return SimpleNamespace(call=call)


async def recover(bus, refused):
    setup = GroupSetup(refused, lambda _: asyncio.sleep(0))
    return await setup.recover(without_manage(bus), GroupConflictError("it differs"))


async def test_no_join_creates_a_group_that_should_start_at_a_position(bus):
    refused = subscriber("a", group="new", start=await bus.group_position("g"))(lambda record: None)
    setup = GroupSetup(refused, lambda _: asyncio.sleep(0))
    with pytest.raises(PermissionDeniedError):
        await setup.recover(without_manage(bus), UnknownGroupError("no group"))


@pytest.fixture
async def bus(monkeypatch):
    """Give a client with a group, which the command line uses too."""
    client, loop = holdfast.connect("127.0.0.1:1"), asyncio.get_running_loop()

    def with_client(_, work):
        return asyncio.run_coroutine_threadsafe(work(client), loop).result()

    monkeypatch.setattr("holdfast.cli.framework.session.with_client", with_client)
    async with TestBus(client):
        for topic in ("a", "b", "dead"):
            await client.create_topic(topic)
        await client.create_group(
            "g", GroupDefinition(topics="a", ordering="key", fair_by="key", tenant_rate=5)
        )
        yield client


async def run_advice(bus, text):
    """Run the command at the end of a message, and return the group's definition."""
    words = shlex.split(re.search(r"holdfast group (update .*)", text)[1])
    result = await asyncio.to_thread(CliRunner().invoke, app, words)
    assert result.exit_code == 0, result.output
    return to_definition((await bus.group("g")).definition)


@pytest.mark.parametrize(
    "options",
    [
        {"retry": Retry(attempts=4, initial=0.5, maximum=90, multiplier=3, jitter=0), "dead_letter": "dead"},
        {"ack_timeout": 7.5, "max_unacked": 10},
        {"fair_by": "tenant", "tenant_rate": "600/m", "tenant_concurrency": 2},
        {"dead_letter": "dead", "on_filter_error": "dead_letter"},
        {"fair_by": ""},
        {"rate_limit": "600/m"},
    ],
)
async def test_the_worker_runs_with_the_groups_settings_and_names_a_command_that_works(bus, options, caplog):
    refused = handler("a", **options)
    asks_for = await recover(bus, refused)
    assert {field.name for field, _ in asks_for.ListFields()} == {"topics", "semantics", "ordering"}
    assert "runs with the group's settings" in caplog.text
    has = await run_advice(bus, caplog.text)
    assert differences(has, updated(has, refused.options.definition())) == []


async def test_a_worker_fails_without_its_topic_and_the_advised_commands_fix_the_group(bus):
    wider = handler(["a", "b", "eu.*"])
    with pytest.raises(GroupConflictError, match=r"cannot change topics .* may not manage") as caught:
        await recover(bus, wider)
    has = await run_advice(bus, str(caught.value))
    assert (has.topics, has.patterns) == (["a", "b"], ["eu.*"])
    for other in (handler("eu.*", exclude="eu.test"), handler("eu.*")):
        (warning,) = other_topics(other, has)
        has = await run_advice(bus, warning)
        assert (has.topics, has.patterns, tuple(has.exclude.patterns)) == (
            [],
            ["eu.*"],
            other.options.exclude,
        )
        assert list(other_topics(other, has)) == []


@pytest.mark.parametrize("cause", ["filter", "topic"])
async def test_a_waiting_handler_joins_again_only_when_the_cause_is_gone(bus, monkeypatch, cause):
    pauses = []

    async def sleep(seconds):
        pauses.append(seconds)
        if len(pauses) == 5:
            await bus.create_topic("new")
            await bus.put_group("g", GroupDefinition(topics="a", ordering="key", where="json.n > 1"))

    paused = SimpleNamespace(sleep=sleep, get_running_loop=asyncio.get_running_loop, Lock=asyncio.Lock)
    monkeypatch.setattr("holdfast.client.handlers.groups.group_setup.asyncio", paused)
    refused = handler("a", where="json.n > 1") if cause == "filter" else handler(["a", "new"])
    setup = GroupSetup(refused, lambda _: asyncio.sleep(0), alone=False)
    assert await setup.recover(bus._connected, GroupConflictError("it differs"))
    assert len(pauses) == 5
