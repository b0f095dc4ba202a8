"""The audit trail gives an action one row, and has pages."""

from __future__ import annotations

import asyncio
import html
import re
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from holdfast import DeadLetterFilter, Nack
from holdfast.client.calls import dead_letter_requests
from holdfast.cluster.commands import encode_op
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.v1 import bus_pb2, log_pb2
from holdfast.web.pages import audit_rows
from tests.console.kit import DEFINITION, console
from tests.support.console import words


@pytest.fixture
async def shop():
    async with console() as world:
        yield world


async def rows(world, address="/cluster/audit"):
    """Return the text of each row of a page, and the address of the next page."""
    page = (await world.http.get(address)).raise_for_status().text
    older = re.search('href="([^"]*)">Older', page)
    return [words(it) for it in re.findall("<tr>(.*?)</tr>", page, re.DOTALL)[1:]], older and html.unescape(
        older[1]
    )


async def fail(bus, count, how):
    await bus.publish_many("orders", [b"x"] * count, [str(number) for number in range(count)])
    while found := await bus.receive("billing", count, wait=0):
        await bus.settle(nacks=[Nack(each.token, "bad", how) for each in found])


async def test_each_redrive_has_one_row_with_all_its_records(shop, monkeypatch):
    monkeypatch.setattr(audit_rows, "_STEP", 4)
    await fail(shop.bus, 12, "reject")
    for limit in (9, 3):
        redrive = asyncio.ensure_future(shop.bus.redrive_dead_letters("dead", limit=limit, rate=10))
        while not redrive.done():
            await shop.test.advance(0.1)
        await shop.test.advance(3)
    (second, first, before, *_), _ = await rows(shop)
    assert "records: 9 groups: billing In 9 steps" in first
    assert "records: 3 groups: billing In 3 steps" in second
    assert "redrive" not in before


async def test_the_discard_of_one_error_has_one_row_for_all_partitions(shop, monkeypatch):
    await shop.bus.create_topic("wide", partitions=3)
    await shop.bus.put_group("billing", replace(DEFINITION, dead_letter="wide"))
    await fail(shop.bus, 12, "reject")
    real = dead_letter_requests._stream

    async def take_a_second(*args):
        await shop.test.advance(1)
        async for each in real(*args):
            yield each

    monkeypatch.setattr(dead_letter_requests, "_stream", take_a_second)
    await shop.bus.discard_dead_letters("wide", DeadLetterFilter(last_error="bad"))
    (row, before, *_), _ = await rows(shop)
    assert ("records: 12 groups: billing In 3 steps" in row, "discard" in before) == (True, False)


async def test_redrives_at_the_same_time_or_to_different_topics_have_a_row_each(shop, monkeypatch):
    await fail(shop.bus, 1, "reject")
    await shop.bus.redrive_dead_letters("dead")
    (step,) = await shop.bus.changes(limit=1)
    at = [step.time + timedelta(seconds=number) for number in range(7)]
    steps = [replace(step, time=at[6], began_at=at[6], details={**step.details, "to": "jobs"})]
    steps += [replace(step, time=at[number], began_at=at[number % 2]) for number in (5, 4, 3, 2)]
    monkeypatch.setattr(shop.bus, "changes", AsyncMock(return_value=steps))
    found, _ = await rows(shop)
    assert re.findall(r"records: (\d)", " ".join(found)) == ["1", "2", "2"]


async def test_the_calls_of_one_action_share_a_row_and_a_later_action_has_its_own(shop):
    await fail(shop.bus, 3, "retry")
    for offset, pause in enumerate((0, 10, 0)):
        await shop.bus.discard_record("billing", ("orders", 0, offset))
        await shop.test.advance(pause)
    (later, earlier, *_), _ = await rows(shop)
    assert ("offset: 2" in later, "steps" in later, "In 2 steps" in earlier) == (True, False, True)


async def test_the_pages_show_each_change_once_while_new_ones_arrive(shop, monkeypatch):
    monkeypatch.setattr(audit_rows, "PAGE_ROWS", 3)
    for number in range(7):
        await shop.bus.create_topic(f"t{number}")
    seen, address = [], "/cluster/audit"
    while address:
        found, address = await rows(shop, address)
        assert len(found) <= 3
        seen += re.findall(r"topic:t(\d)", " ".join(found))
        await shop.bus.create_topic(f"new{len(await shop.bus.topics())}")
    assert seen == list("6543210")
    assert (await shop.http.get("/cluster/audit?after=nonsense")).status_code == 400


async def test_a_filter_by_who_acted_goes_on_behind_what_one_page_may_read(shop, monkeypatch):
    real = shop.bus.changes

    async def by_two_people(*args, **options):
        found = await real(*args, **options)
        return [replace(it, who="ada" if it.name == "orders" else "bob") for it in found]

    monkeypatch.setattr(shop.bus, "changes", by_two_people)
    monkeypatch.setattr(audit_rows, "_STEP", 2)
    monkeypatch.setattr(audit_rows, "_MAX_CALLS", 2)
    nothing, older = await rows(shop, "/cluster/audit?who=ada")
    (row,), end = await rows(shop, older)
    assert (nothing, "ada create topic topic:orders" in row, end) == ([], True, None)


async def test_a_cancel_has_a_row_only_if_it_cancelled_and_times_can_be_read(shop):
    await shop.bus.create_token("shop", expires="1d")
    for _ in range(2):
        await shop.bus.cancel_delayed("orders", "cart", audit=True)
    (cancel, token, *_), _ = await rows(shop)
    assert "name: cart due_at: 2020-01-01T01:00:00Z" in cancel
    assert "expires_at: 2020-01-02T00:00:00Z" in token


@pytest.mark.parametrize("where", ["json.n > 1", "key == 'ada'"])
@pytest.mark.parametrize("pause", [0, 60])
async def test_the_note_of_a_filters_owner_shares_the_row_of_the_groups_creation(shop, where, pause):
    broker, auditor = shop.test._broker, shop.test._node.services.node.auditor
    definition = bus_pb2.GroupDefinition(topics=["jobs"], where=where)
    token = SimpleNamespace(caller=None, group=SimpleNamespace(name="mail"))
    # A TestBus does not audit what its leader proposes for a worker, so these are a real leader's two writes.
    for is_joined in (False, True):
        await shop.test.advance(pause)
        put = log_pb2.PutGroupOp(
            group="mail", definition=definition, by_worker=True, handlers_own_filter=is_joined
        )
        host = SimpleNamespace(_auditor=auditor)
        broker.apply(GroupHost._noted(host, encode_op(log_pb2.Op(put_group=put)), token))
    noted, _ = await shop.bus.changes("mail")
    assert (noted.in_words(), noted.undo) == ([], ())
    (*later, created), _ = await rows(shop, "/cluster/audit?name=mail")
    assert "holdfast group delete mail" in created
    assert ["no setting changed" in each for each in later] == ([True] if pause else [])
