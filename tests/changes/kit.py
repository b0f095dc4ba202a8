"""Runs the command line against a TestBus, and reads all that an undo must bring back."""

import asyncio
import subprocess
from dataclasses import replace

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast import GroupDefinition
from holdfast.cli.app import app
from holdfast.v1 import routes_pb2
from holdfast.v1.methods import Routes

ASKING = ("topic delete", "topic update", "group delete", "group seek", "route delete", "route seek")
ASKING += ("schedule delete", "schema delete", "group replay cancel")


@pytest.fixture
async def bus(client, test, monkeypatch):
    """Give a client with records and a group, which the command line uses too."""
    loop = asyncio.get_running_loop()

    def with_client(_, work):
        return asyncio.run_coroutine_threadsafe(work(client), loop).result()

    monkeypatch.setattr("holdfast.cli.framework.session.with_client", with_client)
    await client.create_topic("orders", partitions=2, retention_ms=7 * 86_400_000)
    for topic in ("refunds", "out", "dead"):
        await client.create_topic(topic)
    for number in range(6):
        await client.publish("orders", b'{"n": %d}' % number, key=str(number))
        await client.publish("refunds", b'{"n": %d}' % number)
    await client.create_group("billing", GroupDefinition(topics=["orders", "refunds"], where="json.n >= 0"))
    await client.seek_group("billing", "orders", {0: 1, 1: 2})
    return client


def words_of(line):
    """Return the arguments that a shell passes on for a printed command."""
    script = 'holdfast() { printf "%s\\0" "$@"; }; ' + line
    done = subprocess.run(["bash", "-c", script], capture_output=True, check=True)
    return done.stdout.decode().split("\0")[:-1]


async def run(line):
    """Run a command as a shell reads it, agree to its question, and return its output."""
    words = words_of(line)
    if " ".join(words).startswith(ASKING):
        words.insert(words.index("--") if "--" in words else len(words), "--yes")
    result = await asyncio.to_thread(CliRunner().invoke, app, words)
    assert result.exit_code == 0, (line, result.output)
    return result.stdout


async def printed_undo():
    lines = (await run("holdfast changes -n 1")).split("\n")
    assert all(line.replace("\t", "").isprintable() for line in lines)
    return [line.removeprefix("  undo: ") for line in lines if line.startswith("  undo: ")]


async def _offsets_of_route(bus, name):
    answer = await bus._connected.call(Routes.GetRoute, routes_pb2.GetRouteRequest(name=name), None)
    return list(answer.route.positions)


async def state_of(bus: holdfast.Client):
    return {
        "topics": await bus.topics(),
        "groups": {it.name: (it.definition, await bus.group_position(it.name)) for it in await bus.groups()},
        "pauses": [it.name for it in await bus.groups() if it.paused_at],
        "routes": [
            (it.name, it.topics, it.patterns, it.exclude, it.to, it.where, it.new_key, it.dead_letter)
            for it in await bus.routes()
        ],
        "positions": [await _offsets_of_route(bus, it.name) for it in await bus.routes()],
        "schedules": [replace(it, next_at=None) for it in await bus.schedules()],
        "replays": [(it.name, it.state, it.rate) for it in await bus.replays()],
        "schema": await bus.schema("orders"),
        "quotas": await bus.quotas(),
        "grants": await bus.grants(),
    }
