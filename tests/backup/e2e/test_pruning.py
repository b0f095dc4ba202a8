"""Prunes backups, takes them without the right to delete, and asks for their age."""

from __future__ import annotations

import asyncio
import json
import os
import time
from types import SimpleNamespace

import pytest

from holdfast.backup import points, prune, restore, verify
from holdfast.backup_format import catalog
from holdfast.cli.commands import backup as command
from holdfast.cli.run import run
from holdfast.errors import StorageError
from holdfast.file_stores.targets import Directory

from .kit import now, published, restored_state, running


async def take_history(broker, bus, place):
    """Take five backups, and return the state at each. The first holds a record that stays in its topic."""
    for topic in ("kept", "deleted"):
        await bus.create_topic(topic, partitions=1)
    steps = [
        (lambda: bus.publish("kept", b"first"), True),
        (lambda: bus.publish("deleted", os.urandom(200_000)), True),
        (lambda: bus.delete_topic("deleted"), False),
        (lambda: bus.publish("kept", b"second"), True),
        (lambda: bus.publish("kept", b"third"), False),
    ]
    states = {}
    for step, full in steps:
        await step()
        point = await bus.backup(place, full=full)
        index, states[point.index] = await now(broker)
        assert index == point.index
    return states


@pytest.fixture
async def history(tmp_path):
    async with running(tmp_path / "live") as (broker, bus):
        place = tmp_path / "backup"
        states = await take_history(broker, bus, place)
        yield SimpleNamespace(broker=broker, bus=bus, place=place, states=states)


def files(place):
    return {path: path.read_bytes() for path in place.rglob("*") if path.is_file()}


def check_restores(place, states, folder):
    assert verify(place).problems == ()
    for point in points(place):
        if point.index >= next(each.index for each in points(place) if each.tables):
            restore(place, folder / str(point.index), index=point.index)
            assert restored_state(folder / str(point.index)) == states[point.index]


async def test_pruning_frees_deleted_records_and_keeps_every_later_state(history, tmp_path):
    place, before = history.place, files(history.place)
    planned = prune(place, keep=0, dry_run=True)
    assert files(place) == before
    assert prune(place, keep=0) == planned
    assert planned.points == 3
    assert planned.bytes > 200_000 > sum(map(len, files(place).values()))
    assert prune(place, keep=0).files == 0

    await history.bus.publish("kept", b"fourth")
    received = []
    point = await history.bus.backup(place, report=received.append)
    assert received[-1] < 10_000, "the next backup copied the pruned log again"
    _, history.states[point.index] = await now(history.broker)
    check_restores(place, history.states, tmp_path)


async def test_the_whole_kept_time_stays_restorable(history, tmp_path):
    _, second, third, _, last = points(history.place)
    # The third point has no tables, so its time needs the second.
    done = prune(history.place, keep=(last.time_us - third.time_us) / 1e6)
    assert (done.points, done.from_us) == (1, second.entry_time_us)
    assert restore(history.place, tmp_path / "then", time=third.time_us).index == third.index
    assert prune(history.place, keep=3600).points == 0


async def test_a_backup_that_lacks_a_file_is_not_pruned(history):
    min((history.place / "log").iterdir()).unlink()
    before = files(history.place)
    with pytest.raises(StorageError, match="nothing was pruned"):
        prune(history.place, keep=0)
    assert files(history.place) == before


async def test_backups_succeed_without_the_right_to_delete(tmp_path, monkeypatch, caplog):
    def refuse(self, name):
        raise StorageError(f"cannot delete {name}: AccessDenied")

    monkeypatch.setattr(Directory, "delete", refuse)
    monkeypatch.setattr(catalog, "_MAX_WITHOUT_TABLES", 5)
    place = tmp_path / "backup"
    async with running(tmp_path / "live") as (_, bus):
        await bus.create_topic("t")
        for _ in range(7):
            await bus.publish("t", b"x")
            await bus.backup(place)
    assert "AccessDenied" in caplog.text
    assert [len(point.log) for point in points(place)] == [1] * 7
    assert [bool(point.tables) for point in points(place)] == [True, *[False] * 5, True]
    assert published(restore(place, tmp_path / "new").records) == 7


async def test_the_commands_prune_and_report_the_age(history, monkeypatch, capsys):
    place = str(history.place)
    assert run(["backup", "status", place, "--max-age", "1h"]) == 0
    later = SimpleNamespace(time=lambda: time.time() + 7200, monotonic=time.monotonic)
    monkeypatch.setattr(command, "clock", later)
    capsys.readouterr()
    assert run(["backup", "status", place, "--max-age", "1h", "--json"]) == 1
    printed = capsys.readouterr()
    assert json.loads(printed.out)["age_seconds"] >= 7200
    assert "older than 1h" in printed.err

    assert run(["backup", "prune", place, "--keep", "30d", "--dry-run"]) == 0
    assert capsys.readouterr().out.startswith("would remove 0 points")
    # The shortest time that the command accepts is a second, and this history is younger.
    monkeypatch.setattr(command, "_duration", lambda *_: 0.0)
    arguments = ["backup", place, "--keep", "1s", "--endpoint", history.broker.client_address]
    assert await asyncio.to_thread(run, arguments) == 0
    assert "removed 3 points" in capsys.readouterr().out
    assert points(place)[-1].tables, "the next pruning could not pass the old tables"
