"""A handler with an inbox on a TestBus: effects once, and marks that do not pile up."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from holdfast import Record, subscriber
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
        assert (count("booked"), count("holdfast_inbox")) == (50, 0)
        for n in range(50):
            await bus.publish("payments", str(n), key=str(n))
        await bus.advance(601)
        assert (count("booked"), count("holdfast_inbox")) == (100, 0)
