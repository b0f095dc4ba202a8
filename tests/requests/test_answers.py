"""An answer is true: it belongs to its request, and says what has happened to it."""

import asyncio
import math
from contextlib import suppress

import pytest

import holdfast
from holdfast import Record, RejectRecord, Retry
from holdfast import headers as names
from holdfast.client.model import inputs
from holdfast.errors import DeadlineExceededError, RequestRejectedError
from holdfast.testing import TestBus


@pytest.fixture
async def test():
    async with TestBus() as bus:
        bus.create_topic("t", 1)
        yield bus


def serve(test, function, **options):
    usual = {"group": "g", "reply": True, "dead_letter": "dead"}
    return test.include(holdfast.subscriber("t", **usual | options)(function))


async def echo(text: str) -> str:
    return text


@pytest.mark.parametrize(
    ("value", "more", "offset"),
    [("forged", {}, 0), ("real", {"amount": "0"}, 0), ("forged", {}, 2), ("forged", {}, 1 << 70)],
)
async def test_a_forged_redriven_copy_answers_no_other_request(test, monkeypatch, value, more, offset):
    async def answer(text: str, record: Record) -> str:
        if record.offset == 0 and record.attempt == 1:
            raise OSError
        return f"{text} at {record.offset}"

    serve(test, answer, ordering="none", retry=Retry(initial=10))
    with pytest.raises(DeadlineExceededError):
        await test.request("t", "real", idempotency_key="k", timeout=1)
    # The brokers accept these headers, and only Holdfast's own client removes them.
    monkeypatch.setattr(inputs, "marks_copy", lambda _: False)
    origin = {"topic": "t", "partition": 0, "offset": offset, "append-us": 0, "count": 1}
    forged = {names.REDRIVE + name: str(each) for name, each in origin.items()}
    await test.publish("t", value, headers=dict(test.records("t")[0].headers) | forged | more)
    await test.settle()
    assert [it.header(names.REPLY_PLACE)[:4] for it in test.records("replies:t")] == [b"0/1/"]
    assert await test.request("t", "real", idempotency_key="k", timeout=60) == b"real at 0"


def test_a_plain_handler_answers_a_redriven_request_at_its_first_place():
    bus = holdfast.connect_sync("broker.invalid:7450", lazy=True)

    @bus.subscriber("t", group="g", reply=True, dead_letter="dead", retry=Retry(attempts=1))
    def answer(text: str, record: Record) -> str:
        if not record.redriven:
            raise OSError
        return text

    with TestBus(bus):
        with pytest.raises(DeadlineExceededError):
            bus.request("t", "x", "ada", headers={"own": "header"}, idempotency_key="k")
        bus.redrive_dead_letters("dead")
        assert bus.request("t", "x", "ada", idempotency_key="k") == b"x"


async def test_no_crash_runs_a_request_after_its_rejection(test):
    async def refuse(_: str) -> str:
        raise RejectRecord("no")

    worker = serve(test, refuse)
    asked = asyncio.create_task(test.request("t", "x"))
    while not test.records("replies:t"):
        await asyncio.sleep(0)
    test.kill(worker)
    serve(test, echo)
    with pytest.raises(RequestRejectedError):
        await asked
    await test.advance(120)
    assert test.attempts("g") == [1]


@pytest.mark.parametrize(("ordering", "answers"), [("none", [b"x"]), ("key", [b"no"])])
async def test_a_late_call_rejects_only_a_request_that_will_not_run_again(test, ordering, answers):
    async def refuse_late(text: str, record: Record) -> str:
        if record.attempt > 1:
            return text
        with suppress(asyncio.CancelledError):
            await test.clock.sleep(100)
        await test.clock.sleep(20)
        raise RejectRecord("no")

    serve(test, refuse_late, ordering=ordering, timeout=30, retry=Retry(initial=60))
    with suppress(RequestRejectedError):
        await test.request("t", "x", "k", timeout=300)
    await test.advance(300)
    assert ([it.value for it in test.records("replies:t")], test.dead_letters("dead")) == (answers, [])


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
async def test_a_call_that_stops_at_its_timeout_does_not_finish_its_request(test, semantics):
    async def stop_early(text: str, context: holdfast.Context) -> str | None:
        if context.attempt == 1:
            with suppress(asyncio.CancelledError):
                await test.clock.sleep(100)
        return None if context.given_up else text

    serve(test, stop_early, timeout=5, semantics=semantics)
    assert await test.request("t", "x", timeout=60) == b"x"


async def test_a_handler_cannot_commit_its_effect_ahead_of_the_reply(test):
    async def book(text: str, tx: holdfast.Transaction) -> str:
        tx.publish("ledger", text)
        await tx.commit()
        return text

    test.create_topic("ledger")
    serve(test, book, semantics="exactly_once", retry=Retry(attempts=1))
    with pytest.raises(DeadlineExceededError):
        await test.request("t", "request")
    await test.publish("t", "no request")
    await test.settle()
    assert [it.value for it in test.records("ledger")] == [b"no request"]
    assert "commits with its reply" in str(test.dead_letters("dead")[0].errors)


async def test_the_next_call_sees_whether_a_request_has_committed(test):
    transactions, seen = [], []

    async def book(text: str, tx: holdfast.Transaction, context: holdfast.Context) -> str:
        seen.extend(it.committed for it in transactions[-1:])
        transactions.append(tx)
        if text == "fails once" and context.attempt == 1:
            raise ValueError
        return text

    serve(test, book, semantics="exactly_once")
    for text in ("first", "fails once", "last"):
        await test.request("t", text, timeout=60)
    assert seen == [True, False, True]


@pytest.mark.parametrize("result", [object(), bytes(2 << 20)], ids=["no value", "too large"])
async def test_work_whose_result_cannot_be_sent_is_not_reported_as_rejected(test, result):
    async def work(_: str) -> object:
        return result

    serve(test, work, fatal=Exception)
    with pytest.raises(DeadlineExceededError, match="may still run"):
        await test.request("t", "x")
    assert len(test.dead_letters("dead")) == 1


async def test_a_request_with_the_headers_of_a_dead_letter_gets_its_reply(test):
    serve(test, echo)
    assert await test.request("t", "x", headers={names.DEAD_TOPIC: "orders"}) == b"x"


async def test_a_request_can_wait_without_a_limit(test):
    serve(test, echo)
    assert await test.request("t", "x", timeout=math.inf) == b"x"
