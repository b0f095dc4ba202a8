"""Erase as programs and operators use it: in a TestBus, and on real brokers."""

import asyncio
import hashlib
import json
import logging
from dataclasses import replace

import pytest

import holdfast
from holdfast import backup
from holdfast.chaos.processes import LocalCluster
from holdfast.cli.run import run
from holdfast.errors import InvalidArgumentError, StorageError, StorageFullError, UnknownTopicError
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from holdfast.rpc.telemetry.gauges import GroupsMoment, text
from holdfast.rpc.telemetry.source import read_gauges
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.testing import TestBus
from holdfast.v1 import cluster_pb2, erasures_pb2, erasures_pb2_grpc
from tests.support.brokers import single, three
from tests.support.shell import command_line
from tests.support.waiting import eventually

KEY, SECRET = "ada-lovelace", b"12 St James's Square"


def holding(folder, needle):
    return sorted(path.name for path in folder.rglob("*") if path.is_file() and needle in path.read_bytes())


async def values(bus, topic):
    return [record.value async for record in bus.replay(topic)]


@pytest.mark.quick
async def test_records_delayed_records_and_dead_letters_are_erased():
    async with TestBus() as bus:

        @bus.subscriber("orders", group="shop", dead_letter="orders.dead", retry=holdfast.Retry(attempts=1))
        async def fail(record: holdfast.Record):
            raise ValueError

        await bus.set_route("copy", "orders", to="copies")
        await bus.set_route("further", "copies", to="archive")
        for key in (KEY, "bob", KEY, None):
            await bus.publish("orders", b"v", key)
        await bus.publish_later("orders", b"later", KEY, delay=60)
        await bus.publish_later("orders", b"later", "bob", delay=60)
        await bus.set_schedule("tick", "ticks", b"v", key=KEY, every=3600)
        await bus.settle()
        places = {(each.partition, each.offset) for each in bus.records("orders") if each.key != KEY.encode()}
        seen, kept = [], ["copies", "archive"]
        done = await bus.erase("orders", KEY, keep_in=kept, on_progress=lambda *pair: seen.append(pair))
        assert done == holdfast.Erased(4, 1, ("archive", "copies"), ("orders", "orders.dead"))
        assert seen[-1] == (10, 10)
        assert {(each.partition, each.offset) for each in bus.records("orders")} == places
        assert [each.key for each in await bus.delayed("orders")] == [b"bob"]
        done = await bus.erase(["*"], [KEY.encode(), "nobody"])
        assert (done.records, done.other_topics) == (4, ())
        assert len(bus.dead_letters("orders.dead")) == 2
        # The erase is over, so the key can be used again. A schedule is a definition, and stays.
        await bus.publish("orders", b"new", KEY)
        assert bus.records("orders")[-1].value == b"new"
        assert (await bus.schedule("tick")).key == KEY.encode()


@pytest.mark.parametrize(
    ("topics", "keys", "error", "field"),
    [
        (["orders", "typo"], KEY, UnknownTopicError, "topics"),
        ("typo.*", KEY, UnknownTopicError, "topics"),
        ([], KEY, InvalidArgumentError, "topics"),
        ([7], KEY, InvalidArgumentError, "topics"),
        ("holdfast.audit", KEY, InvalidArgumentError, "topics"),
        ("orders", [], InvalidArgumentError, "keys"),
        ("orders", [KEY, ""], InvalidArgumentError, "keys"),
        ("orders", 1.5, InvalidArgumentError, "keys"),
        ("orders", [KEY, *map(str, range(1_000))], InvalidArgumentError, "keys"),
    ],
)
async def test_bad_input_erases_nothing(topics, keys, error, field):
    async with TestBus() as bus:
        await bus.publish("orders", b"v", KEY)
        with pytest.raises(error) as caught:
            await bus.erase(topics, keys)
        assert caught.value.metadata["field"] == field
        assert len(bus.records("orders")) == 1


async def test_the_audit_topic_has_the_hash_of_every_key_and_no_key():
    keys = [f"{KEY}-{number}" for number in range(1_000)]
    async with TestBus() as bus:
        await bus.publish("orders", b"v", "bob")
        assert (await bus.erase("orders", keys)).records == 0
        trail = bus.records("holdfast.audit")
    told = [json.loads(record.value) for record in trail]
    assert [each["action"] for each in told] == 3 * ["erase: started"] + 4 * ["erase"]
    assert {each["target"] for each in told} == {"topic:orders"}
    wanted = sorted(hashlib.sha256(key.encode()).hexdigest() for key in keys)
    assert [found for each in told[3:] for found in each["details"]["key_sha256"]] == wanted
    # The fourth record begins the erase. A leader that dies then has left every hash in the trail.
    assert sorted(found for each in told[:4] for found in each["details"]["key_sha256"]) == wanted
    assert not any(KEY.encode() in record.key + record.value for record in trail)


async def test_an_erase_works_on_a_full_disk_and_through_plain_grpc(tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.DEBUG, "holdfast")
    async with single(tmp_path) as (broker, client), holdfast.connect(broker.client_address) as bus:
        async with bus.transaction() as transaction:
            transaction.publish("t", SECRET, KEY)
            transaction.publish("t", b"stays", "bob")
        usage = LmdbStore.usage
        monkeypatch.setattr(LmdbStore, "usage", lambda store: replace(usage(store), disk_free=200 << 20))
        async with asyncio.timeout(30):
            await eventually(bus.status, lambda found: not found.accepting_writes)
        with pytest.raises(Exception, match=StorageFullError.reason + "|RESOURCE_EXHAUSTED"):
            await client.publish(b"refused")
        request = erasures_pb2.EraseRequest(topics=["t"], keys=[KEY.encode()])
        stub = erasures_pb2_grpc.ErasuresStub(client.channel)
        answer = await stub.Erase(request, timeout=30)
        assert (answer.finished, answer.records) == (True, 1)
        assert await values(bus, "t") == [b"stays"]
        request.erase_id = answer.erase_id
        assert await stub.Erase(request, timeout=30) == answer
    assert KEY not in caplog.text


async def test_no_broker_serves_the_records_when_the_call_returns(tmp_path):
    async with three(tmp_path) as (brokers, clients), holdfast.connect(brokers[0].client_address) as bus:
        await bus.publish("t", SECRET, KEY)
        await bus.publish("t", b"stays", "bob")
        done = await bus.erase("t", KEY)
        for client in clients:
            status = await client.cluster.GetStatus(cluster_pb2.GetStatusRequest(), timeout=10)
            assert status.needs_vacuum or status.node_id in done.unconfirmed_brokers
            assert await client.replay() == [b"stays"]
            assert holding(tmp_path / status.node_id, SECRET)
        assert any(broker.info.needs_vacuum for broker in (await bus.cluster_health()).brokers)
        leader = (await bus.status()).leader_id
        down = next(number for number in (1, 2) if f"n{number + 1}" != leader)
        await brokers[down].stop()
        assert f"n{down + 1}" in (await bus.erase("t", "bob")).unconfirmed_brokers


async def test_a_restore_to_any_index_erases_again(tmp_path):
    place = tmp_path / "backup"
    async with single(tmp_path / "data") as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.publish("t", SECRET, KEY)
        await bus.publish("t", b"stays", "bob")
        await bus.publish_later("t", SECRET, KEY, delay=3600)
        first = await bus.backup(place)
        await bus.create_topic("later")
        await bus.erase(["t", "later"], KEY)
        assert backup.restore(place, tmp_path / "unaware").erased == 0, (
            "the place does not know the erase yet"
        )
        await bus.publish("t", b"after", KEY)
        last = await bus.backup(place)
    assert backup.verify(place).problems == ()
    assert holding(place / "erasures", KEY.encode()) == []
    # At the second index the erase has begun, and has not finished.
    for index in (first.index, first.index + 2, last.index):
        folder = tmp_path / f"restored-{index}"
        restored = backup.restore(place, folder, index=index)
        assert (restored.erased, restored.delayed, restored.needs_vacuum) == (
            2 * (index < last.index),
            0,
            True,
        )
        assert run(["vacuum", "--data-dir", str(folder)]) == 0
        assert holding(folder, SECRET) == []
        if index in (first.index, last.index):
            async with Broker(make(listen="127.0.0.1:0", data_dir=folder)) as again:
                await again.wait_ready()
                async with holdfast.connect(again.client_address) as bus:
                    await bus.publish("t", b"new")
                    expected = [b"stays", *[b"after"] * (index == last.index), b"new"]
                    assert await values(bus, "t") == expected
    next((place / "erasures").iterdir()).unlink()
    assert "erasures/" in backup.verify(place).problems[0]
    with pytest.raises(StorageError, match="is missing"):
        backup.restore(place, tmp_path / "refused")


async def test_backups_go_on_across_a_vacuum(tmp_path):
    place, data = tmp_path / "backup", tmp_path / "data"

    async def write(bus, value):
        async with bus.transaction() as transaction:
            transaction.publish("t", SECRET, KEY)
            transaction.publish("other", value)

    async with single(data) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("other")
        await write(bus, b"copied whole")
        first = await bus.backup(place)
        await write(bus, b"copied stripped")
        await bus.erase("t", KEY)
    assert run(["vacuum", "--data-dir", str(data)]) == 0
    async with single(data) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.backup(place)
        await bus.backup(tmp_path / "new")
        last = await bus.backup(place)
    assert backup.verify(place).problems == ()
    assert backup.restore(place, tmp_path / "old-point", index=first.index).erased == 1
    assert backup.restore(place, tmp_path / "newest").index == last.index
    assert holding(tmp_path / "old-point", SECRET), "an existing backup keeps the bytes"
    backup.restore(tmp_path / "new", tmp_path / "clean")
    assert holding(tmp_path / "clean", SECRET) == [], "a backup into a new place has none"


def test_the_commands_leave_no_byte_in_any_file(tmp_path):
    with LocalCluster(tmp_path / "cluster", size=1) as cluster:
        (broker,) = cluster.brokers.values()
        shell, data = command_line(cluster.endpoints[0], tmp_path), str(broker.data_dir)
        with holdfast.connect_sync(cluster.endpoints) as bus:
            bus.create_topic("orders")
            bus.create_topic("beside")
            with bus.transaction() as transaction:
                transaction.publish("orders", SECRET, KEY)
                transaction.publish("orders", b"stays", "bob")
                transaction.publish("beside", b"keeps the log entry")
            assert bus.erase("orders", "nobody").records == 0
        assert "add --yes" in shell("erase", KEY, "--topic", "orders", status=2).stderr
        assert "erased 1 record and" in shell("erase", KEY, "--topic", "orders", "--yes").stdout
        assert "Stop that broker" in shell("vacuum", "--data-dir", data, status=1).stderr
        assert "`holdfast vacuum` removes them" in shell("cluster", "status").stdout
        broker.stop()
        assert "data.mdb" in holding(tmp_path, SECRET)
        shell("vacuum", "--data-dir", data)
        assert holding(tmp_path, SECRET) == holding(tmp_path, KEY.encode()) == []
        broker.start()
        cluster.wait_leader()
        assert not cluster.status(broker.node_id).needs_vacuum
        with holdfast.connect_sync(cluster.endpoints) as bus:
            assert [(record.offset, record.value) for record in bus.replay("orders")] == [(1, b"stays")]


async def test_a_copy_under_a_new_key_needs_its_own_call():
    async with TestBus() as bus:
        await bus.set_route("by-city", "people", to="cities", new_key="json.city")
        await bus.publish("people", {"city": "London"}, KEY)
        await bus.settle()
        assert (await bus.erase(["people", "cities"], KEY)).records == 1
        assert (await bus.erase("cities", "London")).records == 1


async def test_a_tombstone_and_a_schedule_keep_their_bytes_until_they_go(tmp_path):
    async def vacuumed(work):
        async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
            await work(bus, broker)
        assert run(["vacuum", "--data-dir", str(tmp_path)]) == 0
        return [bool(holding(tmp_path, each)) for each in (SECRET, KEY.encode(), b"of the schedule")]

    async def erase(bus, broker):
        await bus.create_topic("latest", compact_after_ms=3_600_000)
        await bus.publish("latest", SECRET, KEY)
        await bus.set_schedule("yearly", "t", b"of the schedule", key="bob", cron="0 0 29 2 *")
        await bus.erase(["latest", "t"], [KEY, "bob"])
        shown = text(read_gauges(broker.store, broker.engine.status, Admission(1, 1), GroupsMoment))
        assert "holdfast_erase_needs_vacuum 1.0" in shown

    async def clean_up(bus, _):
        await bus.delete_schedule("yearly")
        await bus.update_topic("latest", compact_after_ms=1, tombstone_ttl_ms=1)
        async with asyncio.timeout(60):
            while await values(bus, "latest"):
                await bus.compact_topic("latest")

    assert await vacuumed(erase) == [False, True, True]
    assert await vacuumed(clean_up) == [False, False, False]
