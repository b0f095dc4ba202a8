"""Drives every page in Chromium against three broker processes, and kills their leader meanwhile."""

from __future__ import annotations

import asyncio
import re

import pytest

import holdfast
from holdfast.chaos.browser import chromium, find_chromium
from holdfast.chaos.console import running_console
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.shop import STUCK_ERROR, STUCK_KEY, running_shop
from tests.console.e2e.browser_kit import PATIENCE_MS, expect, loaded, press, shows

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.not_with_secure("the pages of a secure cluster have a test of their own"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>"


async def go(page, name):
    await page.get_by_role("navigation", name="Pages").get_by_role("link", name=name).click()


async def follow(page, name):
    await page.locator("main").get_by_role("link", name=name, exact=True).first.click()


async def one_click_finds_the_stuck_key(page):
    await go(page, "Overview")
    await page.get_by_role("link", name=re.compile(f"Key {STUCK_KEY} has been stuck")).click()
    for text in (STUCK_KEY, STUCK_ERROR, "billing-1", "Since"):
        await expect(page.locator("#stuck")).to_contain_text(text, timeout=PATIENCE_MS)
    await expect(page.locator("#options")).to_contain_text("retried after 100ms to 30s, without limit")
    default = page.locator("#options").get_by_text("max_retrying")
    await expect(default).to_be_hidden()
    await page.get_by_text("options with default values").click()
    before = await page.query_selector("#group")
    await before.wait_for_element_state("hidden", timeout=PATIENCE_MS)  # The page has refreshed itself.
    await expect(default).to_be_visible()


async def a_key_is_followed_across_topics(page, bus):
    await bus.publish_later("mail", "a reminder", key=MARKUP, delay=3_600, name="remind-1")
    await go(page, "Topics")
    await follow(page, "Find a key in all topics")
    await loaded(page, page.get_by_label("Since"))
    await page.get_by_label("Key", exact=True).fill(MARKUP)
    await press(page, "Search")
    await shows(page, "orders.eu[", "The record remind-1 is due", "Found since 20")


async def publish_and_search(page):
    await go(page, "Topics")
    await follow(page, "orders.eu")
    await follow(page, "Publish a record")
    await loaded(page, page.get_by_label("Headers"))
    for label, text in (("Key", MARKUP), ("Value", MARKUP), ("Headers", f"note={MARKUP}")):
        await page.get_by_label(re.compile(f"^{label}")).fill(text)
    await shows(page, f"holdfast publish orders.eu '{MARKUP}' --key")
    await press(page, "Publish")
    await shows(page, "The record was published")
    await page.keyboard.press("/")
    await page.keyboard.insert_text(MARKUP)
    await page.keyboard.press("Enter")
    await shows(page, "The search is complete. 1 of")
    await page.locator("[data-rows] a").click()
    await shows(page, "No group and no route reads this topic")
    await expect(page.locator("pre")).to_have_text(MARKUP)


async def redrive(page):
    await go(page, "Dead letters")
    await follow(page, "mail.dead")
    await follow(page, "Redrive")
    await shows(page, "Redrive 10 dead letters?")
    await page.get_by_label("Records per second").fill("50")
    await shows(page, "--rate 50")
    await press(page, "Redrive")
    await shows(page, "Done. Redriven: 10 dead letters")
    await expect(page.locator("main")).not_to_contain_text("Nothing has changed yet")


async def pause_and_resume(page, bus):
    await bus.change_topic("orders", retention="7d", backlog=["billing=100000"])
    await go(page, "Groups")
    await follow(page, "billing")
    await follow(page, "Pause")
    await shows(page, "Retention can remove waiting records of orders in", "will refuse publishers")
    await press(page, "Pause the group")
    await shows(page, "The group has been paused since", "no record is in flight")
    await expect(page.locator("main")).not_to_contain_text("More workers")
    await go(page, "Overview")
    await shows(page, "Group billing has been paused since")
    await expect(page.locator("main")).not_to_contain_text("has been stuck in billing")
    await follow(page, "billing")
    await follow(page, "Resume")
    await press(page, "Resume the group")
    await shows(page, "The group was resumed")
    assert (await bus.group("billing")).paused_at is None


async def the_tail_survives_the_leader(page, cluster, bus):
    await go(page, "Topics")
    await follow(page, "mail")
    await press(page, "Live tail")
    await shows(page, "Following new records")
    leader = await asyncio.to_thread(cluster.wait_leader)
    cluster.brokers[leader].kill()
    await bus.publish("mail", {"template": "after the failover"})
    await shows(page, "after the failover")
    await press(page, "Stop")
    await go(page, "Overview")
    await shows(page, f"Broker {leader} does not answer", "The next failure stops writes")


async def the_other_pages_on_a_phone(page):
    await page.set_viewport_size({"width": 360, "height": 700})
    await go(page, "Groups")
    await follow(page, "analytics")
    await follow(page, "Seek")
    await page.get_by_label("Continue from").fill("earliest")
    await press(page, "Show the effect")
    await press(page, "Seek the group")
    await shows(page, "The seek is done")
    for plot in ("Lag", "Rate"):
        await page.get_by_role("img", name=f"{plot} in the last").wait_for()
    for name, text in (
        ("Routing", "orders.large"),
        ("Schedules", "remind-1"),
        ("Cluster", "unreachable"),
        ("Overview", "Commit latency"),
    ):
        await go(page, name)
        await shows(page, text)
        assert await page.evaluate("document.documentElement.scrollWidth") <= 360, name


async def pages_recover_from_an_outage(page, cluster):
    await go(page, "Cluster")
    await shows(page, "unreachable")
    other = await page.context.new_page()
    for broker in cluster.brokers.values():
        broker.kill()
    await other.goto("/")
    await shows(other, "The cluster does not answer", "retries by itself")
    await shows(page, "last known state")
    await asyncio.to_thread(cluster.start, 90)
    await shows(other, "Recent elections")
    await expect(page.locator("#offline")).to_be_hidden(timeout=PATIENCE_MS)


async def test_every_page_works_while_brokers_are_killed(tmp_path):
    faults = []
    with LocalCluster(tmp_path) as cluster, running_console(cluster.endpoints) as console:
        async with chromium() as browser:
            context = await browser.new_context(base_url=console.url)
            context.set_default_timeout(PATIENCE_MS)
            context.on("weberror", lambda error: faults.append(error.error))
            context.on("console", lambda it: "Content Security" in it.text and faults.append(it.text))
            context.on("request", lambda it: it.url.startswith(console.url) or faults.append(it.url))
            context.on(
                "request", lambda it: it.url.endswith("/x") and faults.append("markup was interpreted")
            )
            page = await context.new_page()
            async with holdfast.connect(cluster.endpoints) as bus, running_shop(bus, orders_per_second=4):
                await page.goto("/")
                await publish_and_search(page)
                await a_key_is_followed_across_topics(page, bus)
                await one_click_finds_the_stuck_key(page)
                await pause_and_resume(page, bus)
                await redrive(page)
                await the_tail_survives_the_leader(page, cluster, bus)
                await the_other_pages_on_a_phone(page)
            await pages_recover_from_an_outage(page, cluster)
    assert faults == []


async def fail_as_in_an_outage(bus):
    """Let twelve records fail with a 503, and one with hostile texts fail with a 404."""
    for topic in ("proc.pages", "proc.dead"):
        await bus.create_topic(topic, partitions=1)
    for n in range(12):
        value = {"document": f"invoice-{n}.pdf", "page": n, "language": "de"}
        await bus.publish("proc.pages", value, str(n), headers={"customer": ("acme", "globex")[n % 2]})
    await bus.publish("proc.pages", f'">{MARKUP}\u202e{"W" * 5_000}', MARKUP, headers={"customer": MARKUP})
    definition = holdfast.GroupDefinition(
        topics=["proc.pages"],
        ordering="none",
        fair_by="customer",
        dead_letter="proc.dead",
        retry=holdfast.Retry(attempts=8, initial=600, maximum=600),
    )
    async with bus.join("ocr", definition) as member:
        records = aiter(member)
        for _ in range(13):
            record = await anext(records)
            status = "404 Not Found" if record.offset == 12 else "503 Service Unavailable"
            await record.nack(error=f"HTTPStatusError: error '{status}' for url 'http://vendor.invalid/ocr'")


async def test_an_outage_fits_the_screen_and_its_hopeless_record_is_discarded_alone(bus, http):
    await fail_as_in_an_outage(bus)
    async with chromium() as browser:
        page = await browser.new_page(base_url=str(http.base_url))
        page.set_default_timeout(PATIENCE_MS)
        await page.goto("/groups/ocr")
        await shows(page, "invoice-11.pdf", f'">{MARKUP}')
        text = await page.locator("#stuck").inner_text()
        assert (text.count("503 Service Unavailable"), text.count("\u202e")) == (1, 0)
        assert await page.locator("main img, main script").count() == 0
        for width in (360, 900, 1400):
            await page.set_viewport_size({"width": width, "height": 900})
            assert await page.evaluate(
                "[...document.querySelectorAll('html, .scrolls')].every(e => e.scrollWidth <= e.clientWidth)"
            ), width
        assert await page.evaluate("document.getElementById('stuck').offsetHeight") < 900
        await page.locator("#stuck li", has_text="404 Not Found").get_by_text("Discard all").click()
        await shows(page, "Discard 1 record?", MARKUP)
        await press(page, "Discard")
        await shows(page, "The records were discarded")
    assert [each.offset for each in await bus.retries("ocr")] == list(range(12))
