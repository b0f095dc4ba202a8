"""Under ``once=``, a reply or a rejection commits with the request's mark."""

import pytest
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

import holdfast
from holdfast.errors import DeadlineExceededError, RequestRejectedError
from tests.database.site import Effect


def serve(site, work, **options):
    async def in_task(name: str, record: holdfast.Record, db: AsyncSession) -> str:
        return await db.run_sync(work, name, record)

    def in_thread(name: str, record: holdfast.Record, db: Session) -> str:
        return work(db, name, record)

    options |= {"once": site.database, "reply": True, "ordering": "key", "dead_letter": "dead"}
    site.bus.subscriber("in", group="g", **options)(in_task if site.is_async else in_thread)


async def test_each_request_has_one_answer_and_no_later_delivery_runs_it(site):
    calls = []

    def work(db, name, record):
        calls.append(name)
        db.add(Effect(name=name))
        if name == "raises" and calls.count(name) == 1:
            raise holdfast.RejectRecord("no")
        if name == "rejects" and calls.count(name) == 1:
            record.reject("no")
        if name == "retried" and record.attempt == 1:
            raise OSError
        return name.upper()

    serve(site, work)
    async with site.test_bus() as test:
        for value in ("raises", "rejects", b"\xff"):
            with pytest.raises(RequestRejectedError, match=r"^no$|^payload"):
                await site.bus.request("in", value, "ada")
        assert await site.bus.request("in", "retried", "ada", reply=str, timeout=60) == "RETRIED"
        assert await site.bus.request("in", "keyless", reply=str) == "KEYLESS"
        await site.bus.seek_group("g", to="earliest")
        await test.advance(20)
        assert calls == ["raises", "rejects", "retried", "retried", "keyless"]
        assert (site.rows(), len(site.marks())) == (["keyless", "retried"], 5)
        assert (len(test.records("replies:in")), test.dead_letters("dead")) == (5, [])


async def test_a_reply_that_cannot_be_stored_undoes_its_effect(site):
    def work(db, name, record):
        db.add(Effect(name=name))
        return object() if record.attempt == 1 else f"attempt {record.attempt}"

    serve(site, work)
    async with site.test_bus():
        assert await site.bus.request("in", "a", timeout=60) == b"attempt 2"
        assert site.rows() == ["a"]


@pytest.mark.parametrize("driver", ["psycopg_async", "pysqlite"])
@pytest.mark.parametrize("rejects", [False, True])
async def test_a_named_replay_answers_the_request_whose_mark_it_takes(site, rejects):
    async def ask(name):
        try:
            return await site.bus.request("in", name, name, idempotency_key=name, timeout=5)
        except RequestRejectedError as error:
            return f"rejected by {error}".encode()

    def work(db, name, record):
        db.add(Effect(name=name))
        if name == "failed" and not record.replay:
            raise OSError
        if name == "failed" and rejects:
            raise holdfast.RejectRecord(record.replay)
        return record.replay or "live"

    serve(site, work, on_replay="run", retry=holdfast.Retry(attempts=1))
    async with site.test_bus() as test:
        test.create_topic("in", idempotency_ttl_ms=600_000)
        assert await ask("done") == b"live"
        with pytest.raises(DeadlineExceededError):
            await ask("failed")
        await site.bus.start_replay("again", "g", start="earliest")
        await test.advance(5)
        await site.bus.redrive_dead_letters("dead")
        await test.advance(5)
        assert site.rows() == (["done"] if rejects else ["done", "failed"])
        assert await ask("failed") == (b"rejected by again" if rejects else b"again")
        assert len(test.records("replies:in")) == 2


@pytest.mark.parametrize("driver", ["pysqlite"])
async def test_a_function_for_replays_takes_no_mark_and_sends_no_reply(site):
    replayed = []

    def rebuild(name: str) -> str:
        replayed.append(name)
        raise holdfast.RejectRecord("no")

    serve(site, lambda *_: "live", on_replay=rebuild)
    async with site.test_bus() as test:
        await site.bus.request("in", "a")
        await site.bus.start_replay("again", "g", start="earliest")
        await test.advance(5)
        assert (replayed, len(test.records("replies:in")), len(test.dead_letters("dead"))) == (["a"], 1, 1)
