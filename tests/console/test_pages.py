"""The pages, over the brokers' real services in this process."""

from __future__ import annotations

import asyncio
import html
import json
import re
import shlex
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest
import typer.main

import holdfast
from holdfast import Breaker, GroupDefinition, Nack, Retry
from holdfast.cli.app import app as command_line
from holdfast.client.model.error_text import with_traceback
from holdfast.client.transport.connection import Connection
from holdfast.errors import UnavailableError
from holdfast.testing import TestBus
from holdfast.v1.methods import Groups
from holdfast.web.app import create_app
from holdfast.web.settings import Settings
from tests.support.console import answer, events, hidden_fields, words

MARKUP = '<img src=x onerror="alert(1)">'
DEFINITION = GroupDefinition(
    topics=["orders"], ordering="key", retry=Retry(attempts=9, initial=600, maximum=600), dead_letter="dead"
)


def browser(app):
    transport, headers = httpx.ASGITransport(app), {"accept": "text/html"}
    return httpx.AsyncClient(transport=transport, base_url="http://localhost", headers=headers)


@pytest.fixture
async def world():
    bus = holdfast.connect("broker.invalid:7450")
    app = create_app(Settings(endpoints=[]), lambda token: bus)
    async with TestBus(bus, start=datetime(2020, 1, 1, tzinfo=UTC)) as test, bus, browser(app) as http:
        yield SimpleNamespace(test=test, bus=bus, http=http)


@pytest.fixture
async def shop(world):
    for topic in ("orders", "dead", "large"):
        await world.bus.create_topic(topic, partitions=1)
    await world.bus.create_group("billing", DEFINITION)
    return world


async def get(world, address, status=200, **query):
    response = await world.http.get(address, params=query or None)
    assert response.status_code == status, words(response.text)
    return response.text


async def test_the_picture_has_an_arrow_to_the_dead_letter_topic(shop):
    assert (await get(shop, "/routing", topic="orders")).count('<path class="arrow') == 2


async def test_the_vacuum_notice_ranks_below_the_problems_of_groups(shop, monkeypatch):
    health = await shop.bus.cluster_health()
    broker = replace(health.brokers[0], info=replace(health.info, needs_vacuum=True))
    monkeypatch.setattr(shop.bus, "cluster_health", AsyncMock(return_value=replace(health, brokers=[broker])))
    await shop.bus.publish("orders", b"1")
    await shop.test.advance(120)
    page = await get(shop, "/")
    assert page.index("Group billing is") < page.index("may still hold erased records")


async def test_busy_groups_do_not_hide_a_group_without_workers(shop):
    async with AsyncExitStack() as members:
        await shop.bus.publish_many("large", [b"1", b"2"])
        for name in ("a", "b", "c"):
            await shop.bus.create_group(name, GroupDefinition(topics=["large"], ordering="none"))
            await anext(aiter(await members.enter_async_context(shop.bus.join(name, max_in_flight=1))))
        await shop.test.advance(10)
        await shop.bus.publish("orders", b"1")
        await shop.test.advance(70)
        page = await get(shop, "/")
        assert page.index("Group billing is") < page.index("See what its records wait for")


async def test_a_long_job_is_shown_as_running_until_its_time_is_over(shop):
    await shop.bus.publish("orders", b"1", key="ada")
    async with shop.bus.join("billing", call_timeout=400) as member:
        await anext(aiter(member))
        await shop.test.advance(400)
        text = words(await get(shop, "/groups/billing"))
        assert "Running and waiting" in text
        assert "Discard" not in text
        for address in ("/", "/groups"):
            assert "on time" in await get(shop, address)
        await shop.test.advance(60)
        text = words(await get(shop, "/groups/billing"))
        assert "Stuck keys" in text
        assert "Discard" in text
        assert "on time" not in await get(shop, "/groups")


async def test_the_list_of_groups_does_not_wait_for_a_leader(shop, monkeypatch):
    await shop.bus.publish("orders", b"1", key="ada")
    async with shop.bus.join("billing"):
        await shop.test.advance(70)
        monkeypatch.setattr("holdfast.operations.checkup._DIAGNOSES_SECONDS", 0.01)
        monkeypatch.setattr(shop.bus, "diagnose_group", lambda *_, **__: asyncio.Event().wait())
        assert "behind</" in await asyncio.wait_for(get(shop, "/groups"), 20)


async def test_a_record_near_the_end_of_its_retention_is_shown_on_both_pages(shop):
    await shop.bus.change_topic("orders", retention_ms=100_000)
    await shop.bus.publish("orders", b"x")
    await shop.test.advance(55)
    assert "of the retention" not in await get(shop, "/") + await get(shop, "/groups/billing")
    await shop.test.advance(5)
    assert "Group billing may lose records of orders" in await get(shop, "/")
    assert "a record has used 60% of the retention of orders" in await get(shop, "/groups/billing")


async def test_a_group_that_may_lose_records_is_not_green_in_the_lists(shop):
    await shop.bus.change_topic("orders", retention_ms=60_000)
    await shop.bus.publish("orders", b"x")
    async with shop.bus.join("billing") as member:
        await anext(aiter(member))
        for seconds, state in ((35, "on time"), (10, "may lose records")):
            await shop.test.advance(seconds)
            for address in ("/", "/groups"):
                assert f">{state}</" in await get(shop, address)


def offsets(stream):
    rows = "".join(each["data"] for each in stream if each["event"] == "rows")
    return [int(each) for each in re.findall(r'href="/topics/orders/0/(\d+)"', rows)]


async def handle(world, verdicts):
    """Publish one record for each verdict, and have the group `billing` settle it so."""
    await world.bus.publish_many("orders", [b"x"] * len(verdicts), [b"%d" % n for n in range(len(verdicts))])
    async with world.bus.join("billing", name="worker-7") as member:
        records = aiter(member)
        for verdict in verdicts:
            await verdict(await anext(records))


@cache
def root_command():
    return typer.main.get_command(command_line)


def check_command(text):
    for part in text.split(" | "):
        command, (_, *arguments) = root_command(), shlex.split(part)
        context = command.make_context("holdfast", [], resilient_parsing=True)
        while hasattr(command, "commands"):
            command = command.get_command(context, arguments.pop(0))
        command.make_context("holdfast", arguments)


async def crawl(world, *first):
    """Return every page that links lead to, by address."""
    pages, waiting = {}, list(first)
    while waiting:
        address = waiting.pop()
        if (
            address not in pages
            and not address.startswith("/static")
            and not re.search("/value($|[?])", address)
        ):
            pages[address] = await get(world, address)
            waiting += map(html.unescape, re.findall(r'(?:href|data-load)="(/[^"#]*)', pages[address]))
    return pages


def check_commands(pages):
    found = {
        each for page in pages.values() for each in re.findall("<code data-command>(.*?)</code>", page, re.S)
    }
    for text in found:
        check_command(html.unescape(text))
    return found


@pytest.mark.quick
async def test_an_empty_cluster_has_every_page_and_suggests_real_commands(world):
    pages = await crawl(world, "/")
    assert {"/topics", "/groups", "/dead-letters", "/routing/try", "/cluster/audit"} <= pages.keys()
    assert "The cluster is healthy" in pages["/"]
    assert len(check_commands(pages)) >= 8


async def test_every_link_works_markup_stays_text_and_every_command_parses(shop):
    bus, text = shop.bus, MARKUP + "\u202e"
    await bus.set_route("large", "orders", to="large", where=f"key != '{MARKUP}'")
    await bus.publish("orders", {text: text}, text, headers={"note": text})
    await bus.publish("orders", b"\xff" + text.encode(), "-dash")
    await bus.publish("orders", b"-dash")
    await bus.publish_later("orders", text, text, delay=3600, name="later")
    await bus.set_schedule("hourly", "large", text, every=3600)
    async with bus.join("billing", name=MARKUP) as member:
        records = aiter(member)
        await (await anext(records)).park(error=text)
        await (await anext(records)).reject(text)
        await (await anext(records)).ack()
        await bus.start_replay("fix", "billing", start="earliest")
        await shop.test.settle()
        pages = await crawl(
            shop, "/", "/groups/billing/move?to=earliest", "/routing/try?topic=orders&where=true"
        )
    assert [address for address, page in pages.items() if "<img src=x" in page] == []
    assert [
        address
        for address, page in pages.items()
        if "\u202e" in re.sub("<(input|textarea).*", "", page, flags=re.S)
    ] == []
    for address in (
        "/",
        "/groups/billing",
        "/topics/orders",
        "/topics/orders/0/0/trail",
        "/dead-letters/dead",
    ):
        assert MARKUP in words(pages[address]), address
    assert len(check_commands(pages)) >= 20


async def test_below_a_path_prefix_every_address_has_it_and_values_stay_as_they_are(shop):
    await shop.bus.publish("orders", '<a href="/home">')
    async with browser(
        create_app(Settings(endpoints=[], path_prefix="/bus"), lambda token: shop.bus)
    ) as http:
        for path in (
            "",
            "/topics/orders",
            "/topics/orders/search",
            "/topics/orders/publish",
            "/topics/orders/0/0",
        ):
            page = (await http.get(f"/bus{path}")).raise_for_status().text
            assert set(re.findall(r'="(/[^/"]*)', page)) == {"/bus"}, path
        assert '<a href="/home">' in words(page)
        assert (await http.get("/bus/static/logo.svg")).status_code == 200
    for prefix, expected in (("/a/b/", "/a/b/"), ("//elsewhere.example", "/"), ('/"', "/")):
        response = await shop.http.post("/sign-out", headers={"x-forwarded-prefix": prefix})
        assert response.headers["location"] == expected


async def test_a_search_selects_by_key_condition_offset_and_time(shop):
    for number in range(10):
        when = datetime(2020, 1, 1, number, tzinfo=UTC)
        await shop.bus.publish("orders", {"n": number}, f"k{number % 2}", timestamp=when)
    for query, expected in (
        ({"key": "k1", "where": "json.n > 4"}, [5, 7, 9]),
        ({"from": "7", "to": "9"}, [7, 8]),
        ({"from": "1 Jan 2020 02:00", "to": "2020-01-01T04:00Z"}, [2, 3]),
        ({"from": "LATEST"}, []),
        ({"from": "99"}, []),
    ):
        stream = events(await get(shop, "/topics/orders/search", **query))
        assert offsets(stream) == expected, query
        assert "complete" in stream[-1]["data"]


async def test_a_search_by_key_shows_each_groups_outcome_and_last_error(shop):
    await shop.bus.create_group("idle", holdfast.GroupDefinition(topics="orders"))
    for value in (b"created", b"paid"):
        await shop.bus.publish("orders", value, "P-1")
    async with shop.bus.join("billing") as member:
        (await anext(aiter(member))).ack()
        (await anext(aiter(member))).reject(error="<b>no card</b>")
    page = await get(shop, "/topics/orders/search", key="P-1")
    assert "<b>" not in page
    shown = words("".join(each["data"] for each in events(page) if each["event"] == "rows"))
    assert re.search("created .* billing done idle not delivered .* paid .* billing dead", shown)
    assert re.search("billing dead .*<b>no card</b> idle not delivered", shown)
    assert "billing" not in await get(shop, "/topics/orders/search")


@pytest.mark.parametrize(
    ("address", "status", "cause"),
    [
        ("/topics/orders/search?from=01/02/2024", 400, "could be 1 February or 2 January"),
        ("/topics/orders/search?where=json.n >", 400, "column"),
        ("/topics/orders/search?from=5&to=2", 400, "before the start"),
        ("/topics/orders/search?partition=x", 400, "not a whole number"),
        ("/topics/orders/0/99999999999999999999999", 404, "there is no record"),
        ("/topics/%00", 400, "name"),
        ("/groups/nobody", 404, "nobody"),
        ("/groups?skip=-1", 400, "skip"),
        ("/groups/billing/move?to=5", 200, "choose one topic"),
        ("/groups/billing/move?to=5&topic=orders", 200, "offsets 0 to 0"),
        ("/groups/billing/move?to=noon", 200, "a relative time like 15m"),
        ("/dead-letters/dead/0/0", 404, "no dead letter"),
        ("/routing/try?topic=orders&where=(", 200, "column"),
    ],
)
async def test_bad_input_is_answered_with_its_cause(shop, address, status, cause):
    assert cause in words(await get(shop, address, status))


async def test_a_topic_counts_only_the_records_that_are_left(shop):
    await shop.bus.publish_many("orders", [b"1", b"2", b"3"], ["ada", "ben", "eve"])
    await shop.bus.erase("orders", "ada")
    assert "· 2 records ·" in words(await get(shop, "/topics/orders"))
    assert [topic.records for topic in (await shop.bus.summary("orders")).topics] == [2]


async def test_the_dead_letter_of_a_route_is_listed_with_its_route(shop):
    for topic in ("big", "big.dead"):
        await shop.bus.create_topic(topic, partitions=1)
    await shop.bus.set_route("big", "orders", to="big", where="json.cents > 5", dead_letter="big.dead")
    await shop.bus.publish("orders", "no JSON")
    await shop.bus.wait_for_route("big")
    assert "/dead-letters/big.dead" in await get(shop, "/dead-letters")
    assert "not JSON" in await get(shop, "/dead-letters/big.dead")
    assert "Route big" in words(await get(shop, "/dead-letters/big.dead/0/0"))


async def test_a_large_value_is_shown_in_part_and_downloaded_whole(shop):
    value = json.dumps(list(range(140_000))).encode()
    await shop.bus.publish_many("orders", [value] * 6)
    for view in ("json", "text", "bytes"):
        page = await get(shop, "/topics/orders/0/0", **{"as": view})
        assert "Only the beginning is shown" in page
        assert len(page) < 150_000
    assert "The latest 4 records" in await get(shop, "/topics/orders")
    response = await shop.http.get("/topics/orders/0/0/value")
    assert (response.content, response.headers["content-type"]) == (value, "application/octet-stream")


async def test_a_record_is_published_and_published_again_unchanged(shop):
    form = {"key": "ada", "value": "a\r\nb", "headers": "region=eu\r\n", "step": "publish"}
    refused = await answer(shop.http, "/topics/orders/publish", form | {"headers": "region"})
    assert (refused.status_code, 'value="ada"' in refused.text) == (400, True)
    await answer(shop.http, "/topics/orders/publish", form)
    await shop.bus.publish("orders", b"a\r\n\xff", b"\0", headers={"h": b"\xfe"})
    page = await get(shop, "/topics/orders/publish", partition=0, offset=1)
    await shop.http.post("/topics/orders/publish-again", data=hidden_fields(page))
    assert [(it.key, it.value, list(it.headers)) for it in shop.test.records("orders")] == [
        (b"ada", b"a\nb", [("region", b"eu")]),
        *[(b"\0", b"a\r\n\xff", [("h", b"\xfe")])] * 2,
    ]


async def test_a_move_is_previewed_and_changes_nothing_before_it_is_confirmed(shop):
    await handle(shop, [lambda record: record.ack()] * 5)
    await shop.bus.publish_many("orders", [b"new"] * 2)
    assert "2 unsettled records would be skipped" in words(
        await get(shop, "/groups/billing/move", to="latest")
    )
    page = await get(shop, "/groups/billing/move", to="2", topic="orders")
    assert "3 records would be delivered again" in words(page)
    assert "holdfast group seek billing --to 2 --topic orders" in words(page)
    assert (await shop.bus.lag("billing"))[0].records == 2
    former = str(await shop.bus.group_position("billing"))
    assert former not in words(page), "a seek to that position would be no exact undo"
    assert "Failed and parked records that are not skipped run again" in words(page)
    done = await shop.http.post("/groups/billing/move", data=hidden_fields(page), follow_redirects=True)
    assert (await shop.bus.lag("billing"))[0].records == 5
    way_back = html.unescape(re.search(r'href="([^"]*)">See the way back', done.text)[1])
    page = (await shop.http.get(way_back)).text
    assert "This undo brings back 0 skipped records, and repeats 0 settled records" in words(page)
    assert "would be skipped" not in words(page)
    await shop.http.post("/groups/billing/move", data=hidden_fields(page))
    assert str(await shop.bus.group_position("billing")) == former
    page = (await shop.http.get(way_back)).text
    assert ("was done already" in words(page), "Seek the group" in words(page)) == (True, False)


async def test_an_undo_that_a_colleague_has_done_since_the_question_reports_no_success(shop):
    await shop.bus.publish("orders", "skipped")
    back = replace(await shop.bus.group_position("billing"), undo_id=7)
    await shop.bus.seek_group("billing", None, "latest", undo_id=7)
    page = await get(shop, "/groups/billing/move", to=str(back))
    await shop.bus.seek_group("billing", None, back)
    done = await shop.http.post("/groups/billing/move", data=hidden_fields(page), follow_redirects=True)
    assert "The question is out of date" in words(done.text)


async def test_the_question_names_the_group_whose_undo_a_move_would_use_up(shop):
    await shop.bus.create_group("Mail", GroupDefinition(topics="orders"))
    back = str(replace(await shop.bus.group_position("Mail"), undo_id=7))
    await shop.bus.delete_group("Mail", undo_id=7)
    assert "undo of the deleted group 'Mail'" in words(await get(shop, "/groups/billing/move", to=back))
    await shop.bus.create_group("Mail", GroupDefinition(topics="orders"))
    page = words(await get(shop, "/groups/billing/move", to=back))
    assert ("undo of group 'Mail'" in page, "Seek the group" in page) == (True, False)


async def test_the_preview_of_a_move_counts_and_shows_only_what_the_filter_lets_through(shop):
    await shop.bus.create_topic("mixed", partitions=1)
    await shop.bus.publish_many("mixed", [b"x"] * 3, ["unwanted", "chosen", "unwanted"])
    await shop.bus.create_group("picky", holdfast.GroupDefinition(topics="mixed", where="key == 'chosen'"))
    await shop.bus.seek_group("picky", None, "latest")
    page = words(await get(shop, "/groups/picky/move", to="earliest"))
    assert "1 record would be delivered again" in page
    assert ("chosen" in page, "unwanted" in page) == (True, False)


async def test_a_move_by_event_time_warns_of_late_events_and_one_by_append_time_includes_them(shop):
    moment = shop.test.clock.now()
    await shop.test.advance(61)
    await shop.bus.publish("orders", "late", timestamp=moment.replace(year=2000))
    await shop.bus.seek_group("billing", None, "latest")
    page = await get(shop, "/groups/billing/move", to=moment.isoformat(), time_basis="record")
    assert "skips up to 1 record" in words(page)
    assert "--time-basis record" in words(page)
    assert "imported history" in words(await get(shop, "/groups/billing/move", to=moment.isoformat()))
    page = await get(shop, "/groups/billing/move", to=moment.isoformat(), time_basis="append")
    assert "1 record would be delivered again" in words(page)
    await shop.http.post("/groups/billing/move", data=hidden_fields(page))
    assert (await shop.bus.lag("billing"))[0].records == 1


async def test_a_parked_record_is_discarded_after_a_question(shop):
    await handle(shop, [lambda record: record.park(error="wait")])
    place = {"topic": "orders", "partition": 0, "offset": 0}
    pages = [await get(shop, "/groups/billing/parked", **place, discard=1) for _ in range(2)]
    assert len(await shop.bus.retries("billing")) == 1
    for page, done in zip(pages, ("discarded", "unchanged"), strict=True):
        response = await shop.http.post("/groups/billing/parked", data=hidden_fields(page))
        assert response.headers["location"] == f"/groups/billing?done={done}"


@pytest.mark.parametrize(
    ("address", "query", "said"),
    [
        ("parked", {"topic": "orders", "partition": 0, "offset": 0, "discard": 1}, "An answer was lost"),
        ("errors/discard", {"last_error": "wait"}, "The action took at least 0 records."),
    ],
)
async def test_an_action_whose_answer_was_lost_says_so(shop, monkeypatch, address, query, said):
    await handle(shop, [lambda record: record.park(error="wait")])
    page, call = await get(shop, f"/groups/billing/{address}", **query), Connection.call

    async def twice(self, method, request, timeout=None, tries=None, **options):
        if method in (Groups.Restore, Groups.ResolveRecord):
            await call(self, method, request, timeout)
            tries.uncertain = True
        return await call(self, method, request, timeout, tries, **options)

    monkeypatch.setattr(Connection, "call", twice)
    response = await shop.http.post(f"/groups/billing/{address}", data=hidden_fields(page))
    assert said in words((await shop.http.get(response.headers["location"])).text)


async def test_each_button_of_a_stuck_record_does_what_it_says(shop):
    error = with_traceback("short", ValueError(), f"the whole text {MARKUP}")
    await handle(shop, [lambda record: record.nack(error=error)] * 3)
    group = await get(shop, "/groups/billing")
    assert error.traceback in words(group)
    for offset, action in enumerate(("retry", "dead-letter", "discard")):
        address = re.search(f'href="([^"]*/stuck/{action}[^"]*offset={offset})"', group)[1]
        page = await get(shop, html.unescape(address))
        assert check_commands({address: page})
        await shop.http.post(address.partition("?")[0], data=hidden_fields(page))
    assert [(each.offset, each.due_at.minute) for each in await shop.bus.retries("billing")] == [(0, 0)]
    letter = words(await get(shop, "/dead-letters/dead/0/0"))
    assert error.traceback in letter
    assert "orders[0]@1" in letter


async def test_the_records_behind_a_stuck_key_are_not_counted_as_0_without_a_worker(shop):
    await handle(shop, [lambda record: record.nack(error="no")])
    await shop.bus.publish("orders", b"x", b"0")
    await shop.test.advance(5)
    group = words(await get(shop, "/groups/billing"))
    assert "No worker is running" in group
    assert "Retry now" in group
    assert "Holds up" not in group


async def test_a_due_retry_is_not_shown_as_due_now_while_a_breaker_rests(shop):
    @shop.test.subscriber("orders", group="mail", ordering="key", breaker=Breaker(failures=3, rest=300))
    async def mail(order: bytes):
        raise ConnectionError

    await shop.test.settle()
    await shop.bus.publish_many("orders", [b"x"] * 3, ["a", "b", "c"])
    await shop.test.advance(30)
    assert 'data-label="Next try">when the breaker allows<' in await get(shop, "/groups/mail")


async def test_timers_are_searched_paged_paused_and_run(shop):
    for number in range(52):
        await shop.bus.publish_later("orders", b"x", f"k{number}", delay=60, name=f"cart-{number}")
        await shop.bus.set_schedule(f"s{number:02}", "large", b"tick", every=600)

    async def carts(address="/routing/timers", **query):
        return re.findall(r"cart-(\d+)", words(await get(shop, address, **query)))

    assert await carts(name="cart-51") == await carts(key="k51") == ["51"]
    first = await get(shop, "/routing/timers", topic="orders")
    more_schedules, more_delayed = map(html.unescape, re.findall('href="([^"]*)">Next', first))
    assert await carts(more_delayed) == ["50", "51"]
    for change in ("pause", "run"):
        await answer(shop.http, f"/routing/timers/s51/{change}")
    await shop.test.settle()
    assert "paused Run now Resume 51 to 52 of 52" in words(await get(shop, more_schedules))
    assert len(shop.test.records("large")) == 1


async def test_the_audit_trail_shows_former_values_and_undo_commands(shop):
    await shop.bus.change_topic("orders", retention_ms=3_600_000)
    await shop.bus.set_route("r", "orders", to="large", where="json.a == '<b>'")
    shown = words(await get(shop, "/cluster/audit", name="orders"))
    assert "retention: none -> 1h holdfast topic update orders --retention none" in shown
    assert "route:r" not in shown
    assert "&lt;b&gt;" in await get(shop, "/cluster/audit")


async def test_dead_letters_are_grouped_and_each_action_covers_only_its_own(shop):
    errors = [
        "mailbox 17 is full",
        "mailbox 18 is full",
        "timeout",
        "no such user 'u1'",
        "no such user 'u2'",
    ]
    await handle(shop, [lambda record, error=error: record.reject(error) for error in errors])

    async def left():
        return [letter.offset async for letter in shop.bus.dead_letters("dead")]

    listed = await get(shop, "/dead-letters/dead")
    links = {
        html.unescape(each) for each in re.findall(r'href="(/dead-letters/dead/\w+\?[^"]*error[^"]*)', listed)
    }
    assert len(links) == 6
    page = await get(shop, next(each for each in links if "redrive" in each and "mailbox" in each))
    assert "Redrive 2 dead letters?" in words(page)
    assert await left() == [0, 1, 2, 3, 4]
    form = hidden_fields(page) | {"rate": "500"}
    stream = events((await shop.http.post("/dead-letters/dead/redrive", data=form)).text)
    assert ("Redriven: 2 dead letters" in stream[-1]["data"], await left()) == (True, [2, 3, 4])
    assert "redriven as orders[0]@5" in words(await get(shop, "/topics/orders/0/0/trail"))
    assert "Only for group billing" in words(await get(shop, "/topics/orders/0/5"))
    assert words(await get(shop, "/topics/orders")).count("redriven copy") == 2
    page = await get(shop, next(each for each in links if "discard" in each and "user" in each))
    await shop.http.post("/dead-letters/dead/discard", data=hidden_fields(page))
    assert await left() == [2]
    assert (await answer(shop.http, "/dead-letters/dead/discard", {"limit": ""})).status_code == 400
    page = await get(shop, "/dead-letters/dead/redrive", partition=0, offset=2)
    await shop.http.post("/dead-letters/dead/redrive", data=hidden_fields(page))
    assert await left() == []


def colour_of_diagnosis(page):
    return re.search(r'class="note diagnosis (\w+)"', page)[1]


@pytest.mark.parametrize(
    "error", [holdfast.RetryLater(1, "429"), holdfast.ParkRecord(1, "429"), OSError("429")]
)
async def test_postponed_records_look_like_waits_and_failures_do_not(shop, error):
    @shop.test.subscriber("orders", group="embed", ordering="none", concurrency=1)
    async def embed(number: int):
        await shop.bus.clock.sleep(5)
        raise error

    await shop.bus.publish_many("orders", range(20))
    await shop.test.advance(62)  # By then, some postponed records have been due for long.
    page, fails = await get(shop, "/groups/embed"), isinstance(error, OSError)
    assert colour_of_diagnosis(page) == ("bad" if fails else "wait")
    for sign in ('class="error', "badge warn", '<strong class="warn"', "0 parked"):
        assert (sign in page) == fails, sign
    for sign in ("postpone their records", "Running and waiting", ">postponed<", "<dt>Postponed"):
        assert (sign in page) != fails, sign


async def test_counts_from_a_sample_of_the_retries_are_lower_bounds(shop, monkeypatch):
    monkeypatch.setattr("holdfast.web.pages.groups._MAX_GATHERED", 4)
    monkeypatch.setattr("holdfast.web.pages.groups._SAMPLE", 3)
    monkeypatch.setattr("holdfast.web.pages.groups._MAX_STUCK", 1)

    @shop.test.subscriber("orders", group="g", ordering="none")
    async def work(value: int) -> None:
        raise holdfast.ParkRecord(600, "quiet hours") if value < 4 else holdfast.ParkRecord(None, "bad")

    await shop.bus.publish_many("orders", range(4))
    await shop.test.advance(1)
    page = words(await get(shop, "/groups/g"))
    assert ("Postponed 4 by their handlers" in page, "at least 4" in page.lower()) == (True, False)
    await shop.bus.publish_many("orders", range(4, 9))
    await shop.test.advance(1)
    page = words(await get(shop, "/groups/g"))
    assert "Retries 9 at least 3 postponed, 9 parked" in page
    assert "At least 3 postponed records" in page
    assert "These tables cover only 4 of 9 records" in page


async def test_only_the_options_that_differ_from_their_defaults_are_unfolded(shop):
    await shop.bus.create_group("g", GroupDefinition(topics="orders", ordering="none", fair_by="tenant"))
    page = await get(shop, "/groups/g")
    shown, folded = (re.findall(r">(\w+)</dt>", it) for it in page.split('id="options"')[1].split("<details"))
    assert shown == ["topics", "ordering", "fair_by"]
    assert {"max_unacked", "ack_timeout"} < set(folded)
    assert colour_of_diagnosis(page) == "good"


async def test_the_page_of_a_group_says_why_records_came_again(shop):
    await handle(shop, [lambda record: record.ack()] * 3)
    await shop.bus.seek_group("billing", "orders", "earliest")
    assert "3 deliveries were repeated because a seek" in words(await get(shop, "/groups/billing"))


async def test_the_page_of_a_group_does_not_present_a_returned_prefetch_as_failures(shop):
    await shop.bus.create_group("mail", GroupDefinition(topics="orders", start="earliest"))
    await shop.bus.publish_many("orders", [b"x"] * 3, ["key"] * 3)
    first, *_ = await shop.bus.receive("mail", 10, wait=5)
    await shop.bus.settle(nacks=[Nack(first.token)])
    shown = words(await get(shop, "/groups/mail"))
    assert "because a call failed or asked for a wait" in shown
    assert "have not failed" in shown


async def test_a_replay_is_started_followed_paused_and_cancelled(shop):
    await handle(shop, [lambda record: record.ack()] * 3)
    assert (await answer(shop.http, "/groups/billing/replay", {"name": "fix"})).status_code == 400
    await answer(shop.http, "/groups/billing/replay", {"name": "fix", "from": "earliest", "rate": "5"})
    assert "0 of 3 records handled, 0 filtered, 0 dead, 0 missed" in words(await get(shop, "/groups/billing"))
    await answer(shop.http, "/replays/fix/pause")
    assert (await shop.bus.replay_info("fix")).state == "paused"
    await answer(shop.http, "/replays/fix/resume")
    assert ((it := await shop.bus.replay_info("fix")).state, it.rate) == ("running", 5)
    await answer(shop.http, "/replays/fix/cancel")
    assert await shop.bus.replays() == []


async def test_a_condition_is_tried_and_a_delayed_record_is_cancelled(shop):
    await shop.bus.publish_many("orders", [{"n": 1}, {"n": 2}, {"n": 3}, b"no JSON"])
    tried = words(await get(shop, "/routing/try", topic="orders", where="json.n > 1"))
    assert "Match 2 Do not match 1 Errors 1" in tried
    await shop.bus.publish_later("orders", b"x", delay=60, name="cart")
    assert "cart" in await get(shop, "/routing/timers")
    await answer(shop.http, "/routing/timers/cancel?topic=orders&name=cart")
    assert await shop.bus.delayed("orders") == []


async def test_many_groups_are_paged_and_filtered(shop):
    await asyncio.gather(*(shop.bus.create_group(f"g{number:02}", DEFINITION) for number in range(60)))
    assert "51 to 61 of 61" in words(await get(shop, "/groups", skip=50))
    assert "1 to 10 of 10" in words(await get(shop, "/groups", q="G5"))
    assert "6 of 61 groups" in words(await get(shop, "/routing"))


async def test_without_brokers_a_page_retries_and_an_action_does_not():
    def connect(token):
        raise UnavailableError("no broker answers")

    async with browser(create_app(Settings(endpoints=[]), connect)) as http:
        page, action = await http.get("/groups"), await http.post("/groups/billing/move")
    assert (page.status_code, "data-retry" in page.text) == (503, True)
    assert (action.status_code, "data-retry" in action.text) == (503, False)


async def test_failing_conditions_show_until_they_are_corrected():
    bus = holdfast.connect("broker.invalid:7450")
    app = create_app(Settings(endpoints=[]), lambda token: bus)
    async with TestBus(bus, start=datetime.now(UTC)) as test, bus, browser(app) as http:
        world = SimpleNamespace(http=http)

        async def define(where):
            await bus.set_route(
                "big", "orders", to="large", where=where, start="earliest", on_filter_error="skip"
            )
            await bus.put_group("fraud", GroupDefinition(topics="orders", where=where))

        for topic in ("orders", "large"):
            await bus.create_topic(topic, partitions=1)
        await bus.publish("orders", {"amount": "199.99"})
        await define("json.amount > 1")
        await bus.receive("fraud")
        await test.advance(1)
        overview = words(await get(world, "/"))
        assert "Route big fails" in overview
        assert "The filter of group fraud fails" in overview
        search = await get(world, "/topics/orders/search", where="json.amount > 1 || key == 1")
        assert "never true" in search
        for page in (overview, search, await get(world, "/groups/fraud")):
            assert "failed on 1 record, last on orders[0]@0" in page
        assert re.search(r"Last error, <time .*orders\[0\]@0", await get(world, "/routing"))
        await define("double(json.amount) > 1")
        await bus.restore_parked("fraud", discard=True)
        assert "The cluster is healthy" in await get(world, "/")
        assert 'class="error' not in await get(world, "/routing")


async def test_a_start_time_that_retention_removed_shows_in_the_api_and_before_a_move(shop):
    await shop.bus.change_topic("orders", retention_ms=60_000)
    await shop.bus.publish("orders", "gone")
    await shop.test.advance(200)
    await shop.bus.publish("orders", "kept")
    start = "2020-01-01T00:00:00Z"
    page = json.loads(await get(shop, "/v1/topics/orders/records", start=start))
    assert (len(page["records"]), page["missed"]) == (1, 1)
    assert "missed" not in await get(shop, "/v1/topics/orders/records", start=page["next"])
    events = await get(shop, "/v1/topics/orders/records", start=start, end="latest", follow=True)
    assert "event: missed" in events
    assert "Retention has already removed 1 record" in await get(shop, "/groups/billing/move", to=start)


async def test_the_overview_warns_before_retries_pause_a_partition(shop):
    await shop.bus.create_group("g", GroupDefinition(topics=["orders"], ordering="none", max_retrying=4))

    @shop.test.subscriber("orders", group="g", ordering="none")
    async def fail(record: holdfast.Record) -> None:
        raise holdfast.RetryLater(600)

    for warns in (False, True):
        await shop.bus.publish("orders", "x")
        await shop.test.advance(60)
        assert ("(max_retrying). The partition pauses at 4." in words(await get(shop, "/"))) == warns


async def test_the_overview_asks_for_one_diagnosis_of_a_troubled_group(shop, monkeypatch):
    await shop.bus.publish("orders", "x")
    (received,) = await shop.bus.receive("billing")
    await shop.bus.settle(nacks=[Nack(received.token, "bad")])
    monkeypatch.setattr(shop.bus, "diagnose_group", asked := AsyncMock(wraps=shop.bus.diagnose_group))
    await get(shop, "/")
    assert asked.await_count == 1


async def test_workers_that_wait_for_a_load_are_not_called_missing(shop, monkeypatch):
    await shop.bus.publish("orders", "x")
    (received,) = await shop.bus.receive("billing")
    await shop.bus.settle(nacks=[Nack(received.token, "bad")])
    await shop.test.advance(120)
    found = replace(await shop.bus.diagnose_group("billing"), stuck=0)
    assert (await shop.bus.group("billing")).members == ()

    for members in (0, 2):
        diagnosis = replace(found, bottleneck="loading" if members else "no members", members=members)
        monkeypatch.setattr(shop.bus, "diagnose_group", AsyncMock(return_value=diagnosis))
        overview, page = words(await get(shop, "/")), words(await get(shop, "/groups/billing"))
        assert ("delete the group if nobody needs it" in overview) == (not members)
        assert ("No worker is running" in page) == (not members)
    assert "2 workers will go on after that" in page


async def test_a_groups_page_looks_up_the_topic_of_its_records_once(shop, monkeypatch):
    await shop.bus.publish_many("orders", ["first", "second", "third"], ["a", "b", "c"])
    await shop.bus.settle(nacks=[Nack(each.token, "bad") for each in await shop.bus.receive("billing", 3)])
    monkeypatch.setattr(shop.bus, "topic", asked := AsyncMock(wraps=shop.bus.topic))
    assert "third" in await get(shop, "/groups/billing")
    assert asked.await_count == 1


async def test_missed_records_show_on_the_groups_page_and_for_a_day_in_the_overview(shop):
    await shop.bus.publish("orders", "gone")
    await shop.bus.delete_topic("orders")
    assert "has missed 1 record, last in orders at 2020-01-01" in await get(shop, "/groups/billing")
    await shop.test.advance(60)
    assert "Group billing has missed records" in words(await get(shop, "/"))
    await shop.test.advance(25 * 3600)
    assert not (await shop.bus.summary(failures_only=True)).recent_losses


async def test_dead_letters_name_their_route_as_its_owner_does(shop):
    await shop.bus.set_route("big", "orders", to="large", where="json.amount > 1", dead_letter="dead")
    await shop.bus.publish("orders", {"amount": "2"})
    await shop.test.advance(1)
    page = words(await get(shop, "/dead-letters/dead", group="_route/big"))
    assert "of route big" in page
    assert "Failed in route big" in page


async def test_a_schema_refuses_http_records_and_its_page_shows_them(shop):
    assert "has no schema" in await get(shop, "/topics/orders/schema")
    await shop.bus.set_schema("orders", {"title": MARKUP, "additionalProperties": {"type": "integer"}})
    refused = await shop.http.post("/v1/topics/orders/records", json={MARKUP: "1"}, headers={"accept": "*/*"})
    assert refused.status_code == 400
    assert "rule: type" in refused.text
    page = await get(shop, "/topics/orders/schema")
    assert "<img src=x" not in page
    assert "are refused Violations 1" in words(page)
    assert MARKUP in words(page)
    assert "no version 2" in await get(shop, "/topics/orders/schema", version=2)


async def test_the_archive_page_shows_what_waits_and_what_fails(shop):
    assert "No archive yet" in await get(shop, "/cluster/archive")
    await shop.bus.set_archive(f"/{MARKUP}")
    await shop.bus.change_topic("orders", archive_after_ms="10s")
    await shop.bus.publish("orders", b"1")
    shop.test._broker.bucket.down = True
    await shop.test.advance(30)
    page = await get(shop, "/cluster/archive")
    assert "<img src=x" not in page
    assert re.search("Archiving fails.* the store is down.* orders 10 ?s 0 0 B 1 for", words(page))
    assert "/cluster/archive" in await get(shop, "/")
    assert "archived after 10" in await get(shop, "/topics/orders")


@pytest.mark.parametrize(("action", "letters"), [("discard", 0), ("dead-letter", 40)])
async def test_an_action_on_an_error_covers_the_counted_records_and_no_others(shop, action, letters):
    errors = [f"HTTP 400 for order {n}" for n in range(40)] + ["HTTP 503 for order 7"]
    await handle(shop, [lambda record, error=error: record.nack(error=error) for error in errors])
    assert "40 records with an error like this Retry all" in words(await get(shop, "/groups/billing"))
    address = f"/groups/billing/errors/{action}"
    question = await get(shop, address, last_error="HTTP 400 for order #")
    assert "40 records?" in question
    await shop.test.advance(1)
    await shop.bus.publish("orders", b"x", key="late")
    async with shop.bus.join("billing") as member:
        await (await anext(aiter(member))).nack(error=errors[0])
    assert (await shop.http.post(address, data=hidden_fields(question))).status_code == 303
    assert [it.offset for it in await shop.bus.retries("billing")] == [40, 41]
    assert len(shop.test.dead_letters("dead")) == letters


async def test_the_lists_of_stuck_records_and_dead_letters_label_key_and_tenant(world):
    for topic in ("orders", "dead"):
        await world.bus.create_topic(topic, partitions=1)
    await world.bus.create_group("billing", replace(DEFINITION, fair_by="customer"))
    for key, customer in (("5", "acme"), ("7", MARKUP)):
        await world.bus.publish("orders", b"x", key, headers={"customer": customer})
    async with world.bus.join("billing") as member:
        records = aiter(member)
        await (await anext(records)).park(error="no")
        await (await anext(records)).reject("never")
    assert "orders[0]@0 acme 5 x parked" in words(await get(world, "/groups/billing"))
    assert f"Key 7 Tenant {MARKUP}" in words(await get(world, "/dead-letters/dead"))


async def test_a_groups_page_shows_the_dead_letters_that_its_pattern_skipped(world):
    await world.bus.create_topic("orders.dead", partitions=1)
    await world.bus.publish("orders.dead", "bad", headers={"holdfast-dead-nested": "orders.dead"})
    assert not await world.bus.receive("audit", wait=0, definition=GroupDefinition(patterns=["orders.*"]))
    await world.test.advance(1)
    assert "skipped 1 nested dead letter, last in orders.dead" in (await world.http.get("/groups/audit")).text


async def test_a_groups_page_shows_its_retry_policy_and_its_options(shop):
    text = words(await get(shop, "/groups/billing"))
    assert "Failed records are tried 9 times, after 10m, then go to dead." in text
    for option in ("ordering key", "dead_letter dead", "ack_timeout 30s", "rate_limit none"):
        assert option in text


async def test_the_navigation_names_topics_and_schedules_and_marks_the_present_page(shop):
    for address, name in (
        ("/timeline", "Topics"),
        ("/routing/try", "Routing"),
        ("/routing/timers", "Schedules"),
    ):
        navigation = re.search('<nav aria-label="Pages">.*?</nav>', await get(shop, address), re.S)[0]
        assert re.findall(r'aria-current="page">.*?<span>(\w+)', navigation) == [name]


async def test_the_timeline_ends_with_the_delayed_records_of_its_key(shop):
    await shop.bus.publish("orders", "placed", key="ada")
    await shop.bus.publish_later("orders", MARKUP, key="ada", delay=600, name="expire-1")
    stream = events(await get(shop, "/timeline/search", key="ada", since="earliest"))
    placed, delayed = (each["data"] for each in stream if each["event"] == "rows")
    assert "placed" in placed
    assert "The record expire-1 is due" in words(delayed)
    assert MARKUP not in delayed
    assert "1 delayed record" in stream[-1]["data"]


async def test_each_page_says_which_cluster_its_commands_are_for(shop):
    async with browser(create_app(Settings(endpoints=["a:1", "b:2"]), lambda token: shop.bus)) as http:
        assert "commands are for the cluster at a:1,b:2." in (await http.get("/groups")).text
    async with browser(create_app(Settings(endpoints=["a:1"], tls=True), lambda token: shop.bus)) as http:
        for_strangers = (await http.get("/sign-in")).text
        assert "commands are for the cluster that it shows" in for_strangers
        assert "a:1" not in for_strangers


async def test_a_key_within_its_retry_policy_is_not_called_stuck_in_its_first_minute(shop):
    await handle(shop, [lambda record: record.nack(error="not yet")])
    for seconds, heading in ((45, "Retrying keys"), (30, "Stuck keys")):
        await shop.test.advance(seconds)
        assert f"<h2>{heading}</h2>" in await get(shop, "/groups/billing")
