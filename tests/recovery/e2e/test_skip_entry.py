"""A planted bug stops the brokers at one log entry, and `recover --skip-entry` gets past it."""

import asyncio
import base64
import json
import shlex
import threading
from types import SimpleNamespace

import pytest

import holdfast
from holdfast.cli.actions import entry_skipping
from holdfast.cli.run import run
from holdfast.cluster.commands import encode_entry
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import LATEST
from holdfast.cluster.recovery import apply_rest
from holdfast.cluster.state.digest import read_digests
from holdfast.cluster.state.operations import OPERATIONS
from holdfast.rpc.process.broker import Broker
from holdfast.storage import configuration, journal
from holdfast.storage.identity import open_existing, open_store
from holdfast.storage.port import Table
from tests.support.advice import printed_commands
from tests.support.fleet import PATIENCE, fleet, until, voters
from tests.support.replica_kit import T0, append, create
from tests.support.waiting import eventually

FAILING = encode_entry(T0, [append(1), create("unlucky"), append(1), create("unlucky"), append(1)])


@pytest.fixture(autouse=True)
def spared(monkeypatch):
    """Plant a bug that strikes after its operation has written. Return the threads that lack the bug."""
    real, threads = OPERATIONS["create_topic"], set()

    def create_topic(context, op):
        result = real.apply(context, op)
        if op.name == "unlucky" and threading.current_thread().name not in threads:
            raise ValueError("a planted bug")
        return result

    monkeypatch.setitem(OPERATIONS, "create_topic", real._replace(apply=create_topic))
    return threads


@pytest.fixture
def data(tmp_path):
    """Make the directory of a follower that has applied nothing, and whose entries 4 and 5 fail."""
    store = open_store(tmp_path, cluster_id="holdfast", node_id="n1", quota_bytes=1 << 26)
    members = Configuration((Member("n1"), Member("n2", "n2.invalid:1")), LATEST).encode()
    journal.append(store.writer(), 2, 1, journal.EntryKind.CONFIGURATION, members)
    configuration.write_notes(store.writer(), [configuration.StoredConfiguration(2, members)])
    entries = encode_entry(T0, [create("t")]), FAILING, encode_entry(T0, [create("unlucky"), append(1)])
    for index, entry in enumerate(entries, 3):
        journal.append(store.writer(), index, 1, journal.EntryKind.COMMAND, entry)
    store.commit()
    store.close()
    return tmp_path


@pytest.fixture
def answers(monkeypatch):
    by_node = {}

    async def ask_broker(node_id, _):
        return by_node.get(node_id)

    monkeypatch.setattr(entry_skipping, "ask_broker", ask_broker)
    return by_node


def skip(data, *options):
    return run(["recover", str(data), "--skip-entry", *map(str, options)])


def rows(data):
    with open_existing(data) as (store, _, _), store.read() as reader:
        return [list(reader.scan(table)) for table in Table]


@pytest.mark.quick
def test_only_the_failing_operations_are_lost_and_they_are_shown_and_saved(data, answers, capsys):
    assert skip(data, 4, "--yes") == 0
    out, err = capsys.readouterr()
    assert err.count('is lost: create_topic { name: "unlucky"') == 2
    assert "entry 5: 1 create_topic, 1 append" in err
    assert "n2 could not be asked" in err
    assert "again with --skip-entry 5" in out
    saved = json.loads((data / "skipped-entry-4.json").read_text())
    assert base64.b64decode(saved["entry_base64"]) == FAILING
    assert skip(data, 5, "--yes") == 0
    assert skip(data, 5, "--yes") == 1
    with open_existing(data) as (store, _, _):
        apply_rest(store.writer())
        assert [(each.topic, each.end_offset) for each in read_digests(store.writer())] == [("t", 4)]
        store.abort()


def test_a_vacuum_warns_of_the_saved_entries(data, answers, capsys):
    assert skip(data, 4, "--yes") == skip(data, 5, "--yes") == 0
    assert run(["vacuum", "--data-dir", str(data)]) == 0
    assert "skipped-entry-4.json may still hold erased records" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "applied", "why"),
    [
        ("3 --yes", 3, "log entry 4 cannot be applied"),
        ("5 --yes", 3, "does not stop at entry 5"),
        ("4", 3, "add --yes"),
        ("4 --yes --promote", 3, "cannot be combined"),
        ("4 --yes", 4, "n2 has applied entry 4"),
        ("4 --yes", 0, "credentials"),
        ("4 --yes", 3, "cannot be saved"),
    ],
)
def test_a_refusal_changes_nothing(data, answers, capsys, options, applied, why):
    answers["n2"] = SimpleNamespace(applied_index=applied, last_log_index=applied)
    (data / "skipped-entry-4.json").mkdir()
    before = rows(data)
    assert skip(data, *options.split()) != 0
    assert why in capsys.readouterr().err
    assert rows(data) == before


@pytest.mark.not_with_secure("the command is given no context")
async def test_a_broker_names_the_entry_and_new_brokers_get_past_it_too(tmp_path, spared, caplog, capsys):
    spared.add("holdfast-engine-n1")
    async with fleet(tmp_path) as brokers:
        healthy, stuck = await brokers.start("n1"), await brokers.start("n2", join=True)
        async with holdfast.connect(healthy.client_address, timeout=PATIENCE) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", b"kept")
            await bus.add_broker("n2", **brokers.addresses["n2"])
            await bus.create_topic("unlucky")
            history = (await bus.status()).history
        await eventually(lambda: stuck.failed)
        await stuck.stop()
        data, index = stuck.settings.data_path, stuck.failed.index
        assert f"`holdfast recover {data} --skip-entry {index}`" in caplog.text
        assert await asyncio.to_thread(skip, data, index, "--yes") == 1
        assert f"n1 has applied entry {index}" in capsys.readouterr().err

        await healthy.stop()
        assert await asyncio.to_thread(skip, data, index, "--yes") == 0
        async with Broker(stuck.settings), holdfast.connect(stuck.settings.listen, timeout=PATIENCE) as bus:
            for node_id in ("n3", "n4"):
                await brokers.start(node_id, join=True)
                await bus.add_broker(node_id, **brokers.addresses[node_id])
            await until(bus, lambda status: len(voters(status)) == 3 and status.history != history)
            await bus.transfer_leadership("n3")
            await bus.publish("t", b"new")
            assert [each.value async for each in bus.replay("t", linearizable=True)] == [b"kept", b"new"]


@pytest.mark.release
@pytest.mark.not_with_secure("the command is given no context")
async def test_the_logged_command_keeps_each_acknowledged_record_once(tmp_path, caplog):
    async with fleet(tmp_path / "my data") as brokers:
        stuck = await brokers.start("n1")
        async with holdfast.connect(stuck.client_address, timeout=PATIENCE) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish_many("t", [b"1", b"2"])
            fatal = asyncio.create_task(bus.create_topic("unlucky"))
            await eventually(lambda: stuck.failed)
            fatal.cancel()
            await asyncio.gather(fatal, return_exceptions=True)
        await stuck.stop()
        (command,) = printed_commands(caplog.text, "recover")
        assert await asyncio.to_thread(run, [*shlex.split(command)[1:], "--yes"]) == 0
        async with Broker(stuck.settings), holdfast.connect(stuck.settings.listen, timeout=PATIENCE) as bus:
            await bus.publish("t", b"3")
            assert [each.value async for each in bus.replay("t", linearizable=True)] == [b"1", b"2", b"3"]
