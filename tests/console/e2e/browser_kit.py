"""Presses buttons and waits for texts in Chromium."""

from __future__ import annotations

PATIENCE_MS = 90_000


def expect(locator):
    from playwright import async_api

    return async_api.expect(locator)


async def loaded(page, element):
    """Wait for an element and then for its page's script, which runs after the elements are shown."""
    await element.wait_for()
    await page.wait_for_load_state()


async def press(page, name):
    button = page.get_by_role("button", name=name, exact=True)
    await loaded(page, button)
    await button.click()


async def shows(page, *texts):
    for text in texts:
        await expect(page.locator("main")).to_contain_text(text, timeout=PATIENCE_MS, use_inner_text=True)
    await page.wait_for_load_state()
