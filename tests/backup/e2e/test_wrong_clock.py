"""Backups of a broker whose clock was wrong for a while."""

from __future__ import annotations

from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta

import pytest

import holdfast
from holdfast.backup import restore
from holdfast.cluster.levels import LATEST
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from tests.support.waiting import eventually

from .kit import running

# With --secure, a jump of a year would let the certificates expire.
MONTH = timedelta(days=30)


class WrongClock(SystemClock):
    ahead = timedelta()

    def wall_us(self):
        return super().wall_us() + self.ahead // timedelta(microseconds=1)


@asynccontextmanager
async def before_a_jump(tmp_path):
    """Yield a client and its broker's clock, after one record and one backup at the right time."""
    clock = WrongClock()
    async with Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "live"), clock=clock) as broker:
        await broker.wait_ready()
        async with holdfast.connect(broker.client_address) as bus:
            await eventually(bus.status, lambda status: status.level == LATEST)
            await bus.create_topic("t")
            await bus.publish("t", b"before")
            await bus.backup(tmp_path / "backup")
            yield bus, clock


async def publish_a_month_ahead(bus, clock):
    clock.ahead = MONTH
    await bus.publish("t", b"ahead")
    clock.ahead = timedelta()


async def publish_twice(bus):
    """Publish two records, and return the append time of the first."""
    ack = await bus.publish("t", b"wanted")
    wanted = await anext(aiter(bus.replay("t", start=ack.offset)))
    await bus.publish("t", b"too late")
    return wanted.append_time


async def restored_records(data):
    """Return the records of a restored directory, and a new one."""
    async with running(data) as (_, bus):
        await bus.create_topic("new")
        await bus.publish("new", b"new")
        return [record async for record in bus.replay("t")], await anext(aiter(bus.replay("new")))


async def values_at(backup, time):
    """Restore a backup to a time, and return the values of its records."""
    data = backup.with_name("restored")
    restore(backup, data, time=time)
    records, _ = await restored_records(data)
    return [record.value for record in records]


@pytest.mark.parametrize("new_file", [False, True])
async def test_a_restore_to_a_time_after_a_rewind_has_all_records_up_to_that_time(tmp_path, new_file):
    async with before_a_jump(tmp_path) as (bus, clock):
        if not new_file:
            await bus.create_topic("other")
        await publish_a_month_ahead(bus, clock)
        await bus.rewind_clock()
        wanted = await publish_twice(bus)
        await bus.backup(tmp_path / "backup")
    assert await values_at(tmp_path / "backup", wanted) == [b"before", b"ahead", b"wanted"]


async def test_a_restore_to_a_time_works_if_the_first_backup_was_taken_before_a_rewind(tmp_path):
    async with before_a_jump(tmp_path) as (bus, clock):
        await publish_a_month_ahead(bus, clock)
        await bus.backup(tmp_path / "second")
        await bus.rewind_clock()
        wanted = await publish_twice(bus)
        await bus.backup(tmp_path / "second")
    assert await values_at(tmp_path / "second", wanted) == [b"before", b"ahead", b"wanted"]


async def test_a_later_file_without_times_does_not_move_a_restore(tmp_path):
    async with before_a_jump(tmp_path) as (bus, _):
        wanted = await publish_twice(bus)
        await bus.backup(tmp_path / "backup")
    async with running(tmp_path / "live") as (_, bus):
        await bus.backup(tmp_path / "backup")  # The only new entry is that of the election.
    assert await values_at(tmp_path / "backup", wanted) == [b"before", b"wanted"]


@pytest.mark.parametrize("full", [False, True])
@pytest.mark.parametrize("rewound", [False, True])
async def test_a_restored_cluster_continues_the_clock_of_its_log(tmp_path, rewound, full):
    async with before_a_jump(tmp_path) as (bus, clock):
        await publish_a_month_ahead(bus, clock)
        await bus.backup(tmp_path / "backup")
        if rewound:
            await bus.rewind_clock()
        await bus.publish("t", b"last")
        await bus.backup(tmp_path / "backup", full=full)
    restore(tmp_path / "backup", tmp_path / "restored")
    _, new = await restored_records(tmp_path / "restored")
    assert (new.append_time > datetime.now(UTC) + MONTH / 2) is not rewound
