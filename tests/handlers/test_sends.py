"""A call counts as done only when the records that it has sent are stored."""

import asyncio
from contextlib import nullcontext, suppress

import pytest

import holdfast
from holdfast import Record, Retry
from holdfast.client.publishing.call_sends import CallSends
from holdfast.client.publishing.producer import Producer
from holdfast.errors import DeadlineExceededError, SchemaError
from holdfast.testing import TestBus

GOOD, BAD = {"text": "a"}, {}
SCHEMA = {"type": "object", "required": ["text"]}


@pytest.fixture
async def pages(test, client):
    test.create_topic("documents", 1)
    test.create_topic("pages", 1)
    await client.set_schema("pages", SCHEMA)


@pytest.mark.parametrize(
    "options",
    [{}, {"around": lambda _: nullcontext()}, {"semantics": "exactly_once"}],
    ids=["plain", "around", "exactly once"],
)
async def test_a_refused_send_makes_a_dead_letter_of_its_own_record_at_once(test, client, pages, options):
    calls = []

    @test.subscriber("documents", group="g", dead_letter="dead", ordering="none", concurrency=4, **options)
    async def split(document: list[dict], record: Record) -> None:
        calls.append(record.offset)

        async def send(page):
            client.send("pages", page)

        await asyncio.gather(*map(send, document))

    await client.publish_many("documents", [[GOOD], [GOOD, BAD], [], [GOOD]])
    await test.advance(60)
    assert (calls, len(test.records("pages"))) == ([0, 1, 2, 3], 3)
    [letter] = test.dead_letters("dead")
    assert letter.origin_offset == 1
    assert "a send to topic pages was refused" in str(letter.errors)
    await client.flush()  # The call has taken the error.


async def test_a_refused_send_parks_the_record_without_a_dead_letter_topic(test, client, pages, caplog):
    @test.subscriber("documents", group="g")
    async def split(document: bytes) -> None:
        client.send("missing", document)

    await test.publish("documents", "x")
    await test.advance(60)
    assert test.attempts("g") == [1]
    assert sum(each.records for each in await client.lag("g")) == 1
    assert "is parked until" in caplog.text


async def test_a_passing_failure_of_a_send_uses_an_attempt(test, client, pages, monkeypatch):
    add = Producer._add

    def fail_once(self, *arguments):
        monkeypatch.setattr(Producer, "_add", add)
        arguments[-1].set_exception(DeadlineExceededError("no broker answers"))

    @test.subscriber("documents", group="g", dead_letter="dead", retry=Retry(attempts=2))
    async def split(document: bytes, record: Record) -> None:
        if record.attempt == 1:
            monkeypatch.setattr(Producer, "_add", fail_once)
        client.send("pages", GOOD)

    await test.publish("documents", "x")
    await test.advance(60)
    assert (test.attempts("g"), len(test.records("pages")), test.records("dead")) == ([1, 2], 1, [])


async def test_only_the_call_that_has_sent_a_record_gets_its_error_from_flush(test, client, pages):
    caught = []

    @test.subscriber("documents", group="g", dead_letter="dead", ordering="none", concurrency=2)
    async def split(page: dict) -> None:
        client.send("pages", page)
        try:
            await client.flush()
        except SchemaError:
            caught.append(page)

    await client.publish_many("documents", [GOOD, BAD])
    await test.advance(60)
    assert (caught, test.attempts("g"), test.records("dead")) == ([BAD], [1, 1], [])


async def test_a_task_that_outlives_its_call_fails_no_later_call(test, client, pages):
    tasks, second_runs = [], asyncio.Event()

    async def send_later():
        await second_runs.wait()
        client.send("pages", BAD)

    @test.subscriber("documents", group="g", dead_letter="dead")
    async def split(record: Record) -> None:
        if record.offset == 0:
            tasks.append(asyncio.create_task(send_later()))
        else:
            second_runs.set()
            await tasks[0]

    await client.publish_many("documents", ["a", "b"])
    await test.advance(60)
    assert test.records("dead") == []
    with pytest.raises(SchemaError):
        await client.flush()


async def test_a_call_that_sends_nothing_waits_for_nothing(test, pages, monkeypatch):
    monkeypatch.delattr(CallSends, "_watch")
    test.subscriber("documents", group="g", around=lambda _: nullcontext())(lambda document: None)
    await test.publish("documents", "x")
    await test.advance(60)
    assert test.attempts("g") == [1]


@pytest.mark.parametrize("catches", [False, True])
def test_a_thread_waits_for_the_sends_of_a_blocking_client(catches):
    bus = holdfast.connect_sync(lazy=True)

    @bus.subscriber("documents", group="g", dead_letter="dead")
    def split(page: dict) -> None:
        bus.send("pages", page)
        if catches:
            with suppress(SchemaError):
                bus.flush()

    with TestBus(bus) as test:
        test.create_topic("pages", 1)
        bus.set_schema("pages", SCHEMA)
        bus.publish_many("documents", [BAD, GOOD])
        test.advance(60)
        assert (test.attempts("g"), len(test.records("pages"))) == ([1, 1], 1)
        assert len(test.records("dead")) == (not catches)


@pytest.mark.parametrize("flushes", [False, True])
async def test_an_own_ack_does_not_hide_a_refused_send(test, client, pages, flushes):
    @test.subscriber("documents", group="g", dead_letter="dead", retry=Retry(attempts=1))
    async def split(page: dict, record: Record) -> None:
        client.send("pages", page)
        await record.ack()
        if flushes:
            await client.flush()

    await client.publish_many("documents", [GOOD, BAD, GOOD])
    await test.advance(60)
    assert [letter.origin_offset for letter in test.dead_letters("dead")] == [1]
    assert len(test.records("pages")) == 2


@pytest.mark.parametrize("page", [GOOD, BAD], ids=["stored", "refused and caught"])
async def test_an_own_ack_after_a_send_outlasts_the_handlers_error(test, client, pages, page):
    @test.subscriber("documents", group="g", dead_letter="dead")
    async def split(record: Record) -> None:
        client.send("pages", page)
        if page is BAD:
            with suppress(SchemaError):
                await client.flush()
        record.ack()
        raise ValueError("after the ack")

    await test.publish("documents", "x")
    await test.advance(60)
    assert (test.attempts("g"), test.records("dead")) == ([1], [])


@pytest.mark.parametrize("fault", ["refusal", "error"])
def test_a_batch_in_a_thread_keeps_the_acks_before_its_fault(fault):
    bus, seen = holdfast.connect_sync(lazy=True), []

    @bus.subscriber("documents", group="g", dead_letter="dead", batch=4, max_wait=1, retry=Retry(attempts=1))
    def split(pages: list[dict], records: list[Record]) -> None:
        for page, record in zip(pages, records, strict=True):
            seen.append(record.offset)
            if page == BAD and fault == "error":
                raise ValueError("no text")
            bus.send("pages" if page == GOOD else "missing", page)
            record.ack()

    with TestBus(bus) as test:
        test.create_topic("documents", 1)
        test.create_topic("pages", 1)
        bus.publish_many("documents", [GOOD, GOOD, BAD, GOOD])
        test.advance(60)
        dead = [letter.origin_offset for letter in test.dead_letters("dead")]
        assert dead == ([2, 3] if fault == "refusal" else [2])
        assert fault == "error" or seen == [0, 1, 2, 3]
        assert (seen[:3], seen.count(0), seen.count(1)) == ([0, 1, 2], 1, 1)


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
async def test_a_refused_send_rejects_its_whole_batch_without_a_repeat(
    test, client, pages, ordering, semantics
):
    seen = []
    await client.publish_many("documents", [GOOD, GOOD, BAD, *[GOOD] * 5], list("abcdefgh"))

    options = {"ordering": ordering, "semantics": semantics, "batch": 4, "max_wait": 1}

    @test.subscriber("documents", group="g", dead_letter="dead", **options)
    async def split(batch: list[dict], records: list[Record]) -> None:
        seen.append([record.offset for record in records])
        for page in batch:
            client.send("pages", page)

    await test.advance(60)
    assert (seen, len(test.records("pages"))) == ([[0, 1, 2, 3], [4, 5, 6, 7]], 7)
    letters = test.dead_letters("dead")
    assert [letter.origin_offset for letter in letters] == [0, 1, 2, 3]
    assert all("a send to topic pages was refused" in str(letter.errors) for letter in letters)
    await client.seek_group("g", to="earliest")
    await test.advance(60)
    assert seen[2:] == seen[:2]


async def test_a_refused_send_parks_a_batch_at_its_first_open_record(test, client, pages):
    seen = []
    await client.publish_many("documents", [GOOD, BAD, GOOD, GOOD])

    @test.subscriber("documents", group="g", batch=4, max_wait=1)
    async def split(batch: list[dict], records: list[Record]) -> None:
        for page, record in zip(batch, records, strict=True):
            seen.append(record.offset)
            client.send("pages", page)
            record.ack()

    await test.advance(60)
    assert (seen, [each.offset for each in await client.retries("g")]) == ([0, 1, 2, 3], [1])
