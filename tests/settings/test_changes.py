"""Settings reach the brokers and come back, and a change that surprises says so."""

import asyncio
import json
from datetime import timedelta

import pytest

import holdfast
from holdfast.cli.run import run
from holdfast.client.handlers.groups.group_changes import updated
from holdfast.client.model.groups import to_definition
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.topics import TOPIC_LIMITS
from holdfast.testing import TestBus


@pytest.fixture
async def bus():
    client = holdfast.connect("127.0.0.1:1")
    async with TestBus(client):
        await client.create_topic("t", retention_ms="7d")
        await client.create_topic("dead")
        await client.create_group("g", holdfast.GroupDefinition(topics="t", ordering="key"))
        yield client


@pytest.fixture
async def command(bus, monkeypatch, capsys):
    """Give a function that runs a command against the bus, and returns its JSON and its warnings."""
    loop = asyncio.get_running_loop()

    def with_client(_, work):
        return asyncio.run_coroutine_threadsafe(work(bus), loop).result()

    async def call(line):
        status = await asyncio.to_thread(run, [*line.split(), "--json"])
        printed = capsys.readouterr()
        assert status == 0, printed.err
        return json.loads(printed.out), printed.err

    monkeypatch.setattr("holdfast.cli.framework.session.with_client", with_client)
    return call


@pytest.mark.quick
async def test_a_group_has_the_declared_defaults_and_takes_each_maximum(bus, command):
    definition = (await bus.group("g")).definition
    differ = {name for name, each in GROUP_SETTINGS.items() if each.value_in(definition) != each.default}
    assert differ == {"topics", "ordering"}
    highest = {each: each.bounds[1] for each in GROUP_SETTINGS.values() if each.bounds}
    options = " ".join(f"{each.option} {each.format(value)}" for each, value in highest.items())
    await command(f"group update g --fair-by key --dead-letter dead {options}")
    definition = (await bus.group("g")).definition
    assert {each: each.value_in(definition) for each in highest} == highest


async def test_a_topic_takes_each_maximum_and_keeps_it_in_later_updates(command):
    # A compacted topic cannot be archived.
    bounded = [each for each in TOPIC_LIMITS if each.bounds and each.name != "archive_after_ms"]
    for each in bounded:
        await command(f"topic update t --yes {each.option} {each.format(each.bounds[1])}")
    shown, _ = await command("topic update t --priority bulk")
    assert [shown[each.name] for each in bounded] == [each.bounds[1] for each in bounded]


async def test_a_zero_that_means_no_limit_keeps_its_meaning_and_warns(command):
    shown, warned = await command("topic update t --retention 0s --retention-size 0")
    assert shown["retention_ms"] is None
    assert "--retention 0s means that records are kept forever" in warned
    assert "--retention-size 0 means" in warned
    assert "--max-lease 0s means" in (await command("group update g --max-lease 0s"))[1]
    shown, warned = await command("topic update t --retention none --compact-after 0s --yes")
    assert (shown["compact_after_ms"], warned) == (1, "")


@pytest.mark.parametrize(("zero", "warns"), [("0s", True), (timedelta(0), True), (0, False)])
async def test_python_warns_of_a_duration_of_zero(bus, caplog, zero, warns):
    assert (await bus.change_topic("t", compact_after_ms=zero)).compact_after_ms == 0
    assert ("compaction is off" in caplog.text) == warns


@pytest.mark.parametrize(
    ("has", "before", "fair_by", "after"),
    [
        ("", 100, "key", 100),
        ("", 100_000, "key", 100_000),
        ("", 50_000, "key", 1_000_000),
        ("--fair-by key", 1_000_000, "", 50_000),
        ("--fair-by key", 500_000, "", 200_000),
        ("--fair-by key --where key=='a'", 1_000_000, "", 1_000_000),
    ],
)
async def test_the_command_and_a_worker_keep_a_chosen_max_unacked(bus, command, has, before, fair_by, after):
    await command(f"group update g {has} --max-unacked {before}")
    wanted = holdfast.subscriber("t", group="g", ordering="key", fair_by=fair_by).options.definition()
    assert updated(to_definition((await bus.group("g")).definition), wanted).max_unacked == after
    shown, warned = await command(f"group update g --fair-by {fair_by or 'none'}")
    assert shown["definition"]["max_unacked"] == after
    assert (f"--max-unacked from {before} to {after}" in warned) == (before != after)
