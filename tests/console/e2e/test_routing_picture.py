"""Measures the picture of topics, routes and groups in Chromium."""

from __future__ import annotations

from itertools import combinations, pairwise

import pytest

import holdfast
from holdfast import GroupDefinition
from holdfast.chaos.browser import chromium, find_chromium
from holdfast.chaos.console import running_console
from holdfast.chaos.processes import LocalCluster

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.not_with_secure("the pages of a secure cluster have a test of their own"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

LONG = "com.example.warehouse.europe.shipments"


async def add_chain(bus, *topics):
    """Connect new topics by routes, and let a group with a dead-letter topic read the last one."""
    last = topics[-1]
    for topic in (*topics, f"{last}.dead"):
        await bus.create_topic(topic, if_not_exists=True)
    for source, target in pairwise(topics):
        await bus.set_route(f"to-{target}", source, to=target)
    await bus.create_group(f"{last}-readers", GroupDefinition(topics=[last], dead_letter=f"{last}.dead"))


async def edges(page, selector):
    script = "all => all.map(each => each.getBoundingClientRect().toJSON())"
    return await page.locator(selector).evaluate_all(script)


def overlap(one, other):
    return all(
        one[low] < other[high] and other[low] < one[high] for low, high in (("x", "right"), ("y", "bottom"))
    )


async def check_picture(page, count):
    await page.goto("/routing")
    for width in (1920, 1400, 1100):
        await page.set_viewport_size({"width": width, "height": 900})
        (frame,), boxes = await edges(page, ".map"), await edges(page, ".map rect")
        assert len(boxes) == count
        assert (
            max(each["right"] for each in boxes + await edges(page, ".map .arrow")) <= frame["right"] <= width
        )
        assert not any(overlap(*pair) for pair in combinations(boxes, 2))
        assert all(
            name["right"] < box["right"]
            for name, box in zip(await edges(page, ".map .name"), boxes, strict=True)
        )
        # At its full size, a box is 48 pixels high. Its name must stay legible.
        assert boxes[0]["height"] >= (46 if width >= 1400 else 33)


@pytest.mark.release
async def test_the_picture_fits_the_window(tmp_path):
    with LocalCluster(tmp_path, size=1) as cluster, running_console(cluster.endpoints) as console:
        async with holdfast.connect(cluster.endpoints) as bus, chromium() as browser:
            page = await browser.new_page(base_url=console.url)
            await add_chain(bus, "orders", "large")
            await check_picture(page, 5)

            await add_chain(bus, *(f"{LONG}.step-{step}" for step in range(7)))
            for branch in ("W" * 40, "north", "south", "east", "west"):
                await add_chain(bus, f"{LONG}.step-2", branch)
            await check_picture(page, 40)
            names = await page.locator(".map .topic .name").all_inner_texts()
            assert len(set(names)) == len(names)
