"""Follows the tasks of a real Celery worker through the console, from their ids to their cancellation."""

import asyncio

import pytest

from holdfast.chaos.browser import chromium, find_chromium
from holdfast.chaos.console import running_console
from tests.support.waiting import eventually_sync
from tests.tasks.e2e.celery_app import make_app
from tests.tasks.e2e.conftest import running, waiting

pytestmark = [
    pytest.mark.release,
    pytest.mark.timeout(600),
    pytest.mark.not_with_secure("the pages of a secure cluster have a test of their own"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

SECRET = "hunter2"


async def cancel_both(url, failing, queued, folder):
    """Cancel a waiting retry and a queued task, and leave a picture of each page in the folder."""
    from playwright.async_api import expect

    async with chromium() as browser:
        page = await browser.new_page(base_url=url, viewport={"width": 1366, "height": 800})
        page.set_default_timeout(90_000)
        main = page.locator("main")

        async def shows(name, text):
            await expect(main).to_contain_text(text, timeout=90_000)
            await page.wait_for_load_state()
            await page.screenshot(path=folder / f"{name}.png", full_page=True)
            assert name == "record" or SECRET not in await page.content()

        async def find(task_id):
            await page.goto("/timeline")
            await page.get_by_label("Key").fill(task_id)
            await page.get_by_role("button", name="Search").click()

        await page.goto("/groups")
        await shows("groups", "12 retrying")
        await main.get_by_role("link", name="celery.celery").click()
        await shows("group", "12 are retries of Celery tasks")
        await main.get_by_role("link", name="Show all").click()
        await shows("delayed", failing)
        await page.goto("/topics/celery.celery")
        await shows("topic", "mail ('ada@example.org', '***')")

        await find(failing)
        await shows("timeline", "1 delayed record")
        await expect(main.locator("td.key", has_text=failing)).to_have_count(3)
        await main.get_by_role("link", name="Cancel").click()
        await shows("cancel-retry", "Celery is not told")
        await page.get_by_role("button", name="Cancel the record").click()
        await shows("cancelled", "The delayed record was cancelled.")

        await find(queued)
        await shows("queued", "Cancel")
        await main.get_by_role("link", name="celery.idle[0]@0").click()
        await shows("record", "not delivered")
        await main.get_by_role("link", name="Cancel").click()
        await shows("cancel-queued", "Celery is not told")
        await page.get_by_role("button", name="Cancel the record").click()
        await shows("discarded", "The record was discarded.")


def test_a_failing_task_and_a_queued_task_are_found_by_their_ids_and_cancelled(bus, endpoint, tmp_path):
    arguments = {"args": ("ada@example.org", SECRET), "argsrepr": "('ada@example.org', '***')"}
    worker = ("celery", "-A", "celery_app", "worker", "--pool=solo", "--without-mingle")
    with (
        make_app(endpoint, tmp_path) as app,
        running(endpoint, *worker, TASK_FOLDER=str(tmp_path)),
        running_console([endpoint]) as console,
    ):
        failing, *others = (app.send_task("mail", **arguments) for _ in range(12))
        queued = app.send_task("mail", queue="idle", **arguments)
        eventually_sync(lambda: sum(b'"retries": 2' in it.value for it in bus.delayed("celery.celery")) == 12)
        asyncio.run(cancel_both(console.url, failing.id, queued.id, tmp_path))
        assert {each.name for each in bus.delayed("celery.celery")} == {each.id for each in others}
        assert waiting(bus, "celery.idle") == 0
        assert (failing.state, queued.state) == ("RETRY", "PENDING")
