"""Effects through an inbox do not happen twice in a named replay, also after their marks were pruned."""

import math
import re
import sqlite3
from contextlib import closing

import pytest

from holdfast import Record, Retry
from holdfast.errors import InvalidArgumentError
from holdfast.inbox import SqliteInbox
from holdfast.testing import TestBus


@pytest.mark.parametrize(("keep", "effects", "rejected"), [(60, [1, 2, 3], 2), (math.inf, [1, 2, 3], 0)])
async def test_a_replay_repeats_no_effect(keep, effects, rejected):
    async with TestBus() as bus:
        inbox = SqliteInbox("ledger", keep=keep, now=lambda: bus.clock.now().timestamp())
        with closing(sqlite3.connect(":memory:")) as db:
            inbox.create(db)
            db.execute("CREATE TABLE effects (number)")

            @bus.subscriber(
                "orders", group="ledger", retry=Retry(attempts=3), dead_letter="dead", on_replay="run"
            )
            async def book(number: int, record: Record) -> None:
                if number == 3 and not record.replay:
                    return  # This is the bug that the replay repairs.
                with db:
                    if inbox.begin(db, record):
                        db.execute("INSERT INTO effects VALUES (?)", (number,))

            for number in (1, 2):
                await bus.publish("orders", str(number), key="k")
            await bus.advance(100)
            with db:
                db.execute("UPDATE holdfast_inbox SET at = at - 100")
                assert inbox.prune(db, {("orders", number): 2 for number in range(3)}) == rejected
            await bus.publish("orders", "3", key="k")
            await bus.settle()
            await bus.start_replay("fix", "ledger", start="earliest")
            await bus.settle()
            assert [number for (number,) in db.execute("SELECT number FROM effects")] == effects
        letters = bus.dead_letters("dead")
        assert [(each.attempts, "keep=60" in each.errors[0][1]) for each in letters] == [(1, True)] * rejected


async def test_the_worker_counts_the_replayed_records_that_the_inbox_skips(caplog):
    inbox, failures = SqliteInbox("ledger", keep=math.inf), [ConnectionError]
    with closing(sqlite3.connect(":memory:")) as db:
        inbox.create(db)
        async with TestBus() as bus:

            @bus.subscriber("orders", group="ledger", on_replay="run", batch=4)
            async def book(records: list[Record]) -> None:
                with db:
                    for record in records:
                        # The replay repairs record 5, which is therefore not among the skipped ones.
                        if record.replay or record.value != b"5":
                            inbox.begin(db, record)
                    if record.replay and failures:
                        raise failures.pop()  # Its halves must not count twice.

            for number in range(13):
                await bus.publish("orders", number, key="k")
            await bus.settle()
            await bus.start_replay("fix", "ledger", start="earliest")
            await bus.advance(5)
            found = re.findall(r"skipped (\d+) of the records of replay fix( so far)?", caplog.text)
            assert found == [("1", " so far"), ("10", " so far"), ("12", "")]


def test_keep_is_checked_when_the_inbox_is_made():
    with pytest.raises(InvalidArgumentError, match="keep"):
        SqliteInbox("ledger", keep=-1)
