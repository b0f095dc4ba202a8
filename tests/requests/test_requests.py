"""A request gets its own reply, a rejection or a truthful error."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta

import pytest

import holdfast
from holdfast import GroupDefinition, Record, RejectRecord, Retry
from holdfast.client.model import requests as wire
from holdfast.client.requesting import reader, repeats, requests, source
from holdfast.errors import (
    ClosedError,
    DeadlineExceededError,
    DuplicateKeysError,
    GroupConflictError,
    InvalidArgumentError,
    OverloadedError,
    ReplyGoneError,
    RequestRejectedError,
    UnknownTopicError,
)
from holdfast.testing import TestBus

KINDS = [{}, {"semantics": "exactly_once"}]


@dataclass
class Amount:
    cents: int


@pytest.fixture
async def test():
    async with TestBus() as bus:
        yield bus


def serve(test, function=None, **options):
    async def double(amount: Amount) -> Amount:
        return Amount(2 * amount.cents)

    usual = {"group": "g", "ordering": "key", "reply": True, "dead_letter": "dead"}
    return test.include(holdfast.subscriber("t", **usual | options)(function or double))


def headers_of(topic="t", request_id=b"id"):
    return wire.request_headers((), topic, request_id, b"somebody", 0)


async def as_another_process(test):
    await test._client.close()
    await test._client.start()


@pytest.mark.quick
@pytest.mark.parametrize(
    "options", [*KINDS, {"semantics": "at_most_once", "ordering": "none", "dead_letter": None}]
)
async def test_each_request_gets_its_own_reply_through_one_reader(test, options, monkeypatch):
    readers = []
    monkeypatch.setattr(requests, "ReplyReader", lambda *it: readers.append(it) or reader.ReplyReader(*it))
    serve(test, concurrency=4, **options)
    asked = [test.request("t", Amount(n), key=n % 3, reply=Amount) for n in range(20)]
    assert await asyncio.gather(*asked) == [Amount(2 * n) for n in range(20)]
    test.restart_broker()
    assert await test.request("t", Amount(1)) == b'{"cents":2}'
    assert len(readers) == 1


def test_a_synchronous_client_asks_a_plain_handler():
    bus = holdfast.connect_sync("broker.invalid:7450", lazy=True)

    @bus.subscriber("t", group="g", reply=True)
    def shout(text: str, record: Record) -> str | None:
        if text == "no":
            record.reject("too quiet")
        return text.upper() or None

    with TestBus(bus) as test:
        assert bus.request("t", "a", reply=str) == "A"
        assert test.request("t", "", reply=Amount | None) is None
        with pytest.raises(RequestRejectedError, match=r"^too quiet$"):
            bus.request("t", "no")


async def test_a_handler_can_make_a_request(test):
    serve(test)

    @test.subscriber("outer", group="outer", reply=True)
    async def forward(amount: Amount, record: Record) -> Amount:
        return await test.request("t", amount, reply=Amount, headers=record.headers)

    assert await test.request("outer", Amount(2), reply=Amount) == Amount(4)


@pytest.mark.parametrize("options", KINDS)
@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (Amount(1), "^too little$"),
        (Amount(2), "^by the record$"),
        (Amount(3), "^KeyError: 3$"),
        ("x", "^payload"),
    ],
)
async def test_a_rejection_is_an_answer_that_finishes_the_request(test, options, value, reason):
    async def refuse(amount: Amount, record: Record) -> Amount:
        if amount.cents == 1:
            raise RejectRecord("too little")
        if amount.cents == 2:
            record.reject("by the record")
        return Amount({2: 2, 9: 9}[amount.cents])

    serve(test, refuse, fatal=KeyError, **options)
    began = test.clock.time()
    with pytest.raises(RequestRejectedError, match=reason):
        await test.request("t", value, key="ada")
    assert await test.request("t", Amount(9), key="ada", reply=Amount) == Amount(9)
    assert test.clock.time() - began < 0.1
    await test.advance(60)
    assert (test.attempts("g"), test.dead_letters("dead"), len(test.records("replies:t"))) == ([1, 1], [], 2)


async def test_an_exactly_once_reply_commits_with_its_effects_and_a_rejection_without(test):
    async def book(amount: Amount, tx: holdfast.Transaction) -> Amount:
        tx.publish("ledger", amount)
        if amount.cents < 0:
            raise RejectRecord
        return amount

    serve(test, book, semantics="exactly_once")
    with pytest.raises(RequestRejectedError):
        await test.request("t", Amount(-1))
    await test.request("t", Amount(1))
    (booked,) = test.records("ledger")
    assert (booked.value, booked.append_time_us) == (
        b'{"cents":1}',
        test.records("replies:t")[1].append_time_us,
    )


async def test_a_failure_is_retried_in_virtual_time_and_a_late_request_still_runs(test):
    deadlines = []

    async def flaky(text: str, record: Record, context: holdfast.Context) -> str:
        deadlines.append(context.deadline)
        record.ack()  # This must not finish the request before its reply.
        if context.attempt < 3:
            raise ValueError("a secret")
        return text

    serve(test, flaky, retry=Retry(initial=60, multiplier=1, jitter=0))
    assert await test.request("t", "a", timeout="10m") == b"a"
    began = test.clock.now()
    with pytest.raises(DeadlineExceededError, match="no reply from t within 5 s; the request may still run"):
        await test.request("t", "b", timeout=5)
    assert timedelta(seconds=5) <= test.clock.now() - began < timedelta(seconds=6)
    await test.advance(200)
    assert [record.value for record in test.records("replies:t")] == [b"a", b"b"]
    assert deadlines[3:] == [began + timedelta(seconds=5)] * 3


@pytest.mark.parametrize("how", ["nack", "around", "too large", "refused send"])
async def test_an_unfinished_call_gives_no_answer(how):
    @asynccontextmanager
    async def around(_):
        yield
        if how == "around":
            raise OSError("the commit has failed")

    bus = holdfast.connect("broker.invalid:7450")

    async def answer(record: Record) -> bytes:
        if how == "nack":
            record.nack()
        if how == "refused send":
            bus.send("missing", b"")
        return bytes(2 << 20 if how == "too large" else 1)

    async with TestBus(bus) as test:
        serve(test, answer, around=around, retry=Retry(attempts=1))
        with pytest.raises(DeadlineExceededError, match="may still run"):
            await bus.request("t", b"", timeout=1)
        assert (test.records("replies:t"), len(test.dead_letters("dead"))) == ([], 1)


async def test_only_a_live_request_in_its_own_topic_gets_a_reply(test):
    async def answer(text: str, context: holdfast.Context) -> str:
        if text == "bad":
            raise RejectRecord(f"deadline {context.deadline}")
        return text

    serve(test, answer, on_replay="run")
    await test.set_route("copy", "other", to="t")
    await test.request("t", "request")
    await test.publish("t", "bad", headers={"holdfast-request-deadline-us": "soon"})
    await test.publish("t", "another topic", headers=headers_of("other"))
    await test.publish("t", "long id", headers=headers_of(request_id=bytes(65)))
    await test.publish("other", "routed", headers=headers_of("t"))
    await test.settle()
    await test.start_replay("again", "g", start="earliest")
    await test.advance(5)
    assert len(test.calls("g")) == 10
    assert [record.value for record in test.records("replies:t")] == [b"request"]
    assert "deadline None" in str(test.dead_letters("dead")[0].errors)


async def test_a_caller_that_knows_anothers_id_cannot_answer_for_it(test):
    serve(test)
    await test.pause_group("g")
    forged = headers_of(request_id=wire.id_of_key(b"order"))
    caller = "holdfast-request-caller"
    waiting = asyncio.create_task(test.request("t", Amount(1), "a", reply=Amount, idempotency_key="other"))
    while not test.records("t"):
        await asyncio.sleep(0)
    await test.publish(
        "t", Amount(666), "a", headers=dict(forged) | {caller: test.records("t")[0].header(caller)}
    )
    asked = asyncio.create_task(test.request("t", Amount(2), "a", reply=Amount, idempotency_key="order"))
    while len(test.records("t")) < 3:
        await asyncio.sleep(0)
    await test.resume_group("g")
    assert await asyncio.gather(waiting, asked) == [Amount(2), Amount(4)]
    assert await test.request("t", Amount(2), "a", reply=Amount, idempotency_key="order") == Amount(4)


async def test_a_reader_decodes_only_the_replies_of_its_client(test, monkeypatch):
    decoded = []
    monkeypatch.setattr(source, "to_answer", lambda *it: decoded.append(it) or wire.to_answer(*it))
    serve(test, concurrency=50, ordering="none")
    await test.request("t", Amount(0))
    for number in range(50):
        await test.publish("t", Amount(number), headers=headers_of())
    await test.request("t", Amount(1))
    await test.settle()
    assert (len(test.records("replies:t")), len(decoded)) == (52, 2)


# -- repeats -------------------------------------------------------------------------


async def test_a_repeat_from_another_process_gets_the_first_reply(test, monkeypatch):
    monkeypatch.setattr(repeats, "_FIRST_STEP", 1)

    async def count(text: str) -> int:
        if text == "bad":
            raise RejectRecord("no")
        return len(test.calls("g"))

    serve(test, count)
    for text in ("a", "b", "c"):
        await test.request("t", text, "ada", idempotency_key=text)
        await test.advance(1)
    await test._client.seek_group("g", to="earliest")  # Each request now has a second reply.
    for _ in range(2):
        await as_another_process(test)
        assert [await test.request("t", "", "ada", reply=int, idempotency_key=it) for it in "cab"] == [
            3,
            1,
            2,
        ]
        with pytest.raises(RequestRejectedError, match="no"):
            await test.request("t", "bad", "ada", idempotency_key="bad")
    with pytest.raises(DuplicateKeysError, match="another key"):
        await test.request("t", "", "bob", idempotency_key="a")
    assert len(test.records("t")) == 4


@pytest.mark.parametrize("way", ["retry", "redrive"])
async def test_a_repeat_waits_for_a_request_that_still_runs_although_old_replies_have_expired(test, way):
    async def slow(text: str, record: Record) -> str:
        if text == "slow" and record.attempt == 1 and not record.redriven:
            raise ValueError
        return text

    serve(test, slow, retry=Retry(attempts=1 if way == "redrive" else 2, initial=20, jitter=0))
    await test.request("t", "old")
    await test.advance("25h")
    assert not test.records("replies:t")
    for _ in range(2):
        with pytest.raises(DeadlineExceededError):
            await test.request("t", "slow", timeout=1, idempotency_key="k")
        await as_another_process(test)
    if way == "redrive":
        await test._client.redrive_dead_letters("dead")
    assert await test.request("t", "slow", timeout=30, idempotency_key="k") == b"slow"


@pytest.mark.parametrize(
    "keys", [["ada"], ["ada", "eve"], ["bob", "ada"], ["bob", "ada", "eve"]], ids="-".join
)
@pytest.mark.parametrize("way", ["retention", "erase", "erase by pattern"])
async def test_a_repeat_whose_reply_is_gone_fails_at_once(test, way, keys):
    test.create_topic("t", 1)
    serve(test)
    for key in keys:
        await test.request("t", Amount(1), key, idempotency_key=key)
    if way == "retention":
        await test._client.change_topic("replies:t", retention="1m")
        await test.advance(600)
    else:
        assert (await test.erase("t" if way == "erase" else "t*", "ada")).records == 2
    assert b"ada" not in [record.key for record in test.records("replies:t")]
    began = test.clock.time()
    with pytest.raises(ReplyGoneError, match="was accepted before"):
        await test.request("t", Amount(1), "ada", idempotency_key="ada")
    assert test.clock.time() - began < 0.1


# -- the topic of replies --------------------------------------------------------------


async def test_no_pattern_and_no_group_or_route_reaches_the_replies(test):
    bus = test._client
    await test.set_route("all", "*", to="copies", exclude=["copies"])
    everything = GroupDefinition(patterns=["*", "replies?t", "*t"], exclude=["copies"])
    await bus.create_group("all", everything)
    serve(test)
    await test.request("t", Amount(1))
    await test.advance(5)
    assert [record.value for record in test.records("copies")] == [b'{"cents":1}']
    assert {lag.topic for lag in await bus.lag("all")} == {"t", "dead"}
    assert {record.topic async for record in test.replay("*")} == {"t", "copies"}
    assert not everything.reads("replies:t")
    assert not (await test.route("all")).reads("replies:t")
    assert [record.value async for record in test.replay("replies:t")] == [b'{"cents":2}']
    for definition in ({"topics": ["replies:t"]}, {"topics": ["t"], "dead_letter": "replies:t"}):
        with pytest.raises(InvalidArgumentError):
            await bus.create_group("named", GroupDefinition(**definition))
    with pytest.raises(InvalidArgumentError):
        await test.set_route("into", "t", to="replies:t")
    topic = await bus.topic("replies:t")
    assert (topic.reply_group, topic.retention, topic.retention_size) == ("g", timedelta(days=1), 1 << 30)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("replies:t", {}),
        ("t", {"reply_group": "g"}),
        ("replies:t", {"reply_group": "g", "partitions": 2}),
        ("replies:t", {"reply_group": "a b"}),
        ("replies:replies:t", {"reply_group": "g"}),
        ("replies:", {"reply_group": "g"}),
    ],
)
async def test_a_malformed_topic_of_replies_is_refused(test, name, options):
    with pytest.raises(InvalidArgumentError):
        await test._client.create_topic(name, **options)


@pytest.mark.parametrize("later", [False, True])
async def test_only_one_group_replies_to_a_topic(test, later):
    serve(test)
    if later:
        await test.settle()
    serve(test, group="other")
    with pytest.raises(GroupConflictError, match="group other cannot reply to t, because group g does"):
        await test.settle()


@pytest.mark.parametrize(
    ("topic", "options"), [("t", {"batch": 5}), ("t.*", {}), ("t" * 242, {}), ("t", {"reply": Amount})]
)
def test_unfit_options_are_refused(topic, options):
    with pytest.raises(InvalidArgumentError, match=r"^reply "):
        holdfast.subscriber(topic, group="g", **{"reply": True} | options)


# -- bounds ----------------------------------------------------------------------------


async def test_a_request_that_nobody_can_answer_is_not_sent(test):
    with pytest.raises(UnknownTopicError, match="no topic 'misspelt'"):
        await test.request("misspelt", b"")
    test.create_topic("t")
    with pytest.raises(UnknownTopicError, match="no group replies to t, so the request was not sent"):
        await test.request("t", b"", timeout=1)
    assert not test.records("t")


async def test_waiting_requests_are_bounded_and_end_with_their_client(test, monkeypatch):
    monkeypatch.setattr(requests, "MAX_WAITING", 2)
    serve(test)
    await test.pause_group("g")
    waiting = [asyncio.create_task(test.request("t", b"", timeout="1d")) for _ in range(2)]
    while len(test.records("t")) < 2:
        await asyncio.sleep(0)
    with pytest.raises(OverloadedError, match="was not sent"):
        await test.request("t", b"")
    await test._client.close()
    for each in waiting:
        with pytest.raises(ClosedError, match="may still run"):
            await each


async def test_an_idle_reader_ends_and_runs_no_handler(test, monkeypatch):
    serve(test)
    await test.request("t", Amount(1))
    assert not test._waits.ends()
    (idle,) = test._client._session.requests._readers.values()
    for _ in range(2):
        idle._idle.cancel()
        idle._end_if_idle()
    await asyncio.wait([idle.task])
    assert await test.request("t", Amount(2), reply=Amount) == Amount(4)
