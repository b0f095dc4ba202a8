"""In Chromium, Back, a reload and a copied link bring back a search or a live tail as it was."""

from __future__ import annotations

import re

import pytest

from holdfast.chaos.browser import chromium, find_chromium
from holdfast.web.pages import searching

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.not_with_secure("the console has no certificate"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

PATIENCE_MS = 60_000


async def says(page, text):
    """Wait for a status, and return the places of the listed records."""
    from playwright.async_api import expect

    await expect(page.locator("[data-status]")).to_contain_text(text, timeout=PATIENCE_MS)
    return sorted(await page.locator("[data-rows] a.mono").all_inner_texts())


async def press(page, name):
    await page.get_by_role("button", name=name, exact=True).click()


async def open_a_result_and_go_back(page):
    await page.locator("[data-rows] a.mono").last.click()
    await page.get_by_role("link", name="Download the value").wait_for()
    await page.go_back()


async def a_continued_search_comes_back(page, bus, topic):
    await page.get_by_label("From").fill("-25m")
    await press(page, "Search")
    await says(page, "paused at its limit. 5 of 5")
    start = await page.get_by_label("From").input_value()
    assert re.fullmatch(r"[-\d]{10}T[:\d]{8}Z", start)
    async with page.expect_request(lambda it: f"from={start.replace(':', '%3A')}" in it.url):
        await press(page, "Continue")
    rows = await says(page, "paused at its limit. 10 of 10")
    saved = "can continue. 10 of 10"
    await open_a_result_and_go_back(page)
    assert await says(page, saved) == rows
    await bus.publish(topic, "later", "ada")
    copy = await page.context.new_page()
    await copy.goto(page.url)
    assert (await says(copy, saved), await copy.get_by_label("From").input_value()) == (rows, start)
    await press(copy, "Continue")
    assert len(set(await says(copy, "complete. 13 of 13"))) == 13
    await copy.close()

    await page.get_by_label("Key").fill("ada")
    await press(page, "Search")
    await says(page, "complete. 1 of 13")
    await page.go_back()
    assert await says(page, saved) == rows


async def a_tail_stays_a_tail(page, bus, topic):
    await page.goto(f"/topics/{topic}")
    await page.get_by_label("Key").fill("ben")
    await press(page, "Live tail")
    await says(page, "Following new records. 0 of 0")
    await bus.publish_many(topic, [b"x"] * 2, [b"ben", b"eve"])
    rows = await says(page, "Following new records. 1 of 2")
    await page.reload()
    assert await says(page, "Following new records. 1 of 2") == rows
    await press(page, "Stop")
    await bus.publish_many(topic, [b"x"] * 60, [b"ben"] * 60)
    await open_a_result_and_go_back(page)
    assert await says(page, "Stopped. 1 of 2") == rows
    await press(page, "Continue")
    unseen = "61 of 62 records matched. The topic is busy, so 10 matching records went by unseen"
    await says(page, f"Following new records. {unseen}")
    await press(page, "Stop")
    await says(page, f"Stopped. {unseen}")

    await page.goto(f"/topics/{topic}")
    await press(page, "Live tail")
    rows = await says(page, "Following new records")
    await page.reload()
    assert set(await says(page, "Following new records")) >= set(rows)


async def a_pasted_key_loses_its_spaces_and_a_typed_one_gets_a_hint(page, topic):
    await page.goto(f"/topics/{topic}")
    key, hint = page.get_by_label("Key"), page.get_by_text("begins or ends with a space")
    await key.fill("ada ")
    await key.press("Enter")
    await says(page, "complete. 0 of")
    assert await hint.is_visible()
    for keys in ("A", "X", "V"):
        await key.press(f"ControlOrMeta+{keys}")
    await key.press("Enter")
    await says(page, "complete. 1 of")
    assert not await hint.is_visible()


async def test_the_address_holds_a_search_and_a_tail(bus, http, topic, monkeypatch):
    monkeypatch.setattr(searching, "MAX_MATCHES", 5)
    monkeypatch.setattr(searching, "TAIL_SECONDS", 0.1)
    await bus.publish_many(topic, [b"x"] * 12, [b"%d" % n for n in range(12)])
    faults = []
    async with chromium() as browser:
        context = await browser.new_context(base_url=str(http.base_url))
        context.set_default_timeout(PATIENCE_MS)
        context.on("weberror", lambda error: faults.append(error.error))
        page = await context.new_page()
        await page.goto(f"/topics/{topic}")
        await a_continued_search_comes_back(page, bus, topic)
        await a_tail_stays_a_tail(page, bus, topic)
        await a_pasted_key_loses_its_spaces_and_a_typed_one_gets_a_hint(page, topic)
    assert faults == []
