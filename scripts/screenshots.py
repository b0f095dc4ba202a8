"""Renew the screenshots of the console in docs/operate/console, from three brokers and a small shop."""

from __future__ import annotations

import argparse
import asyncio
import tempfile
from pathlib import Path

import holdfast
from holdfast.chaos.browser import chromium
from holdfast.chaos.console import running_console
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.shop import running_shop

FOLDER = Path(__file__).resolve().parent.parent / "docs/operate/console"
_KEY = "customer-230"
#: The name, the address, the height and the theme of each screenshot.
SHOTS = (
    ("overview", "/", 778, "light"),
    ("group", "/groups/billing", 900, "dark"),
    ("routing", "/routing", 486, "light"),
    ("timeline", f"/timeline?key={_KEY}", 536, "light"),
)


async def _place_order(bus: holdfast.Client) -> None:
    """Give one key a short story: an order that billing cannot book, its routed copy, and a reminder."""
    await bus.publish("orders", {"order": 4711, "cents": 89_900, "currency": "XAU"}, _KEY)
    await bus.publish_later("mail", {"template": "review"}, _KEY, delay="3d", name="review-4711")
    await asyncio.sleep(3)


async def take(endpoints: list[str], url: str, seconds: float) -> None:
    """Run the shop until the plots have some history, then photograph the pages."""
    async with holdfast.connect(endpoints, context="") as bus, running_shop(bus):
        await asyncio.sleep(seconds)
        async with chromium() as browser:
            for name, address, height, theme in SHOTS:
                if name == "timeline":
                    await _place_order(bus)
                page = await browser.new_page(viewport={"width": 1240, "height": height}, color_scheme=theme)
                response = await page.goto(url + address)
                if response is None or not response.ok:
                    raise SystemExit(f"{address} failed: {await page.inner_text('main')}")
                if name == "timeline":
                    await page.get_by_text("Found since").wait_for()
                await page.screenshot(path=FOLDER / f"{name}.png")
                print(FOLDER / f"{name}.png")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=115.0, help="how long the shop runs first")
    seconds = parser.parse_args().seconds
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(Path(folder), cluster_id="shop", secure=False) as cluster,
        running_console(cluster.endpoints) as console,
    ):
        asyncio.run(take(cluster.endpoints, console.url, seconds))


if __name__ == "__main__":
    main()
