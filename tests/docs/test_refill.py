"""The recipe for a diverged leader saves its acknowledged records, and leaves production's archive alone."""

import asyncio
import json
import os
import subprocess
import sys
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from holdfast import HoldfastError, connect, connect_sync
from holdfast.chaos.ports import free_ports
from holdfast.chaos.processes import LocalCluster
from holdfast.rpc.features.archive.jobs import ArchiveChecking, ArchiveCleaning, ArchiveTracing, Archiving
from holdfast.storage.identity import open_existing
from holdfast.storage.port import Table
from tests.support.archiving_broker import KEY, archiving, running
from tests.support.divergence import PATIENT, wait_for_hashes
from tests.support.shell import command_line, environment
from tests.support.waiting import eventually_sync

from .guide import blocks

PAGE = "operate/refill.md"
WARNING = "may hold acknowledged records that the others lack"
NEW = [b"new %d \xff" % number for number in range(20)]


def follow(steps, endpoint="", **variables):
    """Run blocks of the page in one shell. A failure ends the shell and the copy that it has started."""
    script = "".join(f"{{\n{step}}} || {{ kill $copy; exit 1; }}\n" for step in steps)
    for written, port in zip(("7490", "7491"), free_ports(2), strict=True):
        script = script.replace(f":{written} ", f":{port} ")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(["sh", "-c", script], env=variables | environment(endpoint) | {"PATH": path}, check=True)


def forget_idempotency_keys(broker):
    broker.stop()
    with open_existing(broker.data_dir) as (store, _, _):
        writer = store.writer()
        for key in list(writer.scan_keys(Table.MARKS)):
            writer.delete(Table.MARKS, key)
        store.commit()
    broker.start()


async def publish_together(endpoint, values):
    """Publish in one request, with an old event time, as a relay with a backlog does."""
    then = datetime(2020, 1, 1, tzinfo=UTC)
    async with connect(endpoint, timeout=60) as bus:
        await asyncio.gather(
            *(bus.publish("orders", it, idempotency_key=it, timestamp=then) for it in values)
        )


def stored(bus):
    return [record.value for record in bus.replay("orders", linearizable=True)]


@pytest.mark.release
@pytest.mark.timeout(300)
def test_the_recipe_saves_what_only_a_diverged_leader_has_stored(tmp_path):
    with (
        LocalCluster(tmp_path, settings=PATIENT) as cluster,
        connect_sync(cluster.endpoints, timeout=60) as bus,
    ):
        wait_for_hashes(bus)
        leader = cluster.brokers[cluster.wait_leader()]
        odd = next(each for each in cluster.brokers.values() if each is not leader)
        bus.create_topic("orders", idempotency_ttl="1d")
        since = datetime.now(UTC).isoformat()
        asyncio.run(publish_together(leader.endpoint, [b"old", b"repeated"]))
        wait_for_hashes(bus)
        forget_idempotency_keys(odd)
        wait_for_hashes(bus)
        bus.transfer_leadership(odd.node_id)

        # The healthy brokers refuse the whole append because of its first key.
        asyncio.run(publish_together(odd.endpoint, [b"repeated", *NEW]))
        eventually_sync(lambda: not odd.running)
        bus.publish("orders", b"later")
        assert stored(bus) == [b"old", b"repeated", b"later"]
        doctor = command_line(leader.endpoint, tmp_path)("doctor", status=1)
        for said in (odd.log_tail(), " ".join(doctor.stdout.split())):
            assert WARNING in said
            assert f"docs/{PAGE}" in said

        # A container's shell has the broker's settings, and its data directory cannot be replaced.
        shell = odd.env | {"DIR": str(odd.data_dir), "NODE": odd.node_id, "SINCE": since, "TOPIC": "orders"}
        shell["CLUSTER"] = odd.env["HOLDFAST_CLUSTER_ID"]
        mount_point = odd.data_dir.stat().st_ino
        follow(blocks(PAGE, "Set the data aside", "sh"), **shell)
        assert odd.data_dir.stat().st_ino == mount_point
        odd.start()
        wait_for_hashes(bus)
        *saving, importing = blocks(PAGE, "Save the records that the others lack", "sh")
        follow(saving, leader.endpoint, **shell)

        (file,) = (odd.data_dir / "diverged/lost").iterdir()
        repeat, *lost = file.read_text().splitlines(keepends=True)
        assert json.loads(repeat)["value"] == "repeated"
        file.write_text("".join(lost))
        follow(['cd "$DIR/diverged"\n', importing], leader.endpoint, **shell)
        assert stored(bus) == [b"old", b"repeated", b"later", *NEW]
        assert len({parts[0].digest for parts in bus.replica_digests("orders").values()}) == 1
        assert odd.running


def contents(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


async def run_archive_jobs(site):
    for job in (ArchiveChecking, ArchiveTracing, Archiving, ArchiveCleaning, ArchiveCleaning):
        with suppress(HoldfastError):
            await job(site.node).run_once()


async def test_the_copy_cannot_change_the_archive(tmp_path):
    """The copy has records to upload, an object to rewrite and one to delete, and may write to the folder."""
    async with archiving(tmp_path) as production:
        await production.bus.create_topic("gone", archive_after_ms=1)
        await production.publish("gone")
        for topic in ("t", "gone"):
            await production.archive(topic)
        await production.publish()
        records = await production.records()
    before = contents(tmp_path / "archive")

    starting = blocks(PAGE, "Save the records that the others lack", "sh")[0]
    steps = [*blocks(PAGE, "Set the data aside", "sh"), starting.partition("&&")[0] + "\n"]
    await asyncio.to_thread(follow, steps, DIR=str(tmp_path / "data"))
    async with running(tmp_path / "data/diverged", archive={"delete_after_ms": 0}) as copy:
        assert await copy.records() == records
        await copy.bus.delete_topic("gone")
        await run_archive_jobs(copy)
        with pytest.raises(HoldfastError):
            await copy.bus.erase("t", [KEY], timeout=1)
        await run_archive_jobs(copy)
        assert contents(tmp_path / "archive") == before

        # After the command that the page forbids, the same jobs delete production's objects.
        await copy.set_archive(tmp_path / "archive", take_over=True)
        await run_archive_jobs(copy)
        assert any(path.suffix == ".chunks" and not path.exists() for path in before)
