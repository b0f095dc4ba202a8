"""A form acts once, and only on what its question showed."""

from __future__ import annotations

import asyncio
import base64
import html
import re
import zlib
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import parse_qsl, urlsplit

import pytest
from fastapi.routing import iter_route_contexts

from holdfast import Nack
from holdfast.errors import DeadlineExceededError, NoLeaderError, OutcomeUnknownError
from holdfast.web.app import create_app
from holdfast.web.pages import shown_places
from holdfast.web.pages.sent_forms import SentForms
from holdfast.web.settings import Settings
from tests.console.kit import DEFINITION, browser, console
from tests.support.console import answer, hidden_fields, words

PUBLISH, TYPED = "/topics/orders/publish", {"value": "refund 17", "step": "publish"}
RUN, SEEK = "/routing/timers/nightly/run", "/groups/billing/move?to=earliest"


@pytest.fixture
async def shop():
    async with console() as world:
        yield world


async def make_trouble(world):
    """Give the console a reason to offer each of its actions."""
    bus = world.bus
    await bus.publish_many("orders", [b"\xff", *[b"x"] * 6], list("abcdefg"))
    tokens = [each.token for each in await bus.receive("billing", 7, wait=0)]
    how = ("retry", "retry", "park", "reject", "reject")
    await bus.settle(tokens[:2], nacks=[Nack(it, "bad", to) for it, to in zip(tokens[2:], how, strict=True)])
    await bus.create_group("mail", DEFINITION)
    await bus.settle([each.token for each in await bus.receive("mail", 7, wait=0)])
    await bus.start_replay("fix", "mail", start="earliest")
    await world.test.settle()
    replayed = await bus.receive("mail", 1, wait=1, takes_replays=True)
    await bus.settle(nacks=[Nack(each.token, "bad") for each in replayed])
    await bus.create_group("held", DEFINITION)
    await bus.pause_group("held")
    await world.test.advance(70)


async def questions_of(world):
    """Follow the links of all pages, and return an address for each kind of question."""
    waiting, seen, found = ["/", SEEK], set(), {}
    while waiting:
        address = urlsplit(waiting.pop(0))
        kind = (address.path, *sorted(name for name, _ in parse_qsl(address.query)))
        if kind in seen or address.path.endswith(("/search", "/tail")):
            continue
        seen.add(kind)
        page = (await world.http.get(address.geturl())).text
        waiting += map(html.unescape, re.findall(r'<a [^>]*href="(/[^"#]*)', page))
        if 'method="post"' in page:
            found[re.sub(r"/groups/\w+", "/groups/any", address.path), *kind[1:]] = address.geturl()
    return list(found.values())


async def open_form(world, address):
    """Return where a question's form is sent, and its fields."""
    page = (await world.http.get(address)).text
    action = re.search(r'<form [^>]*method="post"(?: action="([^"]*))?', page)[1]
    return html.unescape(action or address), hidden_fields(page)


async def test_every_form_that_is_sent_twice_acts_once_and_shows_its_first_result():
    async with console() as world:
        await make_trouble(world)
        questions = await questions_of(world)
        untried = [
            route
            for route in iter_route_contexts(world.app.routes)
            if "POST" in (getattr(route, "methods", None) or ())
            and not re.search("^/v1/|^/sign-|/command$", route.path)
        ]
    assert len(untried) > 10
    for address in questions:
        async with console() as world:
            await make_trouble(world)
            action, form = await open_form(world, address)
            form = TYPED | {"name": "again", "from": "earliest"} | form
            if action.endswith("/replay"):
                await world.bus.cancel_replay("fix")
            first = await world.http.post(action, data=form)
            assert first.status_code == 303 or "event: end" in first.text, (address, words(first.text))
            world.calls.clear()
            second = await world.http.post(action, data=form)
            assert (world.calls, second.status_code) == ([], first.status_code), address
            assert second.headers.get("location", "").startswith(first.headers.get("location", "")), address
            assert first.text.endswith(second.text), address
        untried = [route for route in untried if not route.path_regex.match(urlsplit(action).path)]
    assert not [route.path for route in untried], "let make_trouble give a page a reason to offer these forms"


async def test_two_requests_at_once_act_once(shop):
    for address, topic in ((PUBLISH, "orders"), (RUN, "jobs")):
        action, form = await open_form(shop, address)
        both = await asyncio.gather(*(shop.http.post(action, data=form | TYPED) for _ in range(2)))
        await shop.test.settle()
        assert ([each.status_code for each in both], len(shop.test.records(topic))) == ([303, 303], 1)


async def test_an_edited_form_and_a_new_form_are_new_actions(shop):
    _, form = await open_form(shop, PUBLISH)
    for value in ("a", "b", "a"):
        await shop.http.post(PUBLISH, data=form | TYPED | {"value": value})
    await answer(shop.http, PUBLISH, TYPED | {"value": "a"})
    assert [each.value for each in shop.test.records("orders")] == [b"a", b"b", b"a"]


async def test_a_refused_form_may_be_sent_again(shop, monkeypatch):
    async def refuse(*_, **__):
        raise NoLeaderError("no leader")

    for address, call in ((PUBLISH, "publish"), (RUN, "run_schedule")):
        action, form = await open_form(shop, address)
        with monkeypatch.context() as patch:
            patch.setattr(shop.bus, call, refuse)
            assert (await shop.http.post(action, data=form | TYPED)).status_code == 503
        assert (await shop.http.post(action, data=form | TYPED)).status_code == 303


@pytest.mark.parametrize("error", [OutcomeUnknownError, DeadlineExceededError])
@pytest.mark.parametrize(
    ("address", "call", "topic"), [(PUBLISH, "publish", "orders"), (RUN, "run_schedule", "jobs")]
)
async def test_after_a_lost_answer_a_form_acts_again_only_as_a_new_action(
    shop, monkeypatch, error, address, call, topic
):
    real = getattr(shop.bus, call)

    async def lose_the_answer(*args, **options):
        await real(*args, **options)
        raise error("it may be stored or not")

    action, form = await open_form(shop, address)
    with monkeypatch.context() as patch:
        patch.setattr(shop.bus, call, lose_the_answer)
        lost = await shop.http.post(action, data=form | TYPED)
    # The page of Publish shows its form again, and the others leave only a reload.
    again = await shop.http.post(action, data=(hidden_fields(lost.text) or form) | TYPED)
    await shop.test.settle()
    assert ("was not carried out again" in again.text, len(shop.test.records(topic))) == (True, 1)
    for _ in range(2):
        await shop.http.post(action, data=hidden_fields(again.text))
    await shop.test.settle()
    first, second = shop.test.records(topic)
    assert first.value == second.value


async def test_a_console_does_not_act_on_a_form_from_before_its_restart(shop):
    _, form = await open_form(shop, PUBLISH)
    await shop.http.post(PUBLISH, data=form | TYPED)
    async with browser(create_app(Settings(endpoints=[]), lambda token: shop.bus)) as restarted:
        await restarted.get(PUBLISH)
        for fields in (form | TYPED, TYPED):
            page = (await restarted.post(PUBLISH, data=fields)).text
            assert ("cannot tell whether" in page, "always to the same one" in page) == (True, True)
            assert page.count("Check ") == 1
    assert len(shop.test.records("orders")) == 1


@pytest.mark.parametrize("bound", [{"limit": 2}, {"max_bytes": 2 * len("/topics/orders?done=published")}])
async def test_a_form_whose_result_is_forgotten_does_not_act_again(shop, bound):
    shop.app.state.sent_forms = SentForms(**bound)
    forms = [(await open_form(shop, PUBLISH))[1] | TYPED for _ in range(3)]
    statuses = [(await shop.http.post(PUBLISH, data=form)).status_code for form in forms * 2]
    assert (statuses, len(shop.test.records("orders"))) == ([303, 303, 303, 409, 303, 303], 3)


async def test_a_record_that_first_fails_after_the_question_stays_also_below_the_shown_ones(shop):
    await shop.bus.publish_many("orders", [b"x"] * 5, list("abcde"))
    nacks = [Nack(each.token, "bad") for each in await shop.bus.receive("billing", 5, wait=0)]
    await shop.bus.settle(nacks=nacks[1::2])
    action, form = await open_form(shop, "/groups/billing/errors/discard?last_error=bad")
    await shop.bus.settle(nacks=nacks[::2])
    assert (await shop.http.post(action, data=form)).headers["location"].endswith("count=2")
    assert [each.offset for each in await shop.bus.retries("billing")] == [0, 2, 4]


async def test_the_places_of_a_form_are_bounded_when_it_is_shown_and_when_it_is_sent(shop, monkeypatch):
    await make_trouble(shop)
    address = "/groups/billing/errors/discard?last_error=bad"
    action, form = await open_form(shop, address)
    for gaps in (b"0," * 3_000_000 + b"0", b"9" * 19):
        shown = base64.urlsafe_b64encode(zlib.compress(b'[["orders",0,[%b]]]' % gaps)).decode()
        assert (await shop.http.post(action, data=form | {"shown": shown})).status_code == 400
    monkeypatch.setattr(shown_places, "_MAX_BYTES", 10)
    assert "3 records are too many for one form" in (await shop.http.get(address)).text


async def replace_group(bus):
    await bus.delete_group("billing")
    await bus.create_group("billing", DEFINITION)


async def replace_topic(bus):
    await bus.delete_schedule("nightly")
    await bus.delete_topic("jobs")
    await bus.create_topic("jobs")


async def replace_replay(bus):
    await bus.cancel_replay("fix")
    await bus.start_replay("fix", "billing", start="earliest")


CHANGES = {
    "a seek": (SEEK, lambda bus: bus.seek_group("billing", None, "latest")),
    "a definition": (SEEK, lambda bus: bus.put_group("billing", replace(DEFINITION, where="key == 'a'"))),
    "another group": ("/groups/billing/pause", replace_group),
    "another topic": ("/topics/jobs/publish", replace_topic),
    "another replay": ("/replays/fix/cancel", replace_replay),
    "the replay of a record": (
        "/groups/billing/stuck/retry?topic=orders&partition=0&offset=0&replay=fix",
        replace_replay,
    ),
    "a schedule": (RUN, lambda bus: bus.set_schedule("nightly", "jobs", b"purge", every=86_400)),
    "a delayed record": (
        "/routing/timers/cancel?topic=orders&name=cart",
        lambda bus: bus.publish_later("orders", b"other", delay=60, name="cart"),
    ),
}


@pytest.mark.parametrize(("address", "change"), CHANGES.values(), ids=CHANGES)
async def test_a_form_asks_again_after_a_change_of_its_object(shop, address, change):
    await shop.bus.start_replay("fix", "billing", start="earliest")
    action, form = await open_form(shop, address)
    await shop.test.advance(1)
    await change(shop.bus)
    refused = await shop.http.post(action, data=form | TYPED)
    assert (refused.status_code, "Nothing was done" in refused.text) == (409, True)
    assert f'href="{html.escape(address)}">Show the question again' in refused.text
    assert "Nothing was done" not in (await answer(shop.http, address, TYPED)).text


async def test_a_second_tab_does_not_seek_again_but_the_work_of_members_does_not_stop_a_seek(shop):
    await shop.bus.publish_many("orders", [b"1", b"2"])
    await shop.bus.settle([each.token for each in await shop.bus.receive("billing", 1, wait=0)])
    (action, first), (_, second) = await open_form(shop, SEEK), await open_form(shop, SEEK)
    async with shop.bus.join("billing") as member:
        await (await anext(aiter(member))).ack()
    assert [(await shop.http.post(action, data=form)).status_code for form in (first, second)] == [303, 409]


async def message(world, address, fields=()):
    """Answer a question, and return the tone and the text of the next page's message."""
    page = await answer(world.http, address, fields, follow_redirects=True)
    return re.search(r'class="note (\w+)" role="(?:status|alert)">([^<]+)', page.text).groups()


async def test_a_success_is_reported_only_if_something_happened(shop):
    await shop.bus.publish("orders", b"x")
    await shop.bus.settle([each.token for each in await shop.bus.receive("billing", wait=0)])
    await shop.bus.start_replay("fix", "billing", start="earliest")
    for subject in ("/groups/billing", "/routing/timers/nightly", "/replays/fix"):
        changes = ("pause", "pause", "resume", "resume")
        assert [(await message(shop, f"{subject}/{it}"))[0] for it in changes] == ["good", "warn"] * 2


async def test_a_finished_replay_is_not_started_again_and_is_removed_and_not_cancelled(shop):
    form = {"name": "fix", "from": "earliest"}
    assert await message(shop, "/groups/billing/replay", form) == ("good", "The named replay was started.")
    await shop.test.advance(5)
    assert "is done; choose another name" in (await message(shop, "/groups/billing/replay", form))[1]
    assert "Remove the named replay fix?" in (await shop.http.get("/replays/fix/cancel")).text
    assert await message(shop, "/replays/fix/cancel") == ("good", "The named replay was removed.")


async def test_an_old_link_does_not_offer_to_cancel_a_record_that_is_gone(shop):
    await shop.bus.publish("orders", b"x")
    job = "/groups/billing/stuck/discard?topic=orders&partition=0&offset=0&cancel=1"
    for address in ("/routing/timers/cancel?topic=orders&name=cart", job):
        assert (await message(shop, address))[0] == "good"
        page = (await shop.http.get(address)).text
        assert ("nothing to cancel" in page, 'method="post"' in page) == (True, False)


@pytest.mark.parametrize("headers", [{"a": "b=c"}, {"a=b": "c"}, {" a": "b"}, {"a": "b\nc=d"}])
async def test_a_text_record_is_published_again_with_its_event_time_and_headers(shop, headers):
    happened = datetime(2019, 5, 6, 7, 8, 9, 123_456, tzinfo=UTC)
    await shop.bus.publish("jobs", "text", "ada", headers=headers, timestamp=happened)
    address = "/topics/jobs/publish?partition=0&offset=0"
    page = (await shop.http.get(address)).text
    action, form = await open_form(shop, address)
    shown = re.findall(r'<input name="(\w+)" value="([^"]*)', page)
    shown += re.findall(r'<textarea name="(\w+)"[^>]*>\n([^<]*)', page)
    await shop.http.post(action, data=form | TYPED | {name: html.unescape(text) for name, text in shown})
    original, copy = ((it.key, it.value, it.headers, it.timestamp) for it in shop.test.records("jobs"))
    assert copy == original


async def test_a_typed_header_that_the_client_would_drop_is_refused(shop):
    tone, text = await message(shop, PUBLISH, TYPED | {"headers": "holdfast-route=r/t/0/1"})
    assert (tone, "only the brokers write holdfast-route" in text) == ("bad", True)
    assert shop.test.records("orders") == []
