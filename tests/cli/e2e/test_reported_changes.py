"""Calls and commands that change several things say what they remove, and leave the rest alone."""

from __future__ import annotations

import asyncio
import json
import logging
import os
from collections import defaultdict
from contextlib import aclosing

import pytest

import holdfast
from holdfast import BacklogLimit, GroupDefinition
from holdfast.cli.run import run
from holdfast.errors import FailedPreconditionError
from tests.support.shell import environment

SETTINGS = {
    "max_record_bytes": 4 << 20,
    "retention_ms": 86_400_000,
    "retention_bytes": 1 << 30,
    "idempotency_ttl_ms": 60_000,
    "backlog": (BacklogLimit("slow", max_records=1000),),
    "priority": "critical",
}
DEFAULTS = dict.fromkeys(SETTINGS, 0) | {"backlog": (), "priority": "normal"}
KEYS = [str(number) for number in range(20)]


@pytest.fixture(scope="module")
def bus(endpoint):
    with holdfast.connect_sync(endpoint) as client:
        yield client


@pytest.fixture
def command(endpoint, tmp_path, monkeypatch, capsys):
    """Return a function that runs a command line in this process, and returns its standard error."""
    monkeypatch.chdir(tmp_path)
    for name, value in environment(endpoint).items():
        monkeypatch.setenv(name, value)

    def call(line, status=0):
        code = run(line.split())
        said = capsys.readouterr().err
        assert code == status, said
        return said

    return call


def settings_of(topic):
    return {name: getattr(topic, name) for name in SETTINGS}


@pytest.mark.parametrize("name", SETTINGS)
def test_change_topic_changes_only_the_named_settings(bus, name):
    bus.create_topic(name, **SETTINGS)
    assert settings_of(bus.change_topic(name, **{name: DEFAULTS[name]})) == SETTINGS | {name: DEFAULTS[name]}
    assert settings_of(bus.change_topic(name, **{name: SETTINGS[name]})) == SETTINGS


async def test_changes_at_the_same_time_do_not_undo_each_other(endpoint):
    async with holdfast.connect(endpoint) as client:
        await client.create_topic("raced", priority="bulk")
        await asyncio.gather(*[client.change_topic("raced", **{name: SETTINGS[name]}) for name in SETTINGS])
        assert settings_of(await client.topic("raced")) == SETTINGS


def test_update_topic_warns_only_of_settings_that_it_clears_implicitly(bus, caplog):
    bus.create_topic("replaced", retention_ms=5000, retention_bytes=7000, priority="critical")
    with caplog.at_level(logging.WARNING, "holdfast"):
        assert settings_of(bus.update_topic("replaced", retention_bytes=0)) == DEFAULTS
        bus.update_topic("replaced", retention_bytes=1)
    (warning,) = caplog.messages
    assert "cleared retention_ms=5000, idempotency_ttl_ms=86400000, priority='critical', because" in warning


def test_the_error_about_idempotency_keys_recommends_change_topic(bus):
    bus.create_topic("keyless", idempotency_ttl="none")
    with pytest.raises(FailedPreconditionError, match=r"change_topic\('keyless', idempotency_ttl="):
        bus.publish("keyless", b"x", idempotency_key="k")


def test_commands_that_replace_a_list_name_the_dropped_items(bus, command):
    command("topic create listed --backlog a=10 --backlog b=10")
    assert "removed the backlog limit of group a" in command("topic update listed --backlog b=20")
    assert command("topic update listed --retention 1d") == ""
    bus.create_topic("other")
    command("group create lister --topic listed --topic other")
    assert "no longer reads other" in command("group update lister --topic listed")
    command("quota set ann --requests 10 --streams 2")
    assert "removed the limit --requests 10" in command("quota set ann --streams 3")


def test_a_seek_moves_every_named_topic_or_the_whole_group(bus, command):
    topics = ("a", "b", "eu.c")
    for topic in topics:
        bus.create_topic(topic)
        bus.publish_many(topic, [b"x"] * (1 if topic == "b" else 2))
    bus.create_group("g", GroupDefinition(topics=["a", "b"], patterns=["eu.*"]))

    def floors():
        return [partition.floor for partition in bus.group("g").partitions]

    command("group seek g --to latest --yes")
    assert floors() == [2, 1, 2]
    command("group seek g --topic a --topic typo --to earliest --yes", status=1)
    assert "give --topic" in command("group seek g --to 0 --yes", status=2)
    assert floors() == [2, 1, 2]
    command("group seek g --topic a --topic b --to earliest --yes")
    assert floors() == [0, 0, 2]
    said = command("group seek g -t a -t b --to 2 --yes", status=1)
    assert "moved in a; still to move: b" in said


@pytest.fixture
def export(bus, command, tmp_path, request):
    """Export three partitions to `new`, and to `old` as release 0.3 did; return a prefix for topics."""
    topic = request.node.name.replace("[", "-").replace("]", "")
    bus.create_topic(topic, partitions=3)
    for value in (b"1", b"2"):
        bus.publish_many(topic, [value] * len(KEYS), KEYS)
    command(f"publish {topic} keyless --partition 2")
    command(f"export {topic} --file new")
    rows = [json.loads(line) for line in (tmp_path / "new").read_text().splitlines()]
    assert {row.pop("partitions") for row in rows} == {3}
    (tmp_path / "old").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return topic


@pytest.mark.parametrize("partitions", [1, 2, 6])
def test_an_import_into_another_number_of_partitions_keeps_each_key_together(
    bus, command, export, partitions
):
    for topic, options in (
        (f"{export}.new", "--file new"),
        (f"{export}.old", "--file old --partition-by key"),
    ):
        bus.create_topic(topic, partitions=partitions)
        said = command(f"import {topic} {options}")
        assert ("placed by their keys" in said) == (options == "--file new")
        bus.publish_many(topic, [b"3"] * len(KEYS), KEYS)
        values = defaultdict(list)
        for record in bus.replay(topic, linearizable=True):
            values[record.key, record.partition].append(record.value)
        assert values.pop((None, 2 % partitions)) == [b"keyless"]
        assert list(values.values()) == [[b"1", b"2", b"3"]] * len(KEYS)


def test_an_import_that_keeps_partitions_never_stops_halfway_or_splits_keys_silently(bus, command, export):
    bus.create_topic("narrow", partitions=2)
    for options in ("--file old", "--file new --partition-by export"):
        assert "add --partition-by key" in command(f"import narrow {options}", status=1)
    assert list(bus.replay("narrow", linearizable=True)) == []
    bus.create_topic("wide", partitions=6)
    assert command("import wide --file old").count("later records of its key go to another partition") == 1
    assert command(f"import {export} --file old") == command(f"import {export} --file new") == ""


async def test_a_rebuild_and_a_replay_count_a_redriven_record_once(endpoint):
    async with holdfast.connect(endpoint) as client, asyncio.timeout(30):
        for topic in ("orders", "orders.dead"):
            await client.create_topic(topic)
        headers = {f"h{number}": "v" for number in range(64)}
        await client.publish("orders", b"hard", headers=headers)
        async with client.join(
            "total", GroupDefinition(topics=["orders"], dead_letter="orders.dead")
        ) as member:
            records = aiter(member)
            await (await anext(records)).reject()
            async with aclosing(client.replay("orders.dead", follow=True)) as letters:
                await anext(letters)
            await client.redrive_dead_letters("orders.dead")
            copy = await anext(records)
            assert copy.redriven
            assert all(copy.header(name) == b"v" for name in headers)
            await copy.ack()
        await client.publish("orders", b"last")
        await client.seek_group("total", "orders", "earliest")
        async with client.join("total") as member:
            records = aiter(member)
            assert [(await anext(records)).offset for _ in range(2)] == [0, 2]
        assert [it.redriven async for it in client.replay("orders", skip_redriven=False)] == [
            False,
            True,
            False,
        ]
        assert [record.offset async for record in client.replay("orders")] == [0, 2]


def test_an_import_from_a_pipe_publishes_everything_or_nothing(bus, command, export, tmp_path, monkeypatch):
    def through_pipe(name, line, status=0):
        reading, writing = os.pipe()
        with open(writing, "wb") as stream:
            stream.write((tmp_path / name).read_bytes())
        with open(reading, "rb") as stream:
            monkeypatch.setattr("holdfast.cli.input.sources.standard_input", lambda: stream)
            return command(line, status)

    bus.create_topic("piped", partitions=2)
    assert "the export has 3 partitions" in through_pipe("new", "import piped --partition-by export", 1)
    assert list(bus.replay("piped", linearizable=True)) == []
    assert through_pipe("old", "import piped").count("which piped lacks") == 1
    values = defaultdict(list)
    for record in bus.replay("piped", linearizable=True):
        values[record.key, record.partition].append(record.value)
    assert values.pop((None, 0)) == [b"keyless"]
    assert list(values.values()) == [[b"1", b"2"]] * len(KEYS)


def test_an_export_leaves_out_redriven_copies_and_names_delayed_records(bus, command, tmp_path):
    for topic in ("sales", "sales.dead"):
        bus.create_topic(topic)
    bus.publish("sales", b"hard")
    definition = GroupDefinition(topics=["sales"], dead_letter="sales.dead")
    (got,) = bus.receive("till", wait=20, definition=definition)
    bus.settle(nacks=[holdfast.Nack(got.token, "a bug", "reject")])
    assert bus.redrive_dead_letters("sales.dead").redriven == 1
    said = command("export sales --file all --with-redriven")
    assert "delayed" not in said
    bus.publish_later("sales", b"later", delay=3600)
    said = command("export sales --file once")
    assert "lacks the delayed records" in said
    assert [len((tmp_path / name).read_text().splitlines()) for name in ("all", "once")] == [2, 1]
