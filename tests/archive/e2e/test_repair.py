"""There is a way out when the archive or a backup loses objects."""

import asyncio
import os
import shutil
from unittest.mock import Mock

import pytest

import holdfast
import holdfast.backup
from holdfast.backup import restoring
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.archive import ownership
from holdfast.errors import FailedPreconditionError, StorageError
from holdfast.file_stores.targets import Directory
from holdfast.rpc.features.archive.repair import ArchiveRepairService
from holdfast.v1.archive_pb2 import RepairObjectRequest
from tests.support.advice import printed_commands
from tests.support.archiving_broker import KEY, archiving, files, holds_key, running
from tests.support.brokers import three
from tests.support.shell import command_line
from tests.support.upgrading import write_with
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("starts brokers and clients with settings of its own")


@pytest.fixture
async def site(tmp_path):
    """Give a broker whose nine records are in three chunks of one object, and in a backup."""
    async with archiving(tmp_path) as site:
        await site.archive()
        await site.bus.backup(tmp_path / "backup")
        (site.file,), (site.copy,) = tmp_path.rglob("*.chunks"), tmp_path.glob("backup/archive/*")
        shell = command_line(site.broker.client_address, tmp_path)
        site.run = lambda line, status=0: asyncio.to_thread(shell, *line.split(), status=status)
        yield site


def flip(path):
    """Damage the first chunk, which has offsets 0 to 3."""
    data = bytearray(path.read_bytes())
    data[40] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize("loss", ["missing", "flipped", "emptied", "elsewhere"])
async def test_a_repair_puts_objects_back(site, tmp_path, loss):
    bus, folder = site.bus, tmp_path / "archive"
    before = files(folder)
    {"missing": os.unlink, "flipped": flip}.get(loss, lambda _: shutil.rmtree(folder))(site.file)
    if loss == "elsewhere":
        await bus.set_archive(folder := tmp_path / "new", lost=True)
    assert await bus.repair_archive(await bus.verify_archive(), tmp_path / "backup") == []
    assert files(folder) == before
    status = await bus.archive_status()
    assert (status.damaged_objects, status.read_problem, status.unconfirmed) == (0, "", {})
    await site.publish()
    await site.archive()
    assert len(await site.records()) == 18


async def test_a_repair_takes_neither_damaged_nor_foreign_bytes(site, tmp_path):
    async with archiving(tmp_path / "other") as other:
        await other.archive()
        await other.bus.backup(tmp_path / "foreign")
    flip(site.copy)
    shutil.rmtree(tmp_path / "archive")
    report = await site.bus.verify_archive()
    for backup in ("backup", "foreign"):
        assert await site.bus.repair_archive(report, tmp_path / backup) == list(report.objects)
    assert not (tmp_path / "archive").exists()


@pytest.mark.parametrize("owner", ["another archive", "recovered cluster"])
async def test_a_repair_writes_nothing_to_the_location_of_another_cluster(site, tmp_path, monkeypatch, owner):
    site.file.unlink()
    report = await site.bus.verify_archive()
    if owner == "another archive":
        (tmp_path / "archive" / ownership.MARKER).write_text("ab-1")
    else:
        monkeypatch.setattr(ownership, "may_upload", lambda *_: False)
    request = RepairObjectRequest(object_number=report.objects[0].number, data=site.copy.read_bytes())
    with pytest.raises(holdfast.HoldfastError, match=owner):
        await ArchiveRepairService(site.node).repair(request, 60)
    assert not site.file.exists()


async def test_a_forget_lets_backups_erases_and_moves_go_on(site, tmp_path):
    bus = site.bus
    flip(site.file)
    with pytest.raises(StorageError, match="is damaged"):
        await bus.backup(tmp_path / "second")
    assert (await bus.archive_status()).damaged_objects == 1
    gaps = await bus.forget_archived(report := await bus.verify_archive())
    await bus.erase("t", [KEY])
    # A late repair must not bring the erased bytes back.
    await bus.repair_archive(report, tmp_path / "backup")
    assert not holds_key(tmp_path / "archive")
    await bus.set_archive(shutil.copytree(tmp_path / "archive", tmp_path / "moved"))
    for name in ("backup", "second"):
        await bus.backup(tmp_path / name)
        holdfast.backup.restore(tmp_path / name, tmp_path / f"{name}-data", archive=tmp_path / f"{name}-new")
        async with running(tmp_path / f"{name}-data") as restored:
            assert list((await restored.bus.archive_status()).topics[0].gaps) == gaps
            assert [each.offset async for each in restored.bus.replay("t", start=4)] == [4, 5, 6, 7]


@pytest.mark.parametrize("ordering", ["none", "key", "partition"])
async def test_a_group_that_waits_at_a_lost_object_goes_on_after_a_forget(site, ordering):
    bus, found = site.bus, []
    flip(site.file)
    await bus.create_group("g", holdfast.GroupDefinition(topics=["t"], ordering=ordering))
    with pytest.raises(StorageError):
        await eventually(lambda: bus.receive("g", wait=0.2))
    await bus.forget_archived(await bus.verify_archive())
    while len(found) < 5:
        records = await bus.receive("g", wait=10)
        assert records
        found += [each.record.offset for each in records]
        await bus.settle(acks=[record.token for record in records])
    assert (sorted(found), (await bus.group("g")).missed) == ([4, 5, 6, 7, 8], 4)


@pytest.mark.parametrize("lost", [False, True])
async def test_an_intact_archive_does_not_move_to_a_cut_copy(site, tmp_path, lost):
    copy = shutil.copytree(tmp_path / "archive", tmp_path / "copy")
    os.truncate(next(copy.rglob("*.chunks")), 10)
    with pytest.raises(FailedPreconditionError, match=site.file.name):
        await site.bus.set_archive(copy, lost=lost)


@pytest.mark.parametrize(("damage", "end"), [(flip, 4), (os.unlink, 9)])
async def test_a_restore_skips_only_the_damaged_records_and_only_on_request(site, tmp_path, damage, end):
    await site.publish()
    await site.bus.backup(tmp_path / "backup")
    damage(site.copy)
    places = tmp_path / "backup", tmp_path / "restored"
    with pytest.raises(StorageError, match="--skip-damaged"):
        holdfast.backup.restore(*places, archive=tmp_path / "new")
    declined = {"archive": tmp_path / "new", "skip_damaged": True, "on_gaps": Mock(side_effect=EOFError)}
    with pytest.raises(EOFError):
        restoring.restore(Directory(places[0]), places[1], **declined)
    done = holdfast.backup.restore(*places, archive=tmp_path / "new", skip_damaged=True)
    assert (done.gaps[0].start_offset, done.gaps[-1].end_offset, done.records) == (0, end, 18 - end)
    async with running(tmp_path / "restored") as restored:
        assert (await restored.bus.archive_status()).topics[0].gaps == done.gaps
        assert [each.offset async for each in restored.bus.replay("t", start=end)] == list(range(end, 18))
        with pytest.raises(StorageError, match=f"offsets 0 to {end - 1} were lost"):
            await restored.records()


async def test_a_repeated_restore_deletes_only_its_own_leftovers(site, tmp_path):
    new = Directory(tmp_path / "new")
    for name in ("holdfast-restoring", "notes.txt", leftover := "ab/1/000000000001-0a.chunks"):
        new.write(name, b"")
    holdfast.backup.restore(tmp_path / "backup", tmp_path / "restored", archive=tmp_path / "new")
    assert {"notes.txt", leftover}.intersection(new.names()) == {"notes.txt"}


async def test_a_full_backup_replaces_a_damaged_file(site, tmp_path, caplog):
    flip(site.copy)
    await site.bus.backup(tmp_path / "backup", full=True)
    assert holdfast.backup.verify(tmp_path / "backup").problems == ()
    assert f"{site.copy.name} of the backup was replaced" in caplog.text


async def test_the_commands_show_the_loss_ask_and_leave_a_record(site, caplog):
    site.file.unlink()
    assert (await site.run("archive repair --from backup")).stdout == "put back 1 object\n"
    site.file.unlink()
    flip(site.copy)
    assert "archive forget t" in (await site.run("archive repair --from backup", 1)).stderr
    assert "t[0] offsets 0 to 8" in (await site.run("archive forget t", 2)).stderr
    assert (await site.run("archive forget t --yes")).stdout == "gave up t[0] offsets 0 to 8\n"
    assert "gave up lost records of t" in caplog.text
    assert "gap: t[0] offsets 0 to 8" in (await site.run("archive status")).stdout
    restored = await site.run("restore backup --data-dir restored --archive new --skip-damaged")
    assert "gap: t[0] offsets 0 to 3" in restored.stdout


@pytest.mark.release
@pytest.mark.parametrize(("cure", "lost"), [("repair", 0), ("forget", 4)])
async def test_the_advised_commands_give_up_only_the_records_without_an_intact_copy(site, cure, lost):
    await site.bus.create_group("g", holdfast.GroupDefinition(topics=["t"]))
    before = await site.records()
    flip(site.file)
    if cure == "forget":
        flip(site.copy)
    printed = await site.run("archive verify", 1)
    for words in dict.fromkeys(["repair", cure]):
        await site.bus.publish("t", b"new")
        (command,) = printed_commands(printed.stdout + printed.stderr, f"archive {words}")
        line = command.removeprefix("holdfast ").replace("BACKUP", "backup")
        printed = await site.run(f"{line} --yes", int(words != cure))
    await site.bus.publish("t", b"new")
    expected = [value for *_, value in before[lost:]] + [b"new"] * (3 if lost else 2)
    assert [each.value async for each in site.bus.replay("t", start=lost)] == expected
    received = []
    while len(received) < len(expected):
        records = await site.bus.receive("g", 100, wait=10)
        assert records
        received += [each.record.value for each in records]
        await site.bus.settle(acks=[each.token for each in records])
    assert (sorted(received), (await site.bus.group("g")).missed) == (sorted(expected), lost)


async def test_a_restore_with_gaps_is_audited(site, tmp_path):
    await site.bus.create_topic("people")
    await site.bus.erase("people", "ada")  # An erase creates the audit trail of a plain cluster.
    await site.bus.backup(tmp_path / "backup")
    flip(site.copy)
    await site.run("restore backup --data-dir restored --archive new --skip-damaged")
    async with running(tmp_path / "restored") as restored:
        *_, last = [each.value async for each in restored.bus.replay("holdfast.audit")]
    assert b"restore with gaps" in last
    assert b"t[0] offsets 0 to 3" in last


async def test_a_script_fills_a_location_without_a_marker_only_on_request(site, tmp_path):
    shutil.rmtree(tmp_path / "archive")
    assert "add --yes" in (await site.run("archive repair --from backup", 2)).stderr
    assert "omit TOPIC" in (await site.run("archive repair t --from backup --yes", 2)).stderr
    assert not site.file.exists()
    await site.run("archive repair --from backup --yes")
    assert "no damage in the 9 archived records" in (await site.run("archive repair --from backup")).stdout


async def test_a_mistyped_folder_does_not_hide_unknown_objects(site):
    shutil.copy(site.file, site.file.with_name("000000000099.chunks"))
    assert "99.chunks" in (await site.run("archive unknown ./archive")).stderr


async def test_previews_of_seeks_and_retention_work_at_a_gap(site):
    flip(site.file)
    assert "this deletes up to" in (await site.run("topic update t --retention 30d", 2)).stderr
    await site.bus.forget_archived(await site.bus.verify_archive())
    await site.bus.create_group("g", holdfast.GroupDefinition(topics=["t"], start="latest"))
    assert '"from":9,"to":0' in (await site.run("group seek g --to 1h --dry-run --json")).stdout
    assert "a loss in the archive" in (await site.run("where t 0 1")).stdout
    await site.run("topic update t --retention 30d")
    assert "deletes 5 records" in (await site.run("topic update t --retention 1ms", 2)).stderr


async def test_a_route_seeks_in_one_partition(site):
    await site.bus.create_topic("two", partitions=2)
    await site.bus.publish_many("two", [b"x"] * 20, [b"%d" % number for number in range(20)])
    ends = [each.end_offset for each in (await site.bus.topic("two")).partition_info]
    assert min(ends) > 1
    await site.bus.set_route("r", "two", to="t")
    await site.run("route seek r --to 1 --partition 1 --yes")
    assert (await eventually(lambda: site.bus.route("r"), lambda it: not it.lag)).routed == ends[1] - 1


async def archive_one_record(bus, folder):
    await bus.set_archive(folder)
    await bus.create_topic("old", partitions=1, archive_after_ms=1)
    await bus.publish("old", b"1")
    await eventually(bus.archive_status, lambda it: it.topics[0].records, interval=0.05)
    return next(folder.rglob("*.chunks"))


async def test_every_leader_knows_the_damage_that_a_follower_has_met(tmp_path):
    async with (
        three(tmp_path, maintenance={"interval_ms": 200}) as (brokers, _),
        holdfast.connect(brokers[0].client_address) as bus,
    ):
        flip(await archive_one_record(bus, tmp_path / "archive"))
        leader = (await bus.status()).leader_address
        finder, successor = (each for each in brokers if each.client_address != leader)
        await finder.wait_level()
        async with holdfast.connect(finder.client_address, discover=False) as reader:
            with pytest.raises(StorageError):
                await anext(reader.replay("old"))
        await eventually(bus.archive_status, lambda it: it.damaged_objects)
        await bus.transfer_leadership(successor._services.node.settings.node_id)
        assert (await bus.archive_status()).damaged_objects == 1


async def test_data_of_release_0_5_can_be_repaired_and_restored_with_a_gap(tmp_path):
    cluster = LocalCluster(tmp_path, size=1, settings={"HOLDFAST_MAINTENANCE_INTERVAL_MS": "200"})
    backup = tmp_path / "backup"
    archive_and_back_up = f"""
        await bus.set_archive({str(tmp_path / "archive")!r})
        await bus.create_topic("old", partitions=1, archive_after_ms=1)
        await bus.publish("old", b"1")
        while not (await bus.archive_status()).topics[0].records:
            await asyncio.sleep(0.05)
        await bus.backup("backup")
    """
    await asyncio.to_thread(write_with, released.OF_LEVEL[5], cluster, archive_and_back_up)
    next((tmp_path / "archive").rglob("*.chunks")).unlink()
    with cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await eventually(bus.archive_status, lambda it: it.damaged_objects, interval=0.05)
            report = await bus.verify_archive()
            assert await bus.repair_archive(report, backup) == []
            assert (await bus.archive_status()).damaged_objects == 0
    flip(next(backup.glob("archive/*")))
    options = {"archive": tmp_path / "new", "cluster_id": "holdfast", "skip_damaged": True}
    holdfast.backup.restore(backup, tmp_path / "restored", **options)
    async with running(tmp_path / "restored") as restored:
        with pytest.raises(StorageError, match="offsets 0 to 0 were lost"):
            await restored.records("old")
