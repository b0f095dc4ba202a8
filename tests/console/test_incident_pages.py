"""During an incident, the pages show each error once, and the records that an action would take."""

import asyncio

import pytest

from holdfast import Nack
from holdfast.web.pages import previews
from tests.support.console import shown_page, words

MARKUP = '<img src=x onerror="alert(1)">'
FIRST = {"topic": "jobs", "partition": 0, "offset": 0}


@pytest.fixture
def shop(advice):
    advice.topics("jobs", "dead", partitions=1)
    advice.run("group create g -t jobs --ordering key --dead-letter dead")
    return advice


def fail(shop, errors, kind="park", value="value"):
    for n, error in enumerate(errors):
        shop.bus.publish("jobs", f"{value}-{n}", key=f"key-{n}")
        (found,) = shop.bus.receive("g", 1, wait=0)
        shop.bus.settle(nacks=[Nack(found.token, error, kind)])
        shop.wait(0.01)


def test_each_error_is_shown_once_and_an_outage_does_not_hide_a_rare_one(shop):
    fail(shop, ["HTTP 503"] * 25 + ["HTTP 404"])
    _, outage, rare = words(shown_page(shop, "/groups/g")).rpartition("Stuck keys")[2].split("HTTP ")
    assert "jobs[0]@0 key-0 value-0" in outage
    assert "These are the first 20 of 25." in outage
    assert "jobs[0]@25 key-25 value-25" in rare
    assert "one of 26 stuck keys" in shown_page(shop, "/")


@pytest.mark.parametrize(
    ("kind", "address", "query"),
    [
        ("retry", "/groups/g/stuck/discard", FIRST),
        ("park", "/groups/g/parked", FIRST | {"discard": 1}),
        ("park", "/groups/g/errors/discard", {"last_error": "HTTP 404"}),
        ("reject", "/dead-letters/dead/discard", {"error": "HTTP 404"}),
    ],
)
def test_the_question_before_a_discard_shows_the_key_and_the_value(shop, kind, address, query):
    fail(shop, ["HTTP 404", "HTTP 429"], kind, MARKUP)
    page = shown_page(shop, address, **query)
    assert "key-0" in page
    assert f"{MARKUP}-0" in words(page)
    assert "key-1" not in page
    assert "<img src=x" not in page


def test_a_page_stops_reading_large_values(shop, monkeypatch):
    monkeypatch.setattr(previews, "_MAX_BYTES", 1)
    fail(shop, ["bad"] * 8)
    text = words(shown_page(shop, "/groups/g"))
    assert "key-0 value-0" in text
    assert "key-7 not loaded" in text


def test_a_page_does_not_wait_for_a_value_that_hangs(shop, monkeypatch):
    monkeypatch.setattr(previews, "_MAX_SECONDS", 0.01)
    monkeypatch.setattr(previews, "read_from", lambda *_: asyncio.Event().wait())
    fail(shop, ["bad"])
    assert "key-0 not loaded" in words(shown_page(shop, "/groups/g"))


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
def test_a_group_says_so_while_its_rate_limit_holds_it_back(advice, ordering):
    advice.topics("jobs", partitions=1)

    @advice.bus.subscriber("jobs", group="g", ordering=ordering, rate_limit="1/m")
    async def handle(_: dict):
        pass

    advice.publish("jobs", 3)
    for seconds, is_held in (10, True), (80, True), (80, False):
        advice.wait(seconds)
        for address in "/", "/groups":
            assert ("rate limited" in shown_page(advice, address)) == is_held
        assert ("for the group's rate limit" in words(shown_page(advice, "/groups/g"))) == is_held
