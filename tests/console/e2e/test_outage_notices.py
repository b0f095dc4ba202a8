"""In Chromium, an open page says when it is old or the cluster has no leader, whatever its reader does."""

from __future__ import annotations

import pytest

import holdfast
from holdfast.chaos.browser import chromium, find_chromium
from holdfast.chaos.processes import LocalCluster
from tests.support.console import serve

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.not_with_secure("the pages of a secure cluster have a test of their own"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

PATIENCE_MS = 60_000
#: Counts the elements that have the colour of a good state.
GREEN = """() => {
  const probe = document.body.appendChild(document.createElement("i"));
  probe.className = "good";
  const green = getComputedStyle(probe).color;
  probe.remove();
  return [...document.querySelectorAll("main *")].filter((it) => getComputedStyle(it).color === green).length;
}"""


async def says(page, selector, text):
    await page.locator(selector).filter(has_text=text).wait_for()


async def opened(context, address):
    page = await context.new_page()
    await page.goto(address)
    return page


async def test_every_page_says_that_two_of_three_brokers_are_down(tmp_path):
    with LocalCluster(tmp_path) as cluster:
        async with (
            serve(",".join(cluster.endpoints), timeout=1.0) as http,
            chromium() as browser,
            holdfast.connect(cluster.endpoints) as bus,
        ):
            await bus.create_topic("orders")
            member = await bus.join("billing", holdfast.GroupDefinition(topics=["orders"])).__aenter__()
            context = await browser.new_context(base_url=str(http.base_url))
            context.set_default_timeout(PATIENCE_MS)
            overview, groups, form = [await opened(context, it) for it in ("/", "/groups", "/routing/try")]
            await groups.locator(".badge.good").wait_for()
            assert await groups.evaluate(GREEN)
            await form.get_by_label("Condition").fill("json.total > 1")
            # This finds and selects the heading in one step, because an update may replace it at any time.
            await overview.evaluate("getSelection().selectAllChildren(document.querySelector('h1'))")
            await says(overview, "#offline", "Updates wait while text is selected")

            leader = (await bus.cluster_health()).leader_id
            for node_id in [leader, min(cluster.brokers.keys() - {leader})]:
                cluster.brokers[node_id].kill()
            await member.link.stop()  # An orderly leave would wait for a leader.
            for page in overview, groups, form:
                await says(page, "#outage", "The cluster has no leader, and 1 of 3 brokers answers")
                assert await page.evaluate(GREEN) == 0
            await says(overview, "h1", "The cluster is in trouble")
            assert await form.get_by_label("Condition").input_value() == "json.total > 1"
            assert "The cluster has no leader" in (await http.get("/groups")).text


async def test_an_update_keeps_a_field_and_a_missing_update_is_announced(bus, http):
    async with chromium() as browser:
        page = await browser.new_page(base_url=str(http.base_url))
        page.set_default_timeout(PATIENCE_MS)
        await page.clock.install()
        await page.goto("/cluster/audit")
        field = page.locator("main input[name=name]")
        await field.press_sequentially("topic:ord")
        await bus.create_topic("made-meanwhile")
        await page.clock.fast_forward(5_000)
        await says(page, "[data-live]", "made-meanwhile")
        await page.keyboard.type("ers")
        assert await field.input_value() == "topic:orders"

        await page.route("**/cluster/audit", lambda _: None)  # The request is never answered.
        await page.clock.fast_forward(16_000)
        await says(page, "#offline", "The next update is late. This page shows the last known state")
