"""Reads from the real services in each way that a user has, and returns the records in one form."""

import asyncio
import io
import json
from contextlib import asynccontextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import pytest

import holdfast
from holdfast.cli.actions.exports import export_records
from holdfast.cli.actions.reading import ReplayRequest
from holdfast.cli.output.progress import ProgressBar
from holdfast.errors import FailedPreconditionError, OffsetOutOfRangeError, StorageError

from .reference import GROUP_LETTERS, SOURCES
from .system import logged

#: Event times lie in the year before the virtual clock, and their microseconds number the events.
FIRST_DAY = datetime(2025, 1, 1, tzinfo=UTC)
RETRY = holdfast.Retry(attempts=2, initial=0.01, jitter=0)
#: A member that gets no record for so many virtual seconds has had all records.
QUIET = 0.9


class Seen(NamedTuple):
    topic: str
    key: str
    offset: int
    event: int
    value: str


def event_time(day, event=0):
    return FIRST_DAY + timedelta(days=day, microseconds=event)


def event_of(time):
    return time.microsecond if time.year == FIRST_DAY.year else 0


def from_model(records):
    return [Seen(each.topic, each.key, each.offset, each.event, each.value) for each in records]


def from_client(record):
    event = event_of(record.timestamp)
    return Seen(record.topic, record.key.decode(), record.offset, event, record.value.decode())


def from_json(row):
    event = event_of(datetime.fromisoformat(row["timestamp"]))
    return Seen(row["topic"], row["key"], row["offset"], event, row["value"])


class Member:
    """Notes the records that a group delivers, and answers each by its key."""

    def __init__(self, system, group, answers):
        self.live, self.replayed = [], []
        self._system, self._group, self._answers = system, group, answers
        # In an ordered partition, a failure also takes back the later records of the same response.
        self._at_once = 1 if group.ordering == "partition" else 100

    def _answer(self, seen, attempt, replay=None):
        (self.replayed if replay else self.live).append(seen)
        answer = self._answers.get(seen.key, "ack")
        return {"fail": "retry", "fail once": "retry" if attempt == 1 else "ack"}.get(answer, answer)

    @asynccontextmanager
    async def worker(self):
        """Run a handler, which takes named replays too, until the block ends."""
        options = {"ordering": self._group.ordering, "retry": RETRY, "dead_letter": GROUP_LETTERS}
        errors = {"retry": holdfast.RetryLater, "park": holdfast.ParkRecord, "reject": holdfast.RejectRecord}
        async with self._system.connect() as bus:

            @bus.subscriber(SOURCES, group=self._group.name, on_replay="run", **options)
            async def handle(record: holdfast.Record):
                answer = self._answer(from_client(record), record.attempt, record.replay)
                if answer != "ack":
                    raise errors[answer]()

            running = asyncio.create_task(bus.run(signals=False))
            try:
                yield
            finally:
                bus.stop()
                await running

    async def handler(self):
        async with self.worker():
            await asyncio.sleep(3 * QUIET)

    async def join(self):
        async with self._system.bus.join(self._group.name) as member:
            with suppress(TimeoutError):
                async with asyncio.timeout(3 * QUIET):
                    async for record in member:
                        answer = self._answer(from_client(record), record.attempt)
                        getattr(record, "nack" if answer == "retry" else answer)()

    async def receive(self, takes_replays=False):
        bus = self._system.bus
        while found := await bus.receive(
            self._group.name, self._at_once, wait=QUIET, takes_replays=takes_replays
        ):
            answers = {
                each.token: self._answer(from_client(each.record), each.record.attempt, each.record.replay)
                for each in found
            }
            nacks = [holdfast.Nack(token, kind=kind) for token, kind in answers.items() if kind != "ack"]
            assert not await bus.settle([token for token in answers if answers[token] == "ack"], nacks=nacks)
        await self._leave()

    async def http(self, takes_replays=False):
        async def post(call, **body):
            response = await self._system.http.post(f"/v1/groups/{self._group.name}/{call}", json=body)
            return response.raise_for_status().json()

        options = {"max_records": self._at_once, "wait": QUIET, "takes_replays": takes_replays}
        while found := (response := await post("receive", **options))["records"]:
            answers = {
                row["token"]: self._answer(from_json(row), row["attempt"], response.get("replay"))
                for row in found
            }
            acks = [token for token, kind in answers.items() if kind == "ack"]
            nacks = [{"token": token, "kind": kind} for token, kind in answers.items() if kind != "ack"]
            assert not (await post("settle", acks=acks, nacks=nacks))["refused"]
        await self._leave()

    async def _leave(self):
        """Wait until the leader drops the members that it keeps for callers of ``receive``."""
        while (await self._system.bus.group(self._group.name)).members:
            await asyncio.sleep(2.5)


def mentions_retention(warnings):
    return any("retention" in line for line in warnings)


def failing_at_end(fails):
    return pytest.raises(FailedPreconditionError, match="may lack matches") if fails else nullcontext()


async def replay(system, topic, fails=False, **options):
    """Return the records of a window, and whether a loss was reported. So do the next two functions."""
    found = []
    with logged() as warnings, failing_at_end(fails):
        async for record in system.bus.replay(topic, **options):
            found.append(from_client(record))
    return found, mentions_retention(warnings)


async def export(system, topic, start, end, fails=False, **options):
    plain = {"partitions": (), "follow": False, "limit": None, "basis": "record", "linearizable": True}
    request, file = ReplayRequest(topic, start, end, **plain, **options), io.BytesIO()
    with logged() as warnings, failing_at_end(fails):
        await export_records(system.bus, request, file, ProgressBar(""))
    return [from_json(json.loads(line)) for line in file.getvalue().splitlines()], mentions_retention(
        warnings
    )


async def http(system, topic, fails=False, **options):
    query = {
        name: value.isoformat() if isinstance(value, datetime) else str(value)
        for name, value in options.items()
        if value is not None
    }
    found, missed, has_failed, page = [], 0, False, {"more": True}
    while page["more"]:
        response = await system.http.get(f"/v1/topics/{topic}/records", params=query | {"limit": 3})
        if OffsetOutOfRangeError.reason in response.text:
            raise OffsetOutOfRangeError(response.text)
        if "were lost" in response.text:
            raise StorageError(response.text)
        if "cannot judge" in response.text:
            has_failed, query["start"] = True, response.json()["error"]["metadata"]["next"]
            continue
        page = response.raise_for_status().json()
        found += map(from_json, page["records"])
        missed += page.get("missed", 0)
        query["start"] = page["next"]
    assert has_failed == fails, "pages fail if and only if a record may be missing"
    return found, bool(missed)
