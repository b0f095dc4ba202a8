"""A page shows trouble as trouble, and says "none" only after it has looked."""

import html
import re
from dataclasses import replace
from unittest.mock import AsyncMock

import grpc
import httpx
import pytest

from holdfast import Nack, Record, Retry
from holdfast.client.transport.failures import from_rpc, rpc_failure
from holdfast.errors import NoLeaderError
from holdfast.operations.checkup import check_up
from holdfast.web.app import create_app
from holdfast.web.pages import timers
from holdfast.web.settings import Settings
from tests.support.console import answer, shown_page, words


@pytest.fixture
def shop(advice):
    advice.topics("jobs", partitions=1)
    advice.run("group create g -t jobs --ordering key")
    return advice


def send_form(shop, address, **fields):
    async def send():
        app = create_app(Settings(endpoints=[]), lambda token: shop.bus._client)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as http:
            return await answer(http, address, fields, follow_redirects=True)

    return shop.test._on_loop(send)


def kinds(shop):
    checkup = shop.test._on_loop(lambda: check_up(shop.bus._client, limit=50))
    return [each.kind for each in checkup.findings]


@pytest.mark.parametrize("address", ["/", "/groups", "/groups/g/move", "/topics/jobs", "/outage"])
def test_a_page_that_loads_without_a_leader_says_so(shop, monkeypatch, address):
    assert "no leader" not in shown_page(shop, address)
    client, info, health = shop.bus._client, shop.bus.status(), shop.bus.cluster_health()

    def lose_leader(name, value):
        async def call(**_):
            return replace(value, leader_id=None)

        monkeypatch.setattr(client, name, call)

    lose_leader("status", info)
    assert "no leader" not in shown_page(shop, address), "only the broker that was asked is cut off"
    lose_leader("cluster_health", health)
    assert "The cluster has no leader, and" in shown_page(shop, address)


@pytest.fixture
def replayed(shop):
    """Let the replay `fix` fail on the first of three records, until `broken` is cleared."""
    shop.broken, shop.handled = {0}, []

    @shop.bus.subscriber("jobs", group="h", ordering="key", on_replay="run", retry=Retry(initial=3600))
    async def handle(job: dict, record: Record):
        if record.replay and job["n"] in shop.broken:
            raise ValueError("no such customer")
        shop.handled += [job["n"]] if record.replay else []

    shop.publish("jobs", 3)
    shop.received("g")
    shop.wait(1)
    shop.bus.start_replay("fix", "h", start="earliest", where="json.n < 9", rate=50)
    shop.wait(5)
    return shop


def test_a_blocked_replay_is_trouble_until_its_record_is_retried(replayed):
    assert kinds(replayed) == []
    replayed.wait(60)
    assert kinds(replayed) == ["replay_blocked"]
    assert "Replay fix of group h has been held up by jobs[0]@0" in words(shown_page(replayed, "/"))
    page = shown_page(replayed, "/groups/h")
    assert "Nothing is stuck" not in page
    assert not re.search('class="[^"]*good', page)
    assert "ValueError: no such customer" in page
    assert "group retries h --replay" not in page
    for address in "/", "/groups":
        row = re.search(r'href="/groups/h">h<.*?</tr>', shown_page(replayed, address), re.DOTALL)[0]
        assert ("replay blocked" in row, "good" in row) == (True, False)

    replayed.broken.clear()
    (address,) = re.findall(r'href="([^"]*)">Retry now', page)
    send_form(replayed, html.unescape(address))
    replayed.wait(5)
    assert sorted(replayed.handled) == [0, 1, 2]
    assert "blocked" not in shown_page(replayed, "/groups")
    assert kinds(replayed) == []


@pytest.mark.parametrize("pause", ["group pause h", "group replay pause fix"])
def test_a_paused_replay_is_not_called_blocked(replayed, pause):
    replayed.run(pause)
    replayed.wait(60)
    assert kinds(replayed) == []
    assert "holds up" not in shown_page(replayed, "/groups/h")
    assert "blocked" not in shown_page(replayed, "/groups")


def test_the_card_of_a_replay_shows_its_arguments(replayed):
    window = "Window from the earliest record to what the group had handled"
    assert f"{window} Rate 50 a second Condition json.n < 9" in words(shown_page(replayed, "/groups/h"))


@pytest.mark.parametrize(
    ("where", "is_lasting"), [("json.total > 1", True), ("json.odd || json.total", False)]
)
def test_a_route_with_errors_is_never_green_and_one_without_a_copy_stays_trouble(shop, where, is_lasting):
    shop.topics("copies")
    shop.bus.set_route("copy", "jobs", to="copies", where=where, on_filter_error="skip")
    assert "badge good" in shown_page(shop, "/routing")
    shop.publish("jobs")
    shop.received("g")
    for seconds, fails in (5, True), (7200, is_lasting):
        shop.wait(seconds)
        page = shown_page(shop, "/routing")
        assert "badge good" not in page
        assert (">failing<" in page, "route troubled" in page, "route_fails" in kinds(shop)) == (fails,) * 3


def test_the_picture_of_an_unknown_topic_does_not_deny_all_topics(shop):
    text = words(shown_page(shop, "/routing", topic="nope"))
    assert "There is no topic nope" in text
    assert "No topics yet" not in text


def test_the_overview_lists_a_failing_group_once_and_its_page_names_no_command_for_errors(shop):
    @shop.bus.subscriber("jobs", group="h", ordering="key")
    async def handle(_: dict):
        raise ConnectionError("refused")

    shop.publish("jobs", 30)
    shop.received("g")
    shop.wait(90)
    assert kinds(shop) == ["outage", "stuck"]
    text = words(shown_page(shop, "/"))
    assert "1 thing to look at" in text
    assert "has been stuck in h" in text
    assert "To see the errors" in shop.run("group describe h").out
    assert "To see the error" not in shown_page(shop, "/groups/h")


@pytest.mark.parametrize(("kind", "count"), [("retry", 1), ("retry", 30), ("park", 1)])
def test_a_stuck_group_without_workers_is_told_to_start_one(shop, kind, count):
    shop.publish("jobs", count)
    shop.bus.settle(nacks=[Nack(it.token, "bad", kind) for it in shop.bus.receive("g", count, wait=0)])
    shop.wait(600)
    assert "until you start a worker" in shown_page(shop, "/")
    assert re.search("start one|Start a worker", shown_page(shop, "/groups/g"))


def test_a_schedule_shows_its_exact_interval_and_the_time_in_its_own_zone(shop):
    shop.bus.set_schedule("often", "jobs", b"x", every="150m")
    shop.bus.set_schedule("nightly", "jobs", b"x", cron="30 2 * * *", timezone="Asia/Tokyo")
    page = shown_page(shop, "/routing/timers")
    assert "every 150m" in page
    assert "02:30:00 JST" in page
    assert 'id="schedules" data-live' in page
    beyond = words(shown_page(shop, "/routing/timers", skip=500))
    assert "Show the first of 2 schedules" in beyond
    assert "No schedules yet" not in beyond


@pytest.mark.parametrize("query", [{"name": "cart-7"}, {"key": "ada"}])
def test_a_search_finds_a_delayed_record_in_a_quiet_topic_among_many(shop, query):
    shop.topics(*(f"t{n:02}" for n in range(25)), partitions=1)
    shop.bus.publish_later("t24", b"remind", "ada", name="cart-7", delay="1h")
    assert "t24 cart-7 ada remind" in words(shown_page(shop, "/routing/timers", **query))
    unsearched = words(shown_page(shop, "/routing/timers"))
    assert "Only 20 of 26 topics were checked" in unsearched
    assert "No delayed record waits" not in unsearched


@pytest.mark.parametrize(
    ("may", "gap"),
    [
        (AsyncMock(return_value=False), "You may not read the delayed records of 1 topic"),
        (AsyncMock(side_effect=NoLeaderError("gone")), "1 topic could not be checked, such as jobs"),
    ],
)
def test_a_page_that_could_not_look_does_not_say_that_nothing_waits(shop, monkeypatch, may, gap):
    assert "No delayed record waits" in shown_page(shop, "/routing/timers")
    monkeypatch.setattr(timers, "may", may)
    text = words(shown_page(shop, "/routing/timers"))
    assert gap in text
    assert "No delayed record waits" not in text


@pytest.mark.parametrize(
    ("is_paused", "typed", "rate"),
    [(True, "", 50), (True, "120/m", 2), (False, "7", 7), (False, "none", None)],
)
def test_a_resume_can_change_the_rate(replayed, is_paused, typed, rate):
    if is_paused:
        replayed.bus.pause_replay("fix")
    assert send_form(replayed, "/replays/fix/resume", rate="0").status_code == 400
    send_form(replayed, "/replays/fix/resume", rate=typed)
    replay = replayed.bus.replay_info("fix")
    assert (replay.state, replay.rate) == ("running", rate)


def test_the_cancel_of_a_fetched_job_advises_no_restart(shop):
    shop.publish("jobs", 1)
    shop.bus.receive("g", 1, wait=0)
    address = "/groups/g/stuck/discard?topic=jobs&partition=0&offset=0&cancel=1"
    text = words(send_form(shop, address).text)
    assert "gives back a job that it has not begun" in text
    assert "Restart" not in text


def test_a_route_that_waits_at_a_record_does_not_deny_its_error(shop):
    shop.topics("copies")
    shop.bus.set_route("copy", "jobs", to="copies", where='json.n > "one"')
    assert "Errors 0" in words(shown_page(shop, "/routing"))
    shop.publish("jobs")
    shop.wait(5)
    text = words(shown_page(shop, "/routing"))
    assert "it cannot judge or copy jobs[0]@0" in text
    assert ("Errors 0" in text, "Earlier errors 0" in text) == (False, True)


def test_a_replay_with_a_failing_record_promises_no_end(replayed):
    text = words(shown_page(replayed, "/groups/h"))
    assert "1 retrying" in text
    assert ", ends " not in text


def test_a_seek_that_times_out_says_so_in_plain_words(shop, monkeypatch):
    async def time_out(*_, **__):
        raise from_rpc(rpc_failure("Deadline Exceeded", grpc.StatusCode.DEADLINE_EXCEEDED), "b:1")

    monkeypatch.setattr(shop.bus._client, "seek_group", time_out)
    text = words(send_form(shop, "/groups/g/move?to=earliest", to="earliest").text)
    assert "broker b:1 did not answer in time" in text
    assert "Deadline Exceeded" not in text
