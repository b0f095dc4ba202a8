"""Tries to break what docs/operate/backup.md promises about files, commands and the choice of a broker."""

from __future__ import annotations

import json
import shutil
import time
from pathlib import Path

import msgspec
import pytest

import holdfast
from holdfast.backup import points, restore, restoring, verify
from holdfast.backup_format.catalog import Catalog
from holdfast.cli.run import run
from holdfast.client.calls.backup_taking import Taking
from holdfast.cluster.results import Role
from holdfast.errors import (
    DataDirectoryError,
    FailedPreconditionError,
    PermissionDeniedError,
    StorageError,
    StorageFullError,
)
from holdfast.file_stores.layout import MARKER
from holdfast.file_stores.targets import Directory
from holdfast.rpc.features.retention.job import Retention
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process import node_services
from holdfast.rpc.process.wiring import engine_settings
from holdfast.rpc.settings import GIB, make
from holdfast.text.time_text import format_time
from tests.support import secure
from tests.support.brokers import three

from .kit import MIB, Filling, published, restored_state, running

FOREIGN = ("a.part", "log/film.mkv.part", "log/notes.txt", "tables/prices.csv", "points/.DS_Store")


def files(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def put(folder: Path, *names: str) -> None:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("mine")


@pytest.fixture
async def bus(tmp_path):
    """Return a client of a broker whose one record, in topic t, is in the backup at `backup`."""
    async with running(tmp_path / "live") as (_, client):
        await client.create_topic("t")
        await client.publish("t", b"1")
        await client.backup(tmp_path / "backup")
        yield client


async def test_a_refused_backup_writes_and_removes_nothing(bus, tmp_path):
    for number, name in enumerate(FOREIGN):
        place = tmp_path / f"home{number}"
        put(place, name)
        with pytest.raises(FailedPreconditionError, match=f"other files \\({name}\\)"):
            await bus.backup(place)
        assert files(place) == {name: b"mine"}

    # The other cluster's last run was interrupted, and has left a half-written and a damaged file.
    put(tmp_path / "backup", f"tables/{'0' * 32}.zst.part", f"log/{99:020d}-{99:020d}-{'0' * 16}.zst")
    before = files(tmp_path / "backup")
    async with running(tmp_path / "other", cluster_id="other") as (_, other):
        await other.create_topic("t")
        for _ in range(5):
            await other.publish("t", b"x")
        with pytest.raises(FailedPreconditionError):
            await other.backup(tmp_path / "backup")
    assert files(tmp_path / "backup") == before


async def test_a_backup_removes_its_own_leftovers_and_no_other_file(bus, tmp_path):
    place = tmp_path / "backup"
    own = (f"tables/{'0' * 32}.zst", f"points/{7:020d}.json.part", f"log/{99:020d}-{99:020d}-{'0' * 16}.zst")
    put(place, *FOREIGN, *own)
    await bus.backup(place, full=True)
    assert set(FOREIGN) <= set(files(place))
    assert not set(own) & set(files(place))
    assert verify(place).problems == ()


async def test_the_root_of_a_volume_takes_a_backup(bus, tmp_path):
    put(tmp_path / "volume", "lost+found/#12")
    await bus.backup(tmp_path / "volume")
    assert verify(tmp_path / "volume").problems == ()


async def test_verify_names_any_damaged_file_and_the_next_backup_replaces_it(bus, tmp_path, capsys):
    await bus.publish("t", b"2")
    await bus.backup(tmp_path / "backup")
    assert run(["backup", "verify", str(tmp_path / "backup")]) == 0
    names = sorted(set(files(tmp_path / "backup")) - {".lock"})
    assert {name.partition("/")[0] for name in names} == {MARKER, "log", "tables", "points"}
    for number, name in enumerate(names):
        place = Path(shutil.copytree(tmp_path / "backup", tmp_path / f"copy{number}"))
        data = bytearray((place / name).read_bytes())
        data[len(data) // 2] ^= 1
        (place / name).write_bytes(data)
        assert run(["backup", "verify", str(place)]) == 1
        assert name in capsys.readouterr().out
        (place / name).unlink()
        await bus.backup(place)
        assert verify(place).problems == (), name
        assert published(restore(place, tmp_path / f"new{number}").records) == 2


async def test_after_an_interrupted_run_a_restore_gives_the_backup_before(bus, tmp_path):
    await bus.publish("t", b"2")
    target = Filling(tmp_path / "backup")
    target.room = 1
    with pytest.raises(StorageFullError):
        await Taking(bus._connected, target).run()
    assert len(target.names("log")) == 2
    assert published(restore(tmp_path / "backup", tmp_path / "new").records) == 1


async def test_a_restore_changes_nothing_but_its_own_files(bus, tmp_path):
    before = files(tmp_path / "backup")
    put(tmp_path / "home", "thesis.txt")
    with pytest.raises(DataDirectoryError, match="is not empty"):
        restore(tmp_path / "backup", tmp_path / "home")
    assert files(tmp_path / "home") == {"thesis.txt": b"mine"}

    def interrupt(_index):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        restoring.restore(Directory(tmp_path / "backup"), tmp_path / "new", report=interrupt)
    with pytest.raises(DataDirectoryError, match="did not end"):
        restored_state(tmp_path / "new")
    put(tmp_path / "new", "thesis.txt", "env-202401/pyvenv.cfg")
    assert published(restore(tmp_path / "backup", tmp_path / "new").records) == 1
    assert {"thesis.txt", "env-202401/pyvenv.cfg"} <= set(files(tmp_path / "new"))
    assert files(tmp_path / "backup") == before


async def test_a_restore_compares_each_partition_with_the_digest_of_the_cluster(bus, tmp_path):
    await bus.publish("t", b"2")
    await bus.backup(tmp_path / "backup")
    for number, point in enumerate(points(tmp_path / "backup")):
        place = Path(shutil.copytree(tmp_path / "backup", tmp_path / f"copy{number}"))
        wrong = tuple(msgspec.structs.replace(part, digest="00") for part in point.partitions)
        Catalog(Directory(place)).put(msgspec.structs.replace(point, partitions=wrong))
        with pytest.raises(StorageError, match=f"not what the cluster had at log index {point.index}"):
            restore(place, tmp_path / f"new{number}")


async def test_a_time_without_a_zone_is_utc_wherever_the_command_runs(bus, tmp_path, capsys):
    await bus.publish("t", b"2")
    await bus.publish("t", b"3")
    await bus.backup(tmp_path / "backup")
    second = [record async for record in bus.replay("t")][1]
    command = ["restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "new"), "--json"]
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            time.tzset()
            assert run([*command, "--time", format_time(second.append_time_us).removesuffix("Z")]) == 0
    finally:
        time.tzset()
    assert published(json.loads(capsys.readouterr().out)["records"]) == 2


async def test_the_copy_comes_from_a_follower_although_the_leader_is_named(tmp_path, monkeypatch):
    asked = []
    copy_from = Taking._copy_from

    def watched(self, endpoint, catalog):
        asked.append(endpoint.address)
        return copy_from(self, endpoint, catalog)

    monkeypatch.setattr(Taking, "_copy_from", watched)
    async with three(tmp_path) as (brokers, _):
        (leader,) = [broker for broker in brokers if broker.bridge.progress.role is Role.LEADER]
        async with holdfast.connect(leader.client_address) as bus:
            await bus.publish_many("t", [b"x"] * 100)
            point = await bus.backup(tmp_path / "backup")
        assert asked != []
        assert leader.client_address not in asked
    assert [part.end_offset for part in point.partitions if part.topic == "t"] == [100]


@pytest.mark.not_with_secure("has certificates of its own")
async def test_the_settings_name_a_new_administrator_of_a_restored_broker(bus, tmp_path):
    await bus.allow("ann", "manage", "*")
    await bus.backup(tmp_path / "backup")
    restore(tmp_path / "backup", tmp_path / "new" / "data")
    async with secure.single(tmp_path / "new", auth={"required": True, "admins": "heir"}) as broker:

        async def grants(name):
            proof = secure.tls(tmp_path / name, secure.AUTHORITY.issue_client(name))
            async with holdfast.connect(broker.address_of(Port.CERTIFICATE), **proof) as client:
                await client.allow("bob", "publish", "t")
                return {grant.identity for grant in await client.grants()}

        assert await grants("ann") == await grants("heir") == {"ann", "bob"}
        with pytest.raises(PermissionDeniedError):
            await grants("bob")


def test_brokers_keep_as_many_log_entries_as_the_page_says():
    default, small = (engine_settings(make(**more)) for more in ({}, {"quota_bytes": 1 * GIB}))
    assert (default.keep_entries, default.keep_bytes) == (8_192, 256 * MIB)
    assert small.keep_entries == GIB // (8 * MIB)
    assert (default.keep_for_backup, default.keep_bytes_for_laggards) == (2 * 86_400, 2 * GIB)
    assert small.keep_bytes_for_laggards == GIB // 4


async def test_a_deleted_topic_that_is_not_purged_yet_is_not_counted(tmp_path, monkeypatch):
    monkeypatch.setattr(node_services, "JOBS", [job for job in node_services.JOBS if job is not Retention])
    keys = [f"k{number}" for number in range(300)]
    async with running(tmp_path / "live") as (_, bus):
        await bus.create_topic("gone", partitions=40)
        await bus.publish_many("gone", keys, keys)
        await bus.erase("gone", keys[:100])
        await bus.delete_topic("gone")
        point = await bus.backup(tmp_path / "backup")
    audit_records = sum(part.end_offset for part in point.partitions)
    restored = restore(tmp_path / "backup", tmp_path / "new")
    assert point.records == restored.records == audit_records
    assert restored.partitions == len(point.partitions)


async def test_a_restored_group_is_still_paused(bus, tmp_path):
    await bus.create_group("g", holdfast.GroupDefinition(topics="t"))
    since = (await bus.pause_group("g")).paused_at
    await bus.backup(tmp_path / "backup")
    restore(tmp_path / "backup", tmp_path / "restored")
    async with running(tmp_path / "restored") as (_, restored):
        assert (await restored.group("g")).paused_at == since
        assert not await restored.receive("g", wait=0.2)
        await restored.resume_group("g")
        assert await restored.receive("g", wait=30)
