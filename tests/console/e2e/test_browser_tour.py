"""Chromium follows the links and sends the forms of all pages, below a path prefix and at a phone's width.

The records come from an archive in an object store. If the tour misses a new page, let ``fill`` make the
state in which another page links to it.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import asynccontextmanager
from urllib.parse import urlsplit

import pytest
from fastapi.routing import iter_route_contexts

from holdfast import GroupDefinition, Nack, Retry
from holdfast.chaos.browser import chromium, find_chromium
from holdfast.chaos.s3.servers import FileServer
from holdfast.web import pages
from holdfast.web.pages import reading
from tests.support.archiving_broker import running
from tests.support.console import serve
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.not_with_secure("the console has no certificate"),
    pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh"),
]

PREFIX, WIDTH = "/tools/bus", 360
TOPIC, DEAD, COPIES, GROUP = (name + "W" * 50 for name in ("orders", "dead", "copies", "billing"))
#: What the tour types into the empty fields of these names.
TYPED = {
    "key": "ada",
    "value": "new",
    "where": "true",
    "from": "earliest",
    "name": "again",
    "since": "earliest",
}
#: Lists a page's addresses, also those that only a script follows.
ADDRESSES = """() => ["href", "src", "action", "formaction", "data-load", "data-follows"].flatMap((name) =>
  [...document.querySelectorAll(`[${name}]`)].map((it) =>
    [it.localName, new URL(it.getAttribute(name), location).href]))"""
BUTTONS = "main form button:not([type=button]):visible"


async def fill(site):
    """Archive a topic, and give the console a reason to offer each of its pages."""
    bus = site.bus
    await bus.create_topic(TOPIC, partitions=1, archive_after_ms=1)
    for topic in (DEAD, COPIES):
        await bus.create_topic(topic, partitions=1)
    await bus.publish_many(TOPIC, [b"\xff"] * 10, [b"ada", *(b"archived-%d" % n for n in range(9))])
    await site.archive(TOPIC)
    retry = Retry(attempts=9, initial=600, maximum=600)
    definition = GroupDefinition(topics=[TOPIC], ordering="key", retry=retry, dead_letter=DEAD)
    for group in (GROUP, "mail", "held"):
        await bus.create_group(group, definition)

    async def receive(group, count, **options):
        tokens = []
        while len(tokens) < count:
            tokens += [
                each.token for each in await bus.receive(group, count - len(tokens), wait=20, **options)
            ]
        return tokens

    endings = ("retry", "park", "reject") * 3
    tokens = await receive(GROUP, 9)
    await bus.settle(
        nacks=[Nack(token, "ValueError: bad", to) for token, to in zip(tokens, endings, strict=True)]
    )
    await bus.settle(await receive("mail", 10))
    await bus.start_replay("fix", "mail", start="earliest")
    await bus.settle(nacks=[Nack(*await receive("mail", 1, takes_replays=True), "ValueError: bad")])
    await bus.pause_group("held")
    await bus.set_route("copy", TOPIC, to=COPIES, where="key == 'ada'")
    await bus.set_schedule("nightly", TOPIC, b"report", every=86_400)
    await bus.publish_later(TOPIC, b"x", "ada", delay=3_600, name="cart")

    async def is_counted():
        summary = await bus.summary()
        return summary.topic_count >= 3 and len(summary.groups) >= 3

    await eventually(is_counted)


class Tour:
    """Visits each kind of address once, and notes what is wrong with the pages and their requests."""

    def __init__(self, page, root):
        self.page, self.root = page, root
        self.routes = list(iter_route_contexts(pages.router.routes))
        self.waiting, self.kinds, self.questions = [f"{root}/", f"{root}/sign-in"], set(), []
        self.served, self.faults, self.texts = set(), [], {}
        page.on("pageerror", lambda error: self.faults.append(f"{page.url}: {error}"))
        page.context.on("response", self._note)

    def route_of(self, address, method="GET"):
        path = urlsplit(address).path.removeprefix(PREFIX)
        return next(
            (it.path for it in self.routes if method in it.methods and it.path_regex.match(path)), path
        )

    def _note(self, response):
        method = response.request.method
        self.served.add((method, self.route_of(response.url, method)))
        # A form may be refused, because an earlier one has taken its records.
        if not response.url.startswith(f"{self.root}/") or response.status >= (
            400 if method == "GET" else 500
        ):
            self.faults.append(f"{method} {response.url}: {response.status}")

    async def follow_links(self):
        while self.waiting:
            address = self.waiting.pop(0)
            route, parts = self.route_of(address), urlsplit(address)
            verb = parts.path.rpartition("/")[2] if route.endswith(("{action}", "{change}")) else ""
            subject = parts.path if route in ("/groups/{name}", "/topics/{name}") else ""
            kind = (route, verb, subject, bool(parts.query), "offset=" in parts.query)
            if kind in self.kinds:
                continue
            self.kinds.add(kind)
            if route.endswith("/value"):
                assert (await self.page.request.get(address)).ok, address
                self.served.add(("GET", route))
                continue
            await self.page.goto(address)
            await self.look()
            await self.send_forms(address, "get", once=(route, verb))
            if await self.page.locator("main form[method=post]").count():
                self.questions.append(address)

    async def look(self):
        """Check the present page, and note its links."""
        page = self.page
        for part in await page.locator("[data-load]").all():
            await part.locator("> *").first.wait_for(state="attached")
        for tag, address in await page.evaluate(ADDRESSES):
            if not address.startswith(f"{self.root}/"):
                self.faults.append(f"{page.url} leads to {address}")
            elif tag == "a":
                self.waiting.append(address.partition("#")[0])
        if (width := await page.evaluate("document.documentElement.scrollWidth")) > WIDTH:
            self.faults.append(f"{page.url} is {width} px wide")
        route = self.route_of(page.url)
        self.texts[route] = self.texts.get(route, "") + await page.locator("main").inner_text()

    async def send_forms(self, address, method, once):
        """Press each button of a page's forms of one method, each on a fresh copy of the page."""
        page = self.page
        if (method, once) in self.kinds:
            return
        self.kinds.add((method, once))
        buttons = page.locator(BUTTONS)
        methods = await buttons.evaluate_all("(all) => all.map((it) => it.form.method)")
        for turn, at in enumerate(at for at, each in enumerate(methods) if each == method):
            if turn:
                await page.goto(address)
            await self.press(buttons.nth(at))
            await self.look()
            if method == "get" and await page.locator("main form[method=post]").count():
                self.questions.append(page.url)

    async def press(self, button):
        page, form = self.page, button.locator("xpath=ancestor::form")
        for field in await form.locator("input:visible, textarea:visible").all():
            name = await field.get_attribute("name")
            is_needed = await field.get_attribute("required") is not None
            if (name in TYPED or is_needed) and not await field.input_value():
                await field.fill(TYPED.get(name, "earliest"))
        if await form.get_attribute("data-stream") is None:
            async with page.expect_navigation():
                await button.click()
            return
        follows = await button.get_attribute("data-follow") is not None
        await button.click()
        if follows:
            await form.get_by_text("Following new records").wait_for()
        else:
            await form.locator("[data-stop]").wait_for(state="hidden")
        if await form.locator("[data-status].bad").count():
            self.faults.append(f"{page.url}: {await form.locator('[data-status]').inner_text()}")

    async def answer_questions(self):
        """Send the forms that change something, unless an earlier one has left them nothing to do."""
        # Single records go first, and what drops records goes last, so that most forms have something to do.
        for address in sorted(
            dict.fromkeys(self.questions), key=lambda it: ("offset=" not in it, "discard" in it)
        ):
            if (await self.page.request.get(address)).ok:
                await self.page.goto(address)
                await self.send_forms(address, "post", once=address)


@asynccontextmanager
async def archived_site(folder, monkeypatch):
    with FileServer(folder / "s3") as store:
        for name, value in store.environment.items():
            monkeypatch.setenv(name, value)
        async with running(folder / "data") as site:
            await site.set_archive(store.url)
            await fill(site)
            yield site, store


async def pages_say_that_the_store_is_down(tour, site, store, monkeypatch):
    page, address = tour.page, f"{tour.root}/topics/cold"
    await site.bus.create_topic("cold", partitions=1, archive_after_ms=1)
    await site.bus.publish("cold", "never read")
    await site.archive("cold")
    store.kill()
    with monkeypatch.context() as patch:
        patch.setattr(reading, "WAIT_SECONDS", 0.2)
        for path in ("", "?mode=search", "/0/0"):
            await page.goto(address + path)
            await (
                page.locator("[data-status]" if "?" in path else "main")
                .get_by_text("store may be down")
                .wait_for()
            )
    await asyncio.to_thread(store.start)
    await page.locator("pre", has_text="never read").wait_for()


async def test_every_page_works_below_a_prefix_on_a_phone_and_with_an_archive(tmp_path, monkeypatch):
    async with (
        archived_site(tmp_path, monkeypatch) as (site, store),
        serve(site.broker.client_address, path_prefix=PREFIX) as http,
        chromium() as browser,
    ):
        context = await browser.new_context(viewport={"width": WIDTH, "height": 800})
        context.set_default_timeout(60_000)
        page, idle = await context.new_page(), await context.new_page()
        tour = Tour(page, f"{str(http.base_url).rstrip('/')}{PREFIX}")
        # Only a page that stays open shows which addresses it polls.
        async with idle.expect_response("**/outage"):
            await idle.goto(f"{tour.root}/cluster/audit")
            await tour.follow_links()
        await idle.close()
        await tour.answer_questions()
        assert tour.faults == []
        assert [
            it.path for it in tour.routes if "GET" in it.methods and ("GET", it.path) not in tour.served
        ] == []
        assert re.search(r"\d\d:\d\d:\d\d", tour.texts["/cluster/audit"])
        label = page.get_by_role("navigation", name="Pages").get_by_text("Schedules")
        assert await label.evaluate("(it) => parseFloat(getComputedStyle(it).fontSize)") >= 12
        assert store.url in tour.texts["/cluster/archive"]
        assert "10 records" in tour.texts["/cluster/archive"]
        assert "archived-8" in tour.texts["/topics/{name}"]
        await pages_say_that_the_store_is_down(tour, site, store, monkeypatch)
