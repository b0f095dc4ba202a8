"""When a relay reads its outbox, in virtual time."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing
from itertools import pairwise
from statistics import median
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
        if isinstance(outbox, Slow) and arguments:
            await outbox.delay(arguments[1])
        result = function(*arguments)
        await asyncio.sleep(vars(outbox).pop("travelled", 0))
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
        put_elsewhere(outbox, database)
        await asyncio.sleep(0.1)
        assert relay.published == 1
        assert set(await outbox.pauses(0.2)) == {0.01}
        await asyncio.sleep(3)
        assert all(1 / 12 < pause <= 0.1 for pause in await outbox.pauses(2))
        assert len(outbox.times) >= 20


def put_elsewhere(outbox, database):
    database.execute(outbox._put_sql, outbox.row("t", b"a", None, None, None, None))


@in_virtual_time
async def test_with_a_listener_an_idle_relay_reads_seldom_but_no_row_waits_half_a_second():
    async with relaying(outbox := Timed()) as (relay, database):
        relay._pace.has_listener = True
        for published in range(1, 20):
            put_elsewhere(outbox, database)
            await asyncio.sleep(0.48)
            assert relay.published == published
            await asyncio.sleep(3 + published / 7)
        assert all(0.4 < pause < 0.48 for pause in await outbox.pauses(10))
        relay._pace.has_listener = False
        await asyncio.sleep(0.5)
        assert max(await outbox.pauses(1)) < 0.1


@in_virtual_time
async def test_with_a_listener_the_deletion_waits_for_the_handlers_but_no_signal_or_backlog_does():
    async with relaying(outbox := Timed(), batch=2) as (relay, database):
        relay._pace.has_listener = True

        async def signal(rows):
            for _ in range(rows):
                put_elsewhere(outbox, database)
            relay._pace.note_rows()
            await asyncio.sleep(0.001)
            return relay.published, database.execute("SELECT count(*) FROM holdfast_outbox").fetchone()[0]

        assert await signal(1) == (1, 1)
        assert await signal(1) == (2, 1)
        await asyncio.sleep(0.01)
        assert await signal(0) == (2, 0)
        assert await signal(6) == (8, 0)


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


class Slow(Timed):
    """Makes each read, and each round trip, take virtual time."""

    read = round_trip = 0.0

    async def delay(self, function):
        await asyncio.sleep(self.round_trip + (self.read if function == self.take else 0))


@pytest.mark.parametrize(
    ("read", "round_trip", "interval"),
    [(0.001, 0, 0.01), (0.022, 0, 0.22), (0.022, 0.02, 0.24), (0.5, 0, 0.9), (0, 0.02, 0.03)],
    ids=["quick", "slow", "slow and distant", "very slow", "only distant"],
)
@in_virtual_time
async def test_the_relay_rests_after_slow_reads_despite_commits(read, round_trip, interval):
    outbox = Slow()
    outbox.read, outbox.round_trip = read, round_trip
    async with relaying(outbox):
        for hundredth in range(1, 1000):
            asyncio.get_running_loop().call_later(hundredth / 100, wake, HERE)
        await asyncio.sleep(3)
        pauses = await outbox.pauses(6)
    assert median(pauses) == pytest.approx(interval, abs=0.011)


@in_virtual_time
async def test_the_relay_rests_while_each_slow_read_finds_a_row_but_not_with_a_backlog():
    outbox = Slow()
    outbox.read = 0.022
    async with relaying(outbox, batch=50) as (relay, database):
        for hundredth in range(200):
            asyncio.get_running_loop().call_later(hundredth / 100, outbox.put, database, "t", b"a")
        assert median(await outbox.pauses(2)) > 0.2
        for _ in range(1_000):
            outbox.put(database, "t", b"a")
        await asyncio.sleep(0.22 + 21 * 0.022)
        assert relay.published == 1_200


@in_virtual_time
async def test_after_slow_reads_no_row_waits_half_a_second_for_the_next_read():
    outbox = Slow()
    outbox.read = 0.2
    async with relaying(outbox) as (relay, database):
        relay._pace.has_listener = True
        for second in range(0, 20, 4):
            asyncio.get_running_loop().call_later(second, put_elsewhere, outbox, database)
        assert max(await outbox.pauses(20)) - outbox.read < 0.5
        assert relay.published == 5


@in_virtual_time
async def test_two_stalled_reads_cause_no_rest():
    async with relaying(outbox := Slow()):
        outbox.read = 1
        await asyncio.sleep(1.5)
        outbox.read = 0
        assert max(await outbox.pauses(2)) < 0.1


class Distant(Timed):
    """Makes each query take a round trip of 30 ms."""

    travelled = 0.0

    def _query(self, *arguments):
        self.travelled += 0.03
        return super()._query(*arguments)


@pytest.mark.parametrize(("has_failed", "read"), [(False, 0.03), (True, 0.06)])
@in_virtual_time
async def test_a_distant_database_causes_no_rest_while_events_flow(has_failed, read):
    async with relaying(outbox := Distant()) as (_, database):
        if has_failed:
            outbox.put(database, "t", b"a")
            database.execute("UPDATE holdfast_outbox SET failed = 'no'")
        for hundredth in range(200):
            asyncio.get_running_loop().call_later(hundredth / 100, outbox.put, database, "t", b"a")
        # One pause also has the statement that times a round trip.
        assert set(await outbox.pauses(2)) == {read, round(read + 0.03, 2)}
