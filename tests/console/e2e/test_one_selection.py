"""Compares the question of each action on records with what a real handler then gets, in Chromium."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from datetime import UTC, datetime

import pytest

from holdfast import DeadLetterFilter, ParkRecord, RejectRecord, Retry, RetryLater
from holdfast.chaos.browser import chromium, find_chromium
from holdfast.web.pages import dead_letters, slow_pages

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.not_with_secure("the pages of a secure cluster have a test of their own"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

#: The errors of each list begin alike, and each action gets one of them.
DEAD = ["order {} has no address", "order {} exceeds the limit", "order {} is unknown"]
WAITING = [
    "order {} lacks 'amount'",
    "order {} lacks 'currency'",
    "order {} lacks 'tax'",
    "order {} lacks 'name'",
]


async def until(holds):
    """Wait for a state of the brokers. Each call of theirs lets the handler run."""
    async with asyncio.timeout(90):
        while not await holds():
            pass


class Billing:
    """Fails with the error that a record names, until it is repaired."""

    def __init__(self, bus, topic):
        self.bus, self.topic, self.dead = bus, topic, f"{topic}.dead"
        self.is_repaired, self.handled, self.published = False, Counter(), []

    async def handle(self, error: str):
        if self.is_repaired:
            self.handled[error] += 1
        elif "lacks" not in error:
            raise RejectRecord(error)
        elif int(error.split()[1]) % 2:
            raise ParkRecord(reason=error)
        else:
            raise RetryLater(reason=error)

    async def fail(self, templates):
        """Let a new record fail for each template, and return their errors."""
        errors = [each.format(n) for n, each in enumerate(templates, len(self.published))]
        self.published += errors
        self.is_repaired, before = False, await self.failed()
        await self.bus.publish_many(self.topic, errors)

        async def have_failed():
            return await self.failed() == before + len(errors)

        await until(have_failed)
        self.is_repaired = True
        return errors

    async def has_group(self):
        return any(each.name == self.topic for each in await self.bus.groups())

    async def failed(self):
        letters = [each async for each in self.bus.dead_letters(self.dead)]
        return len(letters) + len(await self.bus.retries(self.topic))

    async def take_handled(self):
        """Return what the handler has got since the last call, once only failed records are left."""

        async def is_idle():
            lag = sum(each.records for each in await self.bus.lag(self.topic, linearizable=True))
            retries = await self.bus.retries(self.topic)
            return lag == sum(each.due_at is None or each.due_at > datetime.now(UTC) for each in retries)

        await until(is_idle)
        handled, self.handled = self.handled, Counter()
        return handled


async def act(page, billing, address, template, link, button):
    """Answer the question of a row after one more record has got its error, and return what it listed."""
    await page.goto(address)
    await page.locator("main li", has_text=template.partition("} ")[2]).get_by_text(link, exact=True).click()
    await page.locator("#errors").wait_for()
    await page.wait_for_load_state()
    rows = [text.split("\t") for text in await page.locator("#errors tbody tr").all_inner_texts()]
    asked = Counter({error[error.index("order") :]: int(count) for count, error in rows})
    assert f"{button} {asked.total()} " in await page.locator("h1").inner_text()
    await billing.fail([template])
    await page.get_by_role("button", name=button, exact=True).click()
    await page.locator("main .note.good, [data-status]:has-text('Done')").wait_for()
    return asked


async def test_a_handler_gets_what_the_questions_have_shown(bus, http, topic):
    billing = Billing(bus, topic)
    await bus.create_topic(billing.dead)
    retry = Retry(initial=3_000, maximum=3_000)
    bus.subscriber(topic, group=topic, ordering="none", retry=retry, dead_letter=billing.dead)(billing.handle)
    running = asyncio.create_task(bus.run())
    letters, group = f"/dead-letters/{billing.dead}", f"/groups/{topic}"
    try:
        async with chromium() as browser:
            page = await browser.new_page(base_url=str(http.base_url))
            page.set_default_timeout(90_000)
            await until(billing.has_group)
            await billing.fail((DEAD + WAITING) * 3)

            redriven = await act(page, billing, letters, DEAD[0], "Redrive", "Redrive")
            assert await billing.take_handled() == redriven
            retried = await act(page, billing, group, WAITING[0], "Retry all", "Retry")
            assert await billing.take_handled() == retried

            dropped = await act(page, billing, letters, DEAD[1], "Discard", "Discard")
            discarded = await act(page, billing, f"{group}/errors", WAITING[1], "Discard all", "Discard")
            given_up = await act(page, billing, group, WAITING[2], "Dead-letter all", "Dead-letter")
        assert [each.total() for each in (redriven, retried, dropped, discarded, given_up)] == [3] * 5

        await bus.redrive_dead_letters(billing.dead, DeadLetterFilter(error="given up"))
        assert await billing.take_handled() == given_up
        await bus.redrive_dead_letters(billing.dead)
        await bus.resolve_records(topic, await bus.failed_places(topic), "retry")
        rest = await billing.take_handled()
        assert rest + redriven + retried + given_up + dropped + discarded == Counter(billing.published)
    finally:
        bus.stop()
        await running


async def confirm_seek(page):
    """Answer the question of a seek, and return the numbers in its heading."""
    heading = await page.locator("form.dialog h2").inner_text()
    await page.get_by_role("button", name="Seek the group").click()
    await page.get_by_text("The seek is done").wait_for()
    return [int(each) for each in re.findall(r"\d+", heading)]


async def test_a_handler_gets_what_the_previews_of_a_seek_and_of_an_undo_have_shown(bus, http, topic):
    billing = Billing(bus, topic)
    billing.is_repaired = True
    bus.subscriber(topic, group=topic, where="key == 'wanted'")(billing.handle)
    running = asyncio.create_task(bus.run())
    try:
        async with chromium() as browser:
            page = await browser.new_page(base_url=str(http.base_url))
            page.set_default_timeout(90_000)
            await until(billing.has_group)
            await bus.publish_many(topic, list("abcde"), ["wanted", "other", "wanted", "other", "wanted"])
            assert await billing.take_handled() == Counter("ace")

            await page.goto(f"/groups/{topic}/move?to=earliest")
            assert await confirm_seek(page) == [3]
            assert await billing.take_handled() == Counter("ace")

            await bus.pause_group(topic)
            await bus.publish_many(topic, list("fgh"), ["wanted", "other", "wanted"])
            await page.goto(f"/groups/{topic}/move?to=latest")
            assert "2 unsettled records would be skipped" in await page.locator("form.dialog").inner_text()
            await confirm_seek(page)
            await bus.resume_group(topic)
            assert await billing.take_handled() == Counter()

            await page.get_by_text("See the way back").click()
            assert await confirm_seek(page) == [2, 0]
            assert await billing.take_handled() == Counter("fh")
    finally:
        bus.stop()
        await running


async def test_a_slow_count_shows_only_its_latest_step_and_then_only_its_result(http, topic, monkeypatch):
    count, may_end = dead_letters.count_letters, asyncio.Event()

    async def slow_count(bus, name, chosen, on_progress):
        on_progress(1_234)
        await may_end.wait()
        return await count(bus, name, chosen, on_progress)

    monkeypatch.setattr(dead_letters, "count_letters", slow_count)
    monkeypatch.setattr(slow_pages, "_PATIENCE_SECONDS", 0)
    async with chromium() as browser:
        page = await browser.new_page(base_url=str(http.base_url))
        page.set_default_timeout(90_000)
        await page.goto(f"/dead-letters/{topic}", wait_until="commit")
        await page.locator(".counting").nth(1).wait_for(state="attached")
        assert (await page.locator("main").inner_text()).count("so far: 1,234") == 1
        may_end.set()
        await page.get_by_text("No dead letter waits").wait_for()
        assert "so far" not in await page.locator("main").inner_text()
