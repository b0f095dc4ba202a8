"""An erase removes the bytes from the archive, and deletes no object that another history may need."""

import asyncio
import json
import os
import shutil
from collections import Counter
from unittest.mock import AsyncMock, patch

import grpc
import pytest
import typer

from holdfast.chaos.ports import free_ports
from holdfast.cli.commands.export_lost import export_lost
from holdfast.cli.commands.recover import recover
from holdfast.cluster.erasure import chunk_draft, object_order, search
from holdfast.errors import (
    DeadlineExceededError,
    FailedPreconditionError,
    InvalidArgumentError,
    UnavailableError,
)
from holdfast.file_stores.targets import Directory
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.object_search import ObjectSearch
from holdfast.rpc.features.retention.job import Retention
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from holdfast.storage import erasures, topics
from holdfast.storage.archive import scan_chunks
from holdfast.storage.partitions import scan_states
from tests.support.archiving_broker import KEY, SECRET, archiving, files, holds_key, running
from tests.support.brokers import Client
from tests.support.waiting import eventually


async def waiting_erase(site, topic="t"):
    """Begin an erase that cannot finish, and return the error that its caller gets."""

    async def attempt():
        with pytest.raises(DeadlineExceededError) as caught:
            await site.bus.erase(topic, KEY, timeout=next(timeouts))
        return str(caught.value)

    timeouts = iter((0.3, 1, 3, 10, 30))
    return await eventually(attempt, lambda text: "It waits because" in text)


@pytest.mark.parametrize(
    ("partitions", "slice_records", "step_chunks"), [(1, 4000, 64), (3, 1, 64), (2, 50, 1)]
)
@pytest.mark.parametrize("whole_objects", [True, False])
async def test_an_erase_leaves_no_byte_in_the_archive(
    tmp_path, monkeypatch, partitions, slice_records, step_chunks, whole_objects
):
    if not whole_objects:
        monkeypatch.setattr(ObjectSearch, "advance", AsyncMock(side_effect=TimeoutError))
    monkeypatch.setattr(object_order, "MAX_BATCHES", step_chunks)
    monkeypatch.setattr(search, "SLICE_RECORDS", slice_records)
    monkeypatch.setattr(chunk_draft, "_MAX_CHUNKS", step_chunks)
    async with archiving(tmp_path, partitions) as site:
        for _ in range(2):
            await site.archive()
            await site.publish()
        assert (await site.bus.erase("t", KEY, dry_run=True)).records == 9
        others = await site.records(without=KEY)
        assert holds_key(tmp_path)
        assert (await site.bus.erase("t", KEY)).records == 9
        assert not holds_key(tmp_path)
        assert await site.records() == others
        assert set(files(tmp_path / "archive")) == {each.name for each in site.objects()}
        # The second erase changes batches that the first erase has changed.
        await site.archive()
        assert (await site.bus.erase("t", [KEY, "bob"])).records == 6
        assert await site.records() == [each for each in others if each[2] != b"bob"]
        assert not (await site.bus.verify_archive()).damage
        with site.node.store.read() as r:
            chunks = list(scan_chunks(r))
            counted = sum(state.bytes for _, _, state in scan_states(r, chunks[0].topic_id))
        assert counted == sum(
            [len(row.data) for each in chunks for row in await site.node[Archive].load(each)]
        )


async def test_an_erase_fetches_each_object_once(tmp_path, monkeypatch):
    monkeypatch.setattr(object_order, "_MAX_OBJECTS", 2)
    async with archiving(tmp_path, partitions=8) as site:
        for turn in range(5):
            keys = [f"{turn}-{number}" for number in range(12)]
            await site.bus.publish_many("t", keys, keys)
            await site.archive()
        # Each erase gives an early object a late number.
        for key, records in (KEY, 3), ("2-0", 1), ("nobody", 0):
            before = files(tmp_path / "archive")
            with patch.object(site.node[Archive], "read", wraps=site.node[Archive].read) as read:
                assert (await site.bus.erase("t", key)).records == records
            assert Counter(call.args[0] for call in read.call_args_list) == dict.fromkeys(before, 1)
        assert len(await site.records()) == 65


async def test_an_erase_goes_past_a_missing_object_and_searches_it_when_it_is_back(tmp_path):
    async with archiving(tmp_path) as site:
        await site.archive()
        lost = tmp_path / "archive" / site.objects()[0].name
        await site.publish()
        await site.archive()
        lost.rename(tmp_path / "away")
        assert lost.name in await waiting_erase(site)
        assert KEY not in [each.key async for each in site.bus.replay("t", start=9)]
        (tmp_path / "away").rename(lost)
        await eventually(lambda: not site.node[Archive].query(erasures.running))
        assert not holds_key(tmp_path)
        assert len(await site.records()) == 12


@pytest.mark.parametrize("partitions", [1, 64])
async def test_an_erase_deletes_the_objects_of_a_deleted_topic(tmp_path, partitions):
    async with archiving(tmp_path, partitions) as site:
        await site.bus.publish_many("t", [b"v"] * 300, [str(number) for number in range(300)])
        await site.archive()
        await site.bus.delete_topic("t")
        await site.bus.create_topic("t")
        if partitions > 1:
            assert "of a deleted topic" in await waiting_erase(site)
            await Retention(site.node).run_once()
        await site.bus.erase("t", KEY)
        assert not files(tmp_path / "archive")


@pytest.mark.parametrize(("topic", "id_shift"), [("t", 0), ("t", 1), ("local", 0)])
async def test_an_erase_fails_with_the_objects_of_an_unknown_history(tmp_path, topic, id_shift):
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.create_topic("local")
        topic_id = site.node[Archive].query(lambda r: topics.find(r, topic).id) + id_shift
        names = [f"abcd/{topic_id}/{number:012}.chunks" for number in range(1, 8)]
        for name in names:
            Directory(tmp_path / "archive").write(name, b"")
        told = await waiting_erase(site, topic)
        assert f"{', '.join(names[:5])} and 2 more" in told
        assert "holdfast archive unknown --delete" in told
        assert holds_key(tmp_path) == (topic != "t"), "the erase has removed what it may"
        await site.bus.delete_unknown_archive_objects(names)
        await site.bus.erase(topic, KEY)


async def test_bytes_that_retention_has_left_in_an_object_are_erased(tmp_path):
    async with archiving(tmp_path) as site:
        for _ in range(4):
            await site.bus.publish("t", bytes(range(256)), "bob")
        await site.archive()
        await site.bus.update_topic("t", retention_bytes=700)
        await Retention(site.node).run_once()
        left = await site.records()
        assert left
        assert holds_key(tmp_path)
        assert (await site.bus.erase("t", KEY)).records == 0
        assert not holds_key(tmp_path)
        assert await site.records() == left


async def test_an_erase_waits_for_an_upload_that_has_read_the_key(tmp_path, monkeypatch):
    async with archiving(tmp_path) as site:
        others, write = await site.records(without=KEY), site.node[Archive].write_checked
        packed, go_on = asyncio.Event(), asyncio.Event()

        async def slow(name, data, **options):
            packed.set()
            await go_on.wait()
            await write(name, data, **options)

        monkeypatch.setattr(site.node[Archive], "write_checked", slow)
        upload = asyncio.create_task(site.archive())
        await packed.wait()
        erase = asyncio.create_task(site.bus.erase("t", KEY))
        await eventually(site.records, others.__eq__)
        assert not erase.done()
        go_on.set()
        await asyncio.gather(erase, upload)
        assert not holds_key(tmp_path)
        assert await site.records() == others


async def test_an_erase_waits_for_the_archive_and_survives_a_restart(tmp_path):
    async with archiving(tmp_path) as site:
        await site.archive()
        (tmp_path / "archive").rename(tmp_path / "unmounted")
        assert "the archive is unavailable" in (told := await waiting_erase(site))
        assert str(tmp_path) not in told, "readers get the same error"
        assert str(tmp_path) in site.node[Archive].read_problem
        await site.bus.create_topic("local")
        await site.publish("local")
        assert (done := await site.bus.erase("local", KEY)).records == 3
        assert "could not be checked" in done.warnings[0]
    (tmp_path / "unmounted").rename(tmp_path / "archive")
    async with running(tmp_path / "data") as site:
        await site.bus.erase("t", "nobody")
        await eventually(lambda: site.objects()[0].number > 1)
        assert len(await site.records()) == 6
    assert not holds_key(tmp_path)


async def test_archived_records_are_erased_on_a_full_disk(tmp_path):
    async with archiving(tmp_path, quota_bytes=64 << 20) as site:
        await site.archive()
        await site.bus.create_topic("filler", partitions=1)
        # This client reports a full disk at once, instead of waiting for space.
        client = Client(site.broker.client_address)

        async def fill(size):
            while True:
                await client.publish(os.urandom(size), "filler")

        for size in (500_000, 20_000):
            with pytest.raises(grpc.aio.AioRpcError, match="space"):
                await fill(size)
        await client.close()
        assert (await site.bus.erase("t", KEY)).records == 3
        assert not holds_key(tmp_path)


async def test_archived_copies_of_a_route_are_erased(tmp_path):
    async with archiving(tmp_path) as site:
        await site.bus.create_topic("copies", partitions=1, archive_after_ms=1)
        await site.bus.set_route("copy", "t", to="copies", start="earliest")
        await eventually(lambda: site.records("copies"), lambda found: len(found) == 9)
        await site.archive("copies")
        assert (await site.bus.erase("*", KEY)).records == 6
        assert not holds_key(tmp_path)


async def test_a_promoted_standby_reads_the_archive_and_spares_the_old_site(tmp_path):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    west = {"node_id": "n2", "site": "west", "peer_listen": second}
    async with (
        archiving(tmp_path, site="east", peer_listen=first) as site,
        Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "west", join=True, **west)) as standby,
    ):
        await site.archive()
        await site.bus.add_broker("n2", client=standby.address_of(Port.PLAIN), peer=second)
        records = await site.records()
        await standby.bridge.wait_applied(site.broker.bridge.progress.applied_index, 60)
    before = files(tmp_path / "archive")
    await asyncio.to_thread(recover, tmp_path / "west", promote=True, yes=True)
    async with running(tmp_path / "west", **west) as site:
        assert await site.records() == records
        assert "--take-over" in await waiting_erase(site)
        assert files(tmp_path / "archive").items() > before.items()
        await site.set_archive(tmp_path / "archive", take_over=True)
        await site.bus.erase("t", KEY)
        assert await site.records() == [each for each in records if each[3] != SECRET]
    assert not holds_key(tmp_path)


async def test_a_standby_that_has_missed_an_erase_keeps_its_objects(tmp_path):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    west = {"node_id": "n2", "site": "west", "peer_listen": second}
    async with archiving(tmp_path, site="east", peer_listen=first) as site:
        async with Broker(
            make(listen="127.0.0.1:0", data_dir=tmp_path / "west", join=True, **west)
        ) as standby:
            await site.archive()
            await site.bus.add_broker("n2", client=standby.address_of(Port.PLAIN), peer=second)
            records = await site.records()
            await standby.bridge.wait_applied(site.broker.bridge.progress.applied_index, 60)
        assert "broker n2 is behind" in await waiting_erase(site)
        assert await site.records() == [each for each in records if each[2] != KEY]
    await asyncio.to_thread(recover, tmp_path / "west", promote=True, yes=True)
    async with running(tmp_path / "west", **west) as site:
        assert await site.records() == records


async def test_lost_records_in_the_archive_stay_for_the_export(tmp_path, capsys):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    east, west = (
        {"site": "east", "peer_listen": first},
        {"node_id": "n2", "site": "west", "peer_listen": second},
    )
    async with archiving(tmp_path, **east) as site:
        await site.bus.publish("t", b"in one chunk with the first lost record")
        async with Broker(
            make(listen="127.0.0.1:0", data_dir=tmp_path / "west", join=True, **west)
        ) as standby:
            await site.bus.add_broker("n2", client=standby.address_of(Port.PLAIN), peer=second)
            await standby.bridge.wait_applied(site.broker.bridge.progress.applied_index, 60)
        await site.bus.publish("t", b"lost")
        await site.archive()
        lost_object = tmp_path / "archive" / site.objects()[-1].name
        await site.bus.publish("t", b"later")
        await site.archive()
        await site.bus.publish("t", b"local")
    await asyncio.to_thread(recover, tmp_path / "west", promote=True, yes=True)
    async with (
        running(tmp_path / "west", **west) as site,
        Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "data", **east)),
    ):
        await eventually(lambda: not site.node.topology.configuration.unfenced)
        await site.node[Archive].cleaner.find_unknown()

    def exported(name):
        return [json.loads(line)["value"] for line in (tmp_path / name / "t.ndjson").read_text().splitlines()]

    export_lost(tmp_path / "data", tmp_path / "whole")
    assert exported("whole") == ["lost", "later", "local"]
    for name, harm in (("damaged", lambda: lost_object.write_bytes(b"?")), ("missing", lost_object.unlink)):
        harm()
        with pytest.raises(typer.Exit) as ended:
            export_lost(tmp_path / "data", tmp_path / name)
        assert (exported(name), ended.value.exit_code) == (["later", "local"], 1)
        assert (
            "topic 't' partition 0 offsets 9 to 10 (n2 got the first part of these)"
            in capsys.readouterr().err
        )
    with (
        patch.object(Directory, "read_range", side_effect=UnavailableError("the store is down")) as read,
        pytest.raises(typer.Exit),
    ):
        export_lost(tmp_path / "data", tmp_path / "down", as_json=True)
    assert (exported("down"), read.call_count) == (["local"], 1)
    assert len(json.loads(capsys.readouterr().out)["unreadable"]) == 2


@pytest.mark.parametrize("knows_objects", [True, False])
async def test_a_recovered_copy_erases_old_objects_only_after_its_own_take_over(tmp_path, knows_objects):
    async with archiving(tmp_path) as site:
        if knows_objects:
            await site.archive()
        await site.set_archive(tmp_path / "archive", take_over=True)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    async with running(tmp_path / "data") as site:
        await site.archive()
    before = files(tmp_path / "archive")
    await asyncio.to_thread(recover, tmp_path / "copy", yes=True)
    async with running(tmp_path / "copy") as site:
        assert ("--take-over" if knows_objects else "archive unknown") in await waiting_erase(site)
        assert files(tmp_path / "archive") == before, "the former cluster could not erase a copy's objects"
        if unknown := await site.bus.unknown_archive_objects():
            with pytest.raises(FailedPreconditionError, match="--take-over"):
                await site.bus.delete_unknown_archive_objects(unknown)
        await site.set_archive(tmp_path / "archive", take_over=True)
        await site.bus.delete_unknown_archive_objects(unknown)
        await site.bus.erase("t", KEY)
    assert not holds_key(tmp_path)


async def test_an_erase_leaves_the_dead_objects_of_other_topics_to_backups(tmp_path):
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.update_topic("t", retention_ms=1)
        await Retention(site.node).run_once()
        dead = {each.name for each in site.objects() if each.is_dead}
        assert dead
        await site.bus.create_topic("other", partitions=1, archive_after_ms=1)
        await site.bus.erase("other", KEY)
        assert dead <= set(files(tmp_path / "archive"))


async def test_a_topic_is_archived_only_after_its_compaction_is_turned_off(tmp_path):
    """Covers KAFKA-15301: a topic that was once compacted."""
    async with archiving(tmp_path) as site:
        await site.bus.create_topic("table", partitions=1, compact_after_ms=1)
        await site.publish("table")

        async def compacted():
            await site.bus.compact_topic("table")
            return await site.records("table")

        records = await eventually(compacted, lambda found: len(found) == 4)
        with pytest.raises(InvalidArgumentError, match="both compacted and archived"):
            await site.bus.update_topic("table", archive_after_ms=1)
        await site.bus.update_topic("table", compact_after_ms=0, archive_after_ms=1)
        await site.archive("table")
        assert await site.records("table") == records
        with pytest.raises(InvalidArgumentError, match="has archived records"):
            await site.bus.update_topic("table", compact_after_ms=1, archive_after_ms=0)
        assert (await site.bus.erase("table", KEY)).records == 1
        assert await site.records("table") == records[:-1]
