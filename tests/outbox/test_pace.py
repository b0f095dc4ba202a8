"""When a relay reads its outbox, in virtual time."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing
from itertools import pairwise
from unittest.mock import Mock

import pytest

from holdfast.outbox import Relay, SqliteOutbox
from holdfast.outbox.pace import Location, has_relays, wake
from tests.support.clocks import in_virtual_time
from tests.support.publishers import Accepting

HERE = Location("holdfast_outbox", "")


class Timed(SqliteOutbox):
    """Notes the time of each read, and of each request for a lock that another relay has."""

    is_spare = is_broken = False

    def __init__(self):
        super().__init__()
        self.times, self.after_read = [], []

    def lock(self, connection):
        if self.is_spare:
            self.times.append(asyncio.get_running_loop().time())
        return not self.is_spare

    def take(self, *arguments):
        self.times.append(asyncio.get_running_loop().time())
        rows = super().take(*arguments)
        while self.after_read:
            self.after_read.pop()()
        if self.is_broken:
            raise sqlite3.OperationalError("broken")
        return rows

    def close(self, connection):
        pass

    async def pauses(self, seconds):
        self.times.clear()
        await asyncio.sleep(seconds)
        return [round(later - earlier, 2) for earlier, later in pairwise(self.times)]


@asynccontextmanager
async def relaying(outbox, **options):
    async def at_once(_executor, function, *arguments):
        result = function(*arguments)
        await asyncio.sleep(0)
        return result

    asyncio.get_running_loop().run_in_executor = at_once
    with closing(sqlite3.connect(":memory:")) as database:
        outbox.create(database)
        relay = Relay(Accepting(), outbox, lambda: database, **options)
        async with relay._running(Mock()):
            await asyncio.sleep(0.005)
            yield relay, database
    assert not has_relays()


@in_virtual_time
async def test_the_relay_reads_often_after_a_row_of_another_process_and_slows_down():
    async with relaying(outbox := Timed()) as (relay, database):
        database.execute(outbox._put_sql, outbox.row("t", b"a", None, None, None, None))
        await asyncio.sleep(0.1)
        assert relay.published == 1
        assert set(await outbox.pauses(0.2)) == {0.01}
        await asyncio.sleep(3)
        assert all(1 / 12 < pause <= 0.1 for pause in await outbox.pauses(2))
        assert len(outbox.times) >= 20


@in_virtual_time
async def test_a_put_wakes_only_its_own_relay_even_during_a_read():
    async with relaying(outbox := Timed()) as (relay, database):
        wake(HERE._replace(database="other"))
        await outbox.pauses(0.001)
        assert outbox.times == []
        outbox.after_read.append(lambda: outbox.put(database, "t", b"a"))
        wake(HERE)
        await asyncio.sleep(0.001)
        assert relay.published == 1


@pytest.mark.parametrize(
    ("state", "options", "pauses"),
    [({}, {"poll": 0.5}, {0.5}), ({"is_spare": True}, {}, {0.5}), ({"is_broken": True}, {}, {2, 4})],
    ids=["poll", "spare", "error"],
)
@in_virtual_time
async def test_other_pauses_ignore_commits(state, options, pauses):
    outbox = Timed()
    vars(outbox).update(state)
    async with relaying(outbox, **options):
        for tenth in range(80):
            asyncio.get_running_loop().call_later(tenth / 10, wake, HERE)
        assert set(await outbox.pauses(8)) == pauses
