"""A restore copes with a large backup, reads only what it needs, and says what the new broker will do."""

from __future__ import annotations

import asyncio
import json
import re
import shlex

import pytest
from msgspec.structs import replace

from holdfast.backup import restore
from holdfast.backup_format.catalog import Catalog
from holdfast.chaos.memory_target import MemoryTarget
from holdfast.cli.run import run
from holdfast.rpc.features.retention.job import Retention
from tests.support.waiting import eventually

from .kit import now, purged, restored, running, take


@pytest.mark.parametrize("tebibytes", [0.7, 16, 1000])
async def test_a_backup_of_any_size_is_restored(tmp_path, tebibytes):
    target = MemoryTarget()
    async with running(tmp_path / "live") as (broker, bus):
        await bus.create_topic("t")
        for _ in range(2):
            await bus.publish("t", b"x")
            await take(bus, target, full=True)
        _, state = await now(broker)
    found = Catalog(target)
    old = found.points[0]
    found.put(replace(old, tables=(replace(old.tables[0], bytes=int(tebibytes * 2**40)),)))
    assert restored(target, None) == state


async def test_a_full_point_needs_only_the_log_files_with_its_records(tmp_path):
    target, needed = MemoryTarget(), []
    async with running(tmp_path / "live") as (broker, bus):
        for topic in ("lasting", "expired"):
            await bus.create_topic(topic, partitions=1)
        for topic in ("lasting", "expired", "expired", "lasting", "expired"):
            await bus.publish(topic, b"x")
            await take(bus, target)
            if topic == "lasting":
                needed.append(target.names("log/")[-1])
        await bus.delete_topic("expired")
        await purged(broker)
        await take(bus, target, full=True)
        _, state = await now(broker)
    read = []
    target.before = lambda operation, name: operation == "read" and read.append(name)
    assert restored(target, None) == state
    # With --secure, the last file holds an audit record.
    assert [name for name in read if name.startswith("log/") and name != max(target.names("log/"))] == needed
    assert len(target.names("log/")) == 6


@pytest.mark.not_with_secure("the printed commands name no certificates")
async def test_the_printed_commands_get_expired_records_out(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    async with running(tmp_path / "live") as (_, bus):
        await bus.create_topic("lasting")
        await bus.create_topic("orders")
        await bus.publish("lasting", b"x")
        await bus.publish_many("orders", range(100))
        await bus.backup("backups")
        assert restore("backups", "in-time").expiring == ()
        await bus.update_topic("orders", retention_ms=1_000)
        await bus.backup("backups")
    numbers = iter(range(1_000))
    await eventually(
        lambda: asyncio.to_thread(restore, "backups", f"r{next(numbers)}"), lambda it: it.expiring
    )
    assert run(["restore", "backups", "--data-dir", "restored"]) == 0
    said = capsys.readouterr().out
    assert "retention removes the expired records of 'orders';" in said
    assert re.search(r"holdfast serve --data-dir restored\n.*no settings.*--config.*`members`", said)

    serve, export = (shlex.split(line)[1:] for line in said.splitlines() if line.startswith("  holdfast"))
    name, value = serve[serve.index("--set") + 1].split("=")
    section, key = name.split(".")
    assert export[-2:] == ["--endpoint", serve[serve.index("--listen") + 1]]
    waits, wait = [], Retention.wait
    monkeypatch.setattr(Retention, "wait", lambda job, seconds: waits.append(seconds) or wait(job, seconds))
    async with running(tmp_path / "restored", **{section: {key: int(value)}}) as (broker, bus):
        assert await asyncio.to_thread(run, [*export[:-1], broker.client_address]) == 0
        assert waits == [86_400]
        await purged(broker)
        assert [record async for record in bus.replay("orders")] == []
    assert len([json.loads(line) for line in (tmp_path / "orders.ndjson").read_text().splitlines()]) == 100
