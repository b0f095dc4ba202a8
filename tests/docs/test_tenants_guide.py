"""The recipes for tenants and quotas do what their pages say."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest

from holdfast import GroupDefinition

from .guide import blocks, run_block

PAGE = "build/tenants.md"


def answer(status, **headers):
    return httpx.Response(status, headers=headers, request=httpx.Request("POST", "http://api.invalid"))


async def test_urgent_mail_overtakes_the_bulk_within_one_quota(client, test):
    deliver = AsyncMock()
    await run_block(blocks(PAGE, "Share a quota between urgent and bulk work")[0], bus=test, deliver=deliver)
    await test.settle()
    await client.publish_many("mail.bulk", [{}] * 200)
    await test.advance(2)
    await client.publish_many("mail.urgent", [{"reset": True}] * 5)
    await test.advance(2)
    mails = [call.args[0] for call in deliver.await_args_list]
    assert mails.count({"reset": True}) == 5
    assert 35 <= len(mails) <= 42


async def test_a_header_that_no_record_has_limits_all_calls_at_once(client, test):
    running, peaks = [], []

    @test.subscriber(
        "jobs", group="jobs", ordering="none", concurrency=16, fair_by="nobody", tenant_concurrency=5
    )
    async def work(number: int) -> None:
        running.append(number)
        peaks.append(len(running))
        await test.clock.sleep(1)
        running.remove(number)

    await test.settle()
    await client.publish_many("jobs", list(range(30)), keys=list(range(30)))
    await test.advance(20)
    assert (max(peaks), len(peaks)) == (5, 30)


@pytest.mark.parametrize("seconds", [10, 100])
async def test_a_worker_makes_no_call_before_the_time_in_retry_after(client, test, seconds):
    calls = []

    async def post(path, json):
        calls.append(test.clock.time())
        return answer(429, **{"Retry-After": str(seconds)}) if len(calls) == 1 else answer(200)

    (code,) = blocks(PAGE, "Honour Retry-After in all calls")
    await run_block(code, bus=test, api=SimpleNamespace(post=post), seconds_to_wait=int)
    await test.settle()
    await client.publish_many("mail", [{}] * 30)
    await test.advance(seconds + 10)
    assert len(calls) == 31
    assert calls[1] >= calls[0] + seconds
    assert set(test.attempts("mailer")) == {1}


@pytest.mark.parametrize("is_fair", [True, False])
async def test_a_paused_customer_stops_the_others_only_without_fair_by(client, test, is_fair):
    paused, deliver = {"acme"}, AsyncMock()
    (code,) = blocks(PAGE, "Pause one customer")
    await client.create_topic("invoices.due", partitions=1)
    await client.create_group(
        "mailer", GroupDefinition(topics="invoices.due", ordering="none", max_retrying=8)
    )
    code = code if is_fair else code.replace(', fair_by="tenant"', "")
    await run_block(code, bus=test, deliver=deliver, is_paused=AsyncMock(side_effect=paused.__contains__))
    for tenant, count in (("acme", 40), ("initech", 1)):
        await client.publish_many("invoices.due", [{}] * count, headers={"tenant": tenant})
        await test.advance(5)
    assert deliver.await_count == (1 if is_fair else 0)
    paused.clear()
    await test.advance("5m")
    assert deliver.await_count == 41


async def test_dead_and_hanging_customers_do_not_delay_a_healthy_one(client, test):
    delivered = []

    async def post(url, json):
        if url == "dead":
            return answer(503)
        if url != "healthy":
            await test.clock.sleep(3_600)
        delivered.append(url)
        return answer(200)

    (code,) = blocks("build/webhooks.md", "Call each customer's own URL")
    await run_block(code, bus=test, http=SimpleNamespace(post=post), url_of=AsyncMock(side_effect=str))
    await test.settle()
    await client.publish_many("hooks", [{}] * 20, headers={"tenant": "dead"})
    for number in range(31):
        await client.publish_many("hooks", [{}] * 4, headers={"tenant": f"hanging {number}"})
    for count, seconds in enumerate((2, 15), start=1):
        await test.advance(seconds)
        await client.publish("hooks", {}, headers={"tenant": "healthy"})
        await test.advance(1)
        assert delivered == ["healthy"] * count
