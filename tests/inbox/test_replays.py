"""Effects through an inbox do not happen twice in a named replay, also after their marks were pruned."""

import math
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


def test_keep_is_checked_when_the_inbox_is_made():
    with pytest.raises(InvalidArgumentError, match="keep"):
        SqliteInbox("ledger", keep=-1)
