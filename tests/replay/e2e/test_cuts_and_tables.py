"""Cuts, merged replays, tables and zones with a real broker: the blocking client and the command line."""

from __future__ import annotations

import io
import json
import signal
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.actions.reading import ReplayRequest, print_replay
from holdfast.cli.app import app
from holdfast.cli.output import progress
from holdfast.cli.output.results import output_format
from holdfast.errors import FailedPreconditionError
from tests.support.shell import environment


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("cluster"), size=1) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
def bus(address):
    with holdfast.connect_sync(address) as bus:
        yield bus


@pytest.fixture
def command(address):
    def run(*arguments):
        result = CliRunner().invoke(app, [*arguments, "--endpoint", address], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout.splitlines()

    return run


def test_the_blocking_client_has_tables(bus):
    bus.create_topic("stock")
    with bus.table("stock", payload=int) as stock:
        changes = stock.changes()
        bus.publish("stock", b"nonsense", key="sofa")
        stock.put("lamp", 3)
        stock.delete("sofa")
        assert stock == {"lamp": 3}
        with pytest.raises(holdfast.PayloadError):
            next(changes)
    assert list(changes) == [("lamp", 3), ("sofa", None)]


def test_a_cut_of_the_command_line_bounds_replays_and_moves_groups(bus, command):
    for topic in ("paid", "placed"):
        bus.create_topic(topic)
    bus.publish("placed", b"1")
    (cut,) = command("cut")
    bus.publish("placed", b"2")
    bus.publish("paid", b"3")
    assert [record.payload for record in bus.replay("p*", start=cut, payload=int)] == [2, 3]
    lines = command("replay", "paid", "placed", "--from", cut)
    assert [line.split("\t")[0] for line in lines] == ["placed[0]@1", "paid[0]@0"]
    assert [json.loads(line)["value"] for line in command("replay", "p*", "--to", cut, "--json")] == ["1"]
    assert cut in "".join(command("group", "create", "g", "--pattern", "p*", "--start", cut, "--json"))
    command("group", "seek", "g", "--to", cut, "--yes")
    assert {each.topic: each.floor for each in bus.group("g").partitions} == {"placed": 1, "paid": 0}


def test_the_command_line_prints_a_table(bus, command):
    bus.create_topic("names")
    bus.publish_many("names", [b"old", b"\x1b[2J", b"new", b"x", b""], ["b", "a", "b", "c", "c"])
    first, second = command("table", "names")
    assert (first[:2], "\x1b" in first, second) == ("a\t", False, "b\tnew")
    assert [json.loads(line) for line in command("table", "names", "b", "--json")] == [
        {"key": "b", "value": "new"}
    ]
    with pytest.raises(FailedPreconditionError, match="key 'c' has no value"):
        command("table", "names", "c")


def test_a_zone_without_a_broker_is_reported_once(address, monkeypatch, caplog):
    monkeypatch.setenv("HOLDFAST_ZONE", "mars")
    with holdfast.connect_sync(address) as bus:
        bus.create_topic("far")
        bus.publish("far", b"1")
        assert [len(list(bus.replay("far"))) for _ in range(2)] == [1, 1]
    assert caplog.text.count("no broker of zone 'mars' answers") == 1


def test_the_command_line_follows_one_key_of_a_table(bus, address):
    bus.create_topic("rooms")
    bus.publish_many("rooms", [b"free", b"free"], ["hall", "attic"])
    command = [sys.executable, "-m", "holdfast.cli", "table", "rooms", "hall", "--follow", "--json"]
    with subprocess.Popen(command, env=environment(address), stdout=subprocess.PIPE) as follower:
        try:
            assert json.loads(follower.stdout.readline()) == {"key": "hall", "value": "free"}
            bus.publish_many("rooms", [b"taken", b"booked", b""], ["attic", "hall", "hall"])
            assert [json.loads(follower.stdout.readline())["value"] for _ in range(2)] == ["booked", None]
            follower.send_signal(signal.SIGINT)
            assert follower.communicate(timeout=30)[0] == b""
        finally:
            follower.kill()


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(("output", "has_bar"), [(io.StringIO, True), (Terminal, False)])
async def test_a_replay_has_a_bar_unless_it_prints_to_the_terminal(address, monkeypatch, output, has_bar):
    stdout, stderr, topic = output(), Terminal(), f"bar.{has_bar}"
    request = ReplayRequest(topic, "earliest", None, (), False, None, "record", False)
    monkeypatch.setattr(progress, "_PATIENCE", 0)
    monkeypatch.setenv("TERM", "xterm")
    async with holdfast.connect(address) as bus:
        await bus.create_topic(topic)
        await bus.publish_many(topic, [b"1", b"2"])
        with redirect_stdout(stdout), redirect_stderr(stderr), output_format(as_json=True):
            await print_replay(bus, request)
    assert [json.loads(line)["value"] for line in stdout.getvalue().splitlines()] == ["1", "2"]
    assert ("100%" in stderr.getvalue()) == has_bar
