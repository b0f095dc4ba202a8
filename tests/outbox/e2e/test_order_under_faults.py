"""No row is stored ahead of an earlier row of its key, whatever fails, also on the last release's broker."""

import asyncio
import sqlite3
import tempfile
from contextlib import closing
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.common.tasks import cancel
from holdfast.errors import DeadlineExceededError, OverloadedError, PermissionDeniedError, UnavailableError
from holdfast.outbox import Relay, SqliteOutbox
from holdfast.v1 import bus_pb2
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("starts released brokers")

BROKERS_LIMIT, CLIENTS_LIMIT = 50_000, 100_000
#: Each kind of row has this many bytes. The schema refuses an invalid row.
SIZES = {"small": 0, "large": 20_000, "invalid": 0, "too large": BROKERS_LIMIT + 1, "huge": CLIENTS_LIMIT}
VALID = ("small", "large")
#: The client repeats a request after the first three errors, and the relay does so after the last one.
ERRORS = {
    "away": UnavailableError,
    "busy": OverloadedError,
    "timeout": DeadlineExceededError,
    "denied": PermissionDeniedError,
}
KEYS = (b"a", b"b", b"c")
_ROWS = st.tuples(st.sampled_from([*KEYS, None]), st.sampled_from([*VALID * 4, *SIZES]))
#: A fault says when a request reaches the brokers, and what its sender meets.
_FAULTS = st.tuples(st.sampled_from(["never", "at once", "late"]), st.sampled_from([*ERRORS, "crash"]))
_OPTIONS = st.sampled_from(
    [{}, {"batch_bytes": 50_000}, {"max_buffered_bytes": 30_000}, {"when_refused": "fail"}]
)
_topics = (f"topic-{number}" for number in count())


@pytest.fixture(scope="module")
def endpoints(request, tmp_path_factory):
    cluster = LocalCluster(tmp_path_factory.mktemp("cluster"), size=1)
    if request.param != "current":
        cluster.brokers["n1"].release = released.source(request.param)
    with cluster:
        yield cluster.endpoints


class Faults:
    """Stands between a client and its brokers, and gives each publish the next fault of a list."""

    def __init__(self, connection, faults):
        self._attempt, self._link = connection.attempt, connection.link
        self._faults, self._late = iter(faults), []
        self.has_crashed = False

    async def attempt(self, method, request, timeout, tries=None, **options):
        if not isinstance(request, bus_pb2.PublishRequest):
            return await self._attempt(method, request, timeout, tries, **options)
        if (fault := next(self._faults, None)) is None:
            try:
                return await self._attempt(method, request, timeout, tries, **options)
            finally:
                while self._late:
                    await self._without_answer(method, self._late.pop())
        arrival, outcome = fault
        tries.uncertain |= arrival != "never"
        if arrival == "at once":
            await self._without_answer(method, request)
        elif arrival == "late":
            self._late.append(request)
        if outcome == "crash":
            self.has_crashed = True
            await asyncio.Event().wait()
        if outcome == "timeout":
            tries.timeouts.note(self._link, request.ByteSize(), seconds=4)
        raise ERRORS[outcome]("the test fails this request")

    async def _without_answer(self, method, request):
        await asyncio.gather(self._attempt(method, request, 30), return_exceptions=True)


async def drain(bus, database, path, faults, **options):
    """Run a relay, and a new one after each crash, until no row can be published."""
    outbox, link = SqliteOutbox(), Faults(bus._session.connection, faults)

    def is_drained():
        return not outbox.take(database, 1, (), options["strict_order"])

    with patch.object(bus._session.connection, "attempt", link.attempt):
        while not is_drained():
            link.has_crashed = False
            running = asyncio.create_task(
                Relay(bus, outbox, lambda: connect(path), poll=0.005, **options).run()
            )
            try:
                await eventually(lambda: link.has_crashed or is_drained(), interval=0.005)
            finally:
                await cancel([running])


def connect(path):
    database = sqlite3.connect(path, timeout=60)
    database.execute("PRAGMA synchronous=OFF")
    return database


def expected(rows, key, strict_order):
    """Return the numbers of a key's rows that must be stored, and of those that must be set aside."""
    stored, refused = [], []
    for number, (its, kind) in enumerate(rows, 1):
        if its == key and not (strict_order and key and refused):
            (stored if kind in VALID else refused).append(number)
    return stored, refused


@pytest.mark.release(but=["current"])
@pytest.mark.parametrize("endpoints", ["current", released.LAST_RELEASE], indirect=True)
@settings(max_examples=20)
@given(
    rows=st.lists(_ROWS, min_size=6, max_size=30),
    faults=st.lists(st.none() | _FAULTS, min_size=2, max_size=6),
    options=_OPTIONS,
    batch=st.sampled_from([500, 5]),
    strict_order=st.booleans(),
)
@example([(b"a", "invalid"), (b"a", "small")], [], {}, 500, True)
@example([(b"a", "huge"), (b"a", "small")], [], {}, 500, True)
@example([(b"a", "large")] * 4, [("never", "timeout"), ("never", "denied")], {}, 500, True)
@example([(b"a", "small"), (b"b", "invalid"), (b"a", "small")], [None, ("never", "denied")], {}, 500, False)
@example([(b"a", "large"), (b"a", "large"), (b"a", "small")], [], {"max_buffered_bytes": 30_000}, 500, False)
def test_each_key_is_stored_once_and_in_order(endpoints, rows, faults, options, batch, strict_order):
    topic, outbox = next(_topics), SqliteOutbox()
    values = [
        str(-number if kind == "invalid" else number).ljust(SIZES[kind])
        for number, (_, kind) in enumerate(rows, 1)
    ]

    async def publish(database, path):
        async with holdfast.connect(endpoints, **options) as bus:
            await bus.create_topic(topic, partitions=2, idempotency_ttl="1h", max_record_bytes=BROKERS_LIMIT)
            await bus.set_schema(topic, {"minimum": 0})
            await drain(bus, database, path, faults, batch=batch, strict_order=strict_order)
            return [record async for record in bus.replay(topic, linearizable=True)]

    with (
        patch("holdfast.outbox.relay.REST", 0.005),
        patch("holdfast.client.publishing.idempotent.MAX_RECORD_BYTES", CLIENTS_LIMIT),
        tempfile.TemporaryDirectory() as folder,
        closing(connect(path := Path(folder, "db"))) as database,
    ):
        with database:
            outbox.create(database)
            outbox.put_many(database, topic, values, [key for key, _ in rows])
        records = asyncio.run(publish(database, path))
        failed = database.execute(
            "SELECT id, rkey FROM holdfast_outbox WHERE failed IS NOT NULL ORDER BY id"
        ).fetchall()
    for key in (*KEYS, None):
        stored = [int(record.value) for record in records if record.key == key]
        refused = [number for number, its in failed if its == key]
        assert (stored if key else sorted(stored), refused) == expected(rows, key, strict_order)
