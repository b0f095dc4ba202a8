"""Starts headless Chromium, for the console's test and its screenshots."""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from playwright.async_api import Browser

#: With these flags Chromium contacts no host by itself.
_FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)


def find_chromium() -> str | None:
    """Return the browser that the variable CHROMIUM names, or else the one on the PATH."""
    names = (os.environ.get("CHROMIUM", ""), "chromium", "chromium-browser", "google-chrome")
    return next(filter(None, map(shutil.which, names)), None)


@asynccontextmanager
async def chromium() -> AsyncIterator[Browser]:
    """Run a browser during the block.

    Raises:
        FileNotFoundError: none is installed.
    """
    from playwright.async_api import async_playwright  # noqa: PLC0415  (`make test` does not install it.)

    path = find_chromium()
    if path is None:
        raise FileNotFoundError("Chromium is not installed; run scripts/chromium.sh as root, or set CHROMIUM")
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=path, args=list(_FLAGS))
        try:
            yield browser
        finally:
            await browser.close()
