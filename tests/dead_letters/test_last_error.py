"""The client, the commands and the console take the records of one last error, and no others."""

import asyncio
import html
import re
import shlex
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest

from holdfast import DeadLetterFilter, GroupDefinition, Nack, Retry
from holdfast.client.calls import dead_letter_requests
from holdfast.errors import InvalidArgumentError
from holdfast.web.app import create_app
from holdfast.web.pages import dead_letters, group_errors, groups, slow_pages
from holdfast.web.settings import Settings
from tests.support.console import hidden_fields, words

ADDRESS, CREDIT = "order # has no address", "order # exceeds the limit"
MIXED = [kind.replace("#", str(n)) for n, kind in enumerate([ADDRESS, CREDIT] * 5)]


@pytest.fixture
def shop(advice, monkeypatch):
    monkeypatch.setattr(dead_letter_requests, "_NAMED_OFFSETS", 2)
    advice.topics("jobs", "dead")
    retry = Retry(initial=600, maximum=600)
    advice.bus.create_group(
        "g", GroupDefinition(topics="jobs", ordering="none", retry=retry, dead_letter="dead")
    )
    advice.console = create_app(Settings(endpoints=[]), lambda token: advice.bus._client)
    return advice


def fail(shop, errors, kind):
    """Let a new record fail with each error."""
    for n, error in enumerate(errors):
        shop.bus.publish("jobs", error, key=str(n))
        (found,) = shop.bus.receive("g", 1, wait=0)
        shop.bus.settle(nacks=[Nack(found.token, error, kind)])


def fail_again(shop, former, error, kind):
    (record,) = [each for each in shop.bus.retries("g") if each.last_error == former]
    shop.bus.retry_record("g", record)
    (found,) = shop.bus.receive("g", 1, wait=1)
    shop.bus.settle(nacks=[Nack(found.token, error, kind)])


def letters(shop, **wanted):
    return sorted(each.last_error for each in shop.bus.dead_letters("dead", DeadLetterFilter(**wanted)))


def failed(shop):
    return sorted(each.last_error for each in shop.bus.retries("g"))


def send(shop, method, address, **options):
    async def request():
        transport = httpx.ASGITransport(shop.console)
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
            return await http.request(method, address, **options)

    return shop.test._on_loop(request)


def shown_page(shop, address, **query):
    return send(shop, "GET", address, params=query).raise_for_status().text


def follow(shop, page, text, label):
    """Open the link with a label in the row that has a text."""
    (row,) = [each for each in re.findall("<li>.*?</li>", page, re.DOTALL) if text in words(each)]
    address = httpx.URL(html.unescape(re.search(f'href="([^"]*)">{label}<', row)[1]))
    return shown_page(shop, address.path, **address.params)


def confirm(shop, question, **typed):
    address = re.search('class="card dialog" method="post" action="([^"]*)', question)[1]
    return send(shop, "POST", address, data=hidden_fields(question) | typed)


def test_the_client_adds_up_the_parts_of_a_selection_and_keeps_its_limit(shop):
    fail(shop, MIXED, "reject")
    chosen, steps = DeadLetterFilter(last_error=ADDRESS), []
    assert len(list(shop.bus.dead_letters("dead", chosen, limit=3))) == 3
    result = shop.bus.redrive_dead_letters("dead", chosen, dry_run=True)
    assert (result.matched, result.done, sorted(it.last_error for it in result.sample)) == (
        5,
        True,
        MIXED[::2],
    )
    assert shop.bus.discard_dead_letters("dead", chosen, limit=3, on_progress=steps.append).discarded == 3
    assert [step.done for step in steps] == [False] * (len(steps) - 1) + [True]
    assert shop.bus.redrive_dead_letters("dead", chosen).redriven == 2
    assert shop.bus.discard_dead_letters("dead", chosen).matched == 0
    assert letters(shop) == MIXED[1::2]


def test_a_dry_run_does_not_make_the_broker_read_the_gaps_between_rare_letters(shop, monkeypatch):
    fail(shop, ["rare", *["common"] * 9, "rare"] * 3, "reject")
    monkeypatch.setattr(dead_letter_requests, "_MAX_GAP", 1)
    real, spans = dead_letter_requests._stream, []

    def note_span(connection, timeout, method, request):
        if offsets := request.filter.offsets:
            spans.append(offsets[-1] - offsets[0])
        return real(connection, timeout, method, request)

    monkeypatch.setattr(dead_letter_requests, "_stream", note_span)
    assert (
        shop.bus.discard_dead_letters("dead", DeadLetterFilter(last_error="rare"), dry_run=True).matched == 6
    )
    assert max(spans) <= 1


def test_a_redrive_keeps_its_rate_from_one_part_to_the_next(shop, monkeypatch):
    fail(shop, MIXED, "reject")
    sleep = AsyncMock()
    monkeypatch.setattr(dead_letter_requests, "_NAMED_OFFSETS", 1)
    monkeypatch.setattr(dead_letter_requests, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep}))
    assert (
        shop.bus.redrive_dead_letters("dead", DeadLetterFilter(last_error=ADDRESS), rate="1/h").redriven == 5
    )
    assert [round(each.args[0] / 3600) for each in sleep.await_args_list] == [0, 1, 1, 1, 1]


def test_a_filter_never_loses_its_last_error_on_the_way_to_a_broker():
    with pytest.raises(InvalidArgumentError):
        DeadLetterFilter(last_error=ADDRESS).to_message()


def test_error_matches_any_attempt_and_its_question_lists_the_last_errors(shop):
    fail(shop, ["timeout"], "retry")
    fail_again(shop, "timeout", "declined", "reject")
    fail(shop, ["timeout", "timeout", "other"], "reject")
    _, said, (question,) = shop.run("dead-letter discard dead --error timeout", answer=False, status=1)
    assert "2 with the last error: timeout\n1 with the last error: declined\n" in said
    assert "discards 3 dead letters" in question
    page = follow(shop, shown_page(shop, "/dead-letters/dead"), "timeout", "Discard")
    assert "Discard 2 dead letters?" in page
    shop.run(html.unescape(re.search("data-command>(.*?)<", page)[1]), answer=True)
    assert letters(shop) == ["declined", "other"]


@pytest.mark.parametrize("existing", [MIXED, MIXED[1::2]], ids=["some", "none"])
@pytest.mark.parametrize("command", ["discard", "redrive"])
def test_a_command_leaves_a_letter_that_arrives_during_its_question(shop, monkeypatch, command, existing):
    def arrive_meanwhile(*_, count):
        try:
            count()
        finally:
            fail(shop, ["order 99 has no address"], "reject")

    fail(shop, existing, "reject")
    monkeypatch.setattr("holdfast.cli.commands.dead_letter.confirm", arrive_meanwhile)
    shop.run(f"dead-letter {command} dead --last-error '{ADDRESS}'")
    assert letters(shop) == [*MIXED[1::2], "order 99 has no address"]


def test_rows_without_an_error_text_select_neither_each_other_nor_everything(shop):
    fail(shop, ["", "bad"], "reject")
    shop.bus.publish("dead", "a stray record")
    confirm(shop, follow(shop, shown_page(shop, "/dead-letters/dead"), "Published here", "Discard"))
    assert [each.group for each in shop.bus.dead_letters("dead")] == ["g", "g"]


def test_a_search_narrows_a_row_and_its_action_alike(shop):
    fail(shop, MIXED, "reject")
    question = follow(shop, shown_page(shop, "/dead-letters/dead", error="order 4 "), "order 4", "Discard")
    assert "Records Last error 1 order 4 has no address" in words(question)
    confirm(shop, question)
    assert letters(shop) == MIXED[:4] + MIXED[5:]


@pytest.mark.parametrize("way", ["console", "command"])
def test_a_discard_leaves_the_records_whose_error_changes_during_the_question(shop, monkeypatch, way):
    def meanwhile(*_, **__):
        fail_again(shop, MIXED[0], "order 0 exceeds the limit", "retry")
        fail_again(shop, MIXED[1], "order 1 has no address", "retry")
        fail_again(shop, MIXED[2], MIXED[2], "retry")
        fail(shop, ["order 99 has no address"], "retry")

    fail(shop, MIXED[:5], "retry")
    if way == "console":
        question = follow(shop, shown_page(shop, "/groups/g"), ADDRESS, "Discard all")
        assert "Discard 3 records?" in question
        meanwhile()
        confirm(shop, question)
    else:
        monkeypatch.setattr("holdfast.cli.commands.group_resolve.confirm", meanwhile)
        assert (
            "another error by now: 1"
            in shop.run(f"group discard g --last-error '{ADDRESS}'", answer=True).err
        )
    assert failed(shop) == [
        "order 0 exceeds the limit",
        "order 1 has no address",
        MIXED[3],
        "order 99 has no address",
    ]


@pytest.mark.parametrize(
    ("command", "due", "dead", "left"),
    [
        ("retry", 3, 0, 6),
        ("dead-letter", 0, 3, 3),
        ("discard", 0, 0, 3),
        ("restore", 2, 0, 6),
        ("restore --discard", 0, 0, 4),
    ],
)
def test_the_commands_of_a_group_take_one_error(shop, command, due, dead, left):
    fail(shop, ["KeyError: 'amount'", "KeyError: 'currency'"] * 2, "park")
    fail(shop, ["KeyError: 'amount'", "KeyError: 'currency'"], "retry")
    option = "--last-error " + shlex.quote("KeyError: 'amount'")
    listed = shop.run(f"group retries g {option} --limit 2").out
    assert (listed.count("'amount'"), listed.count("'currency'")) == (2, 0)
    assert (
        "with the last error: KeyError: 'amount'" in shop.run(f"group {command} g {option}", answer=True).err
    )
    assert [each.record.value for each in shop.bus.receive("g", 9, wait=1)] == [b"KeyError: 'amount'"] * due
    assert (len(letters(shop)), len(failed(shop))) == (dead, left)
    assert failed(shop).count("KeyError: 'currency'") == 3


@pytest.mark.parametrize("given", ["", "--last-error ''", "'jobs[0]@0' --last-error bad"])
def test_a_discard_needs_either_a_place_or_an_error(shop, given):
    shop.run(f"group discard g --yes {given}", status=2)


@pytest.mark.parametrize(
    ("kind", "address", "module"),
    [("reject", "/dead-letters/dead", dead_letters), ("park", "/groups/g/errors", group_errors)],
)
def test_the_rarest_error_is_reached_by_a_later_page_and_by_a_search(
    shop, monkeypatch, kind, address, module
):
    monkeypatch.setattr(module, "PAGE_SIZE", 2)
    fail(shop, [*MIXED, "rare"], kind)
    assert "1 to 2 of 3" in words(shown_page(shop, address))
    for query in {"skip": 2}, {"error": "rar"}:
        assert "1 rare" in words(re.search("<li>.*</li>", shown_page(shop, address, **query), re.DOTALL)[0])


def test_a_groups_page_that_shows_a_sample_leads_to_all_errors(shop, monkeypatch):
    monkeypatch.setattr(groups, "_MAX_GATHERED", 3)
    monkeypatch.setattr(groups, "_SAMPLE", 2)
    monkeypatch.setattr(groups, "_MAX_STUCK", 1)
    fail(shop, MIXED, "park")
    assert 'may lack some errors. <a href="/groups/g/errors">' in shown_page(shop, "/groups/g")


@pytest.mark.parametrize(("topic", "end"), [("dead", "10 dead letters"), ("gone", "Not found")])
def test_a_slow_count_shows_its_progress_and_then_its_result(shop, monkeypatch, topic, end):
    monkeypatch.setattr(slow_pages, "_PATIENCE_SECONDS", 0)
    fail(shop, MIXED, "reject")
    page = shown_page(shop, f"/dead-letters/{topic}")
    assert re.search(f"counted so far: \\d+.*{end}", words(page))
    assert page.count("<main") == page.count("</main>") == 1


@pytest.mark.parametrize(
    "address", ["/groups/g/errors/retry", "/dead-letters/dead/discard", "/dead-letters/dead/redrive"]
)
def test_an_old_link_offers_nothing(shop, address):
    page = shown_page(shop, address, last_error="gone")
    assert re.search("<h1>No ", page)
    assert not re.search("<button class=.(primary|danger)", page)


def test_a_form_that_does_not_name_its_records_takes_none(shop):
    fail(shop, ["bad"], "park")
    question = shown_page(shop, "/groups/g/errors/discard", last_error="bad")
    assert confirm(shop, question, shown="").status_code == 400
    assert failed(shop) == ["bad"]
