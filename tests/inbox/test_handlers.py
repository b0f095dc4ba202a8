"""A handler with an inbox on a TestBus: effects once, and marks that do not pile up."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from holdfast import Context, Record, connect, subscriber
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.inbox import SqliteInbox
from holdfast.testing import TestBus


async def test_an_inbox_is_pruned_while_its_handler_runs(tmp_path: Path) -> None:
    path = tmp_path / "ledger"
    inbox = SqliteInbox("ledger")
    with closing(sqlite3.connect(path)) as db, db:
        inbox.create(db)
        db.execute("CREATE TABLE booked (value text)")

    def prune(floors: dict[tuple[str, int], int]) -> None:
        with closing(sqlite3.connect(path)) as db, db:
            inbox.prune(db, floors, keep=0)

    @subscriber("payments", group="ledger", prune=prune, batch=10)
    def book(records: list[Record]) -> None:
        with closing(sqlite3.connect(path)) as db, db:
            for record in records:
                if inbox.begin(db, record):
                    db.execute("INSERT INTO booked VALUES (?)", (record.value.decode(),))

    def count(table: str) -> int:
        with closing(sqlite3.connect(path)) as db, db:
            return int(db.execute(f"SELECT count(*) FROM {table}").fetchone()[0])

    async with TestBus() as bus:
        bus.include(book)
        for n in range(50):
            await bus.publish("payments", str(n), key=str(n))
        await bus.settle()
        assert (count("booked"), count("holdfast_inbox")) == (50, 50)
        await bus.advance(59)
        assert count("holdfast_inbox") == 50
        await bus.advance(2)
        assert (count("booked"), count("holdfast_inbox")) == (50, 3), "one horizon for each partition"
        for n in range(50):
            await bus.publish("payments", str(n), key=str(n))
        await bus.advance(601)
        assert (count("booked"), count("holdfast_inbox")) == (100, 3)


async def test_each_prune_of_a_member_may_take_the_workers_state() -> None:
    bus, seen = connect(), []

    async def in_the_loop(offsets, context: Context[str]):
        with pytest.raises(FailedPreconditionError, match="no record"):
            _ = context.record
        seen.append((context.group, context.state, context.given_up, sum(offsets.values())))

    def in_a_thread(offsets, context):
        seen.append(context.state)

    def released(offsets, keep="its default"):
        seen.append(keep)

    for tag, prune in (("a", in_the_loop), ("b", in_a_thread), ("c", released)):

        @bus.subscriber("payments", group="ledger", prune=prune, payload=msgspec.defstruct(tag, [], tag=tag))
        async def _(payment) -> None:
            pass

    async with TestBus(bus, state="pool", patience=30) as test:
        await test.publish("payments", {"type": "a"})
        await test.advance(61)
    assert seen == [("ledger", "pool", False, 1), "pool", "its default"]
    with pytest.raises(InvalidArgumentError, match="prune"):
        subscriber("a", group="ledger", prune=lambda offsets, context, more: None)


async def test_a_seek_behind_the_horizon_repeats_nothing_but_a_redrive_runs(caplog) -> None:
    inbox, effects, broken = SqliteInbox("ledger", keep=0), [], {2}

    async def prune(offsets):
        with db:
            inbox.prune(db, offsets)

    bus = connect()

    @bus.subscriber("payments", group="ledger", dead_letter="dead", fatal=KeyError, prune=prune)
    async def book(number: int, record: Record) -> None:
        with db:
            if inbox.begin(db, record):
                if number in broken:
                    raise KeyError
                effects.append(number)

    with closing(sqlite3.connect(":memory:")) as db:
        inbox.create(db)
        async with TestBus(bus) as test:
            await bus.publish_many("payments", [1, 2, 3], keys=["k"] * 3)
            await test.advance(61)
            broken.clear()
            await bus.redrive_dead_letters("dead")
            await test.advance(601)
            assert effects == [1, 3, 2]

            partition = test.records("payments")[0].partition
            for offset in (2, 0):  # The first seek brings the redriven copy without its original.
                await bus.seek_group("ledger", "payments", {partition: offset})
                await test.settle()
            assert effects == [1, 3, 2]
            error = test.dead_letters("dead")[-1].errors[0][1]
            assert "a redrive may repeat an effect" in error
            assert "After a mistake, seek forward; to rebuild, delete the inbox's rows" in error
            assert "The worker's log has the commands" in error
            (advice,) = [each for each in caplog.messages if each.startswith("inbox 'ledger' refuses")]
            assert f"seek GROUP --topic payments --partition {partition} --to 4`" in advice

            with db:
                db.execute("DELETE FROM holdfast_inbox WHERE consumer = 'ledger'")
            effects.clear()
            await bus.seek_group("ledger", None, "earliest")
            await test.settle()
            assert effects == [1, 2, 3]
