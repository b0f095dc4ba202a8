"""A tired person sends forms in Chromium: with a double click, after Back, and beside a colleague."""

from __future__ import annotations

import pytest

from holdfast import GroupDefinition
from holdfast.chaos.browser import chromium, find_chromium
from tests.console.e2e.browser_kit import PATIENCE_MS, expect, press, shows

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.not_with_secure("the pages of a secure cluster have a test of their own"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]


@pytest.fixture
async def page(http):
    async with chromium() as browser:
        opened = await browser.new_page(base_url=str(http.base_url))
        opened.set_default_timeout(PATIENCE_MS)
        yield opened


async def test_a_record_is_published_once_until_its_form_is_edited(page, bus, topic):
    await page.goto(f"/topics/{topic}/publish")
    await page.locator("[name=value]").fill("refund 17")
    await page.get_by_role("button", name="Publish", exact=True).dblclick()
    await shows(page, "The record was published")
    for value, message in (("refund 17", "it did not act again"), ("refund 18", "The record was published")):
        await page.go_back()
        await page.locator("[name=value]").fill(value)
        await press(page, "Publish")
        await shows(page, message)
    assert sorted([record.value async for record in bus.replay(topic)]) == [b"refund 17", b"refund 18"]


async def test_back_returns_to_all_that_was_typed_so_the_form_does_not_act_again(page, bus, topic):
    await page.goto(f"/topics/{topic}/publish")
    await page.locator("[name=key]").fill("ada")
    await page.locator("[name=value]").fill("refund 17")
    await press(page, "Publish")
    await shows(page, "The record was published")
    await page.go_back()
    await expect(page.locator("[name=key]")).to_have_value("ada")
    await shows(page, "--key ada")
    await press(page, "Publish")
    await shows(page, "it did not act again")
    assert [record.key async for record in bus.replay(topic)] == [b"ada"]


async def test_a_page_says_only_once_that_the_console_does_not_answer(page):
    await page.clock.install()
    await page.goto("/groups")
    await page.route("**/outage", lambda route: route.abort())
    await page.clock.fast_forward(5_000)
    await expect(page.locator("#outage")).to_contain_text("does not answer", timeout=PATIENCE_MS)
    await page.route("**/groups", lambda route: route.abort())

    while "does not answer" not in await page.locator("#offline").text_content():
        await page.clock.fast_forward(2_000)
    assert (await page.locator("body").inner_text()).count("The console does not answer") == 1


async def test_a_message_and_its_button_go_when_a_colleague_resumes_the_group(page, bus, topic):
    await bus.create_group(topic, GroupDefinition(topics=[topic]))
    await page.clock.install()
    await page.goto(f"/groups/{topic}/pause")
    await press(page, "Pause the group")
    await shows(page, "The group was paused")
    await bus.resume_group(topic)
    await page.clock.fast_forward(5_000)
    await expect(page.get_by_role("link", name="Pause", exact=True)).to_be_visible(timeout=PATIENCE_MS)
    await expect(page.locator("main")).not_to_contain_text("was paused", timeout=PATIENCE_MS)


async def test_a_refresh_of_the_audit_trail_keeps_what_is_typed_into_its_filter(page, bus, topic):
    await page.clock.install()
    await page.goto("/cluster/audit")
    await page.get_by_label("Who").fill("half typed")
    await page.get_by_label("Who").blur()
    await bus.create_topic(f"{topic}.new")
    await page.clock.fast_forward(5_000)
    await shows(page, f"topic:{topic}.new")
    await expect(page.get_by_label("Who")).to_have_value("half typed")
