"""A redriven copy reaches its addressee once, and changes nothing for any other reader."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from holdfast import BacklogLimit, GroupDefinition, Nack, Record, RejectRecord, subscriber
from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.errors import InvalidArgumentError
from holdfast.headers import REDRIVE_KEEPS_KEY

MAIL = GroupDefinition(topics=["shop.orders"], ordering="none", dead_letter="shop.dead")


async def take(bus, group, definition=None, *, reject=()):
    """Settle all records that a group gets, and return their values."""
    values = []
    while got := await bus.receive(group, 100, wait=0, definition=definition):
        values += [each.record.value for each in got]
        nacks = [Nack(each.token, "a bug", "reject") for each in got if each.record.value in reject]
        await bus.settle([each.token for each in got if each.record.value not in reject], nacks=nacks)
    return values


async def read(bus, topic, **options):
    return [record.value async for record in bus.replay(topic, **options)]


@pytest.fixture
async def bus(client, test):
    """Return a client whose group "mail" has rejected the older of a key's two values."""
    async with client:
        for topic in ("shop.orders", "shop.dead", "ledger", "failed"):
            await client.create_topic(topic, partitions=1)
        await client.publish_many("shop.orders", [b"old", b"new"], keys=["a", "a"])
        async with client.join("mail", MAIL) as member:
            records = aiter(member)
            await (await anext(records)).reject("a bug")
            await (await anext(records)).ack()
        await test.advance(60)  # The member's seat expires.
        yield client


async def test_a_table_keeps_the_newer_value(bus):
    await bus.redrive_dead_letters("shop.dead")
    async with bus.table("shop.orders") as table:
        assert dict(table) == {"a": b"new"}


async def test_a_replay_can_leave_out_all_that_repeats_an_event(bus):
    await bus.redrive_dead_letters("shop.dead")
    await take(bus, "mail", reject=[b"old"])
    assert await read(bus, "shop.*") == [b"old", b"new", b"old", b"old"]
    assert len(await read(bus, "shop.*", skip_redriven=False)) == 5
    assert await read(bus, "shop.*", skip_redriven=True) == [b"old", b"new"]
    for letters in ("shop.dead", "*.dead"):
        assert await read(bus, letters, skip_redriven=True) == [b"old", b"old"]
    assert len(await read(bus, ["shop.*", "shop.dead"], skip_redriven=True)) == 4


async def routed(bus, name="all", topic="ledger"):
    await bus.wait_for_route(name)
    return await read(bus, topic)


async def refusal(bus, topic="shop.dead", **options):
    """Return why a redrive leaves the only dead letter listed."""
    result = await bus.redrive_dead_letters(topic, **options)
    assert (result.redriven, result.refused) == (0, 1)
    assert len([letter async for letter in bus.dead_letters(topic)]) == 1
    return str(result.last_error)


async def handled(test, topic="shop.orders", **options):
    """Return the values that the handler of a new group gets."""
    values = []

    @subscriber(topic, group="other", start="earliest", **options)
    async def handle(value: bytes):
        values.append(value)

    test.include(handle)
    await test.settle()
    return values


@pytest.mark.parametrize(
    "kind",
    [
        {"ordering": "partition"},
        {"ordering": "key"},
        {"ordering": "none"},
        {"ordering": "key", "fair_by": "key"},
        {"ordering": "none", "semantics": "at_most_once"},
        {"ordering": "none", "where": "key == 'a'"},
    ],
    ids=str,
)
async def test_only_the_addressee_gets_a_copy(bus, kind):
    await bus.redrive_dead_letters("shop.dead")
    await bus.publish("shop.orders", b"last", key="a")
    offsets = []
    async with bus.join("other", GroupDefinition(topics=["shop.orders"], **kind)) as member:
        async for record in member:
            offsets.append(record.offset)
            await record.ack()
            if record.value == b"last":
                break
    assert offsets == [0, 1, 3]
    assert await take(bus, "mail") == [b"old", b"last"]


async def test_the_dead_letter_of_a_copy_reaches_the_handlers_of_its_topic(bus, test):
    await bus.redrive_dead_letters("shop.dead")
    await take(bus, "mail", reject=[b"old"])
    assert await handled(test, "shop.dead") == [b"old", b"old"]


async def test_a_group_that_is_created_again_without_dead_letters_gets_each_event_once(bus):
    await bus.redrive_dead_letters("shop.dead")
    await bus.delete_group("mail")
    assert await take(bus, "mail", GroupDefinition(topics=["shop.orders"], ordering="none")) == [
        b"old",
        b"new",
    ]


@pytest.mark.parametrize(("start", "replayed"), [(0, [0, 1]), (1, [1, 2])])
async def test_a_named_replay_gets_the_original_or_else_the_copy(bus, test, start, replayed):
    offsets = []

    @subscriber("orders", group="post", dead_letter="dead", on_replay="run")
    async def mail(record: Record):
        if record.replay:
            offsets.append(record.offset)
        elif record.offset == 0:
            raise RejectRecord("a bug")

    await bus.create_topic("orders", partitions=1)
    test.include(mail)
    for value in (b"old", b"new"):
        await test.publish("orders", value, key="a")
    await test.settle()
    assert (await bus.redrive_dead_letters("dead")).redriven == 1
    await test.settle()
    await bus.start_replay("fix", "post", start=start)
    await test.settle()
    assert offsets == replayed


async def test_compaction_removes_nothing_because_of_a_copy(bus, test):
    await bus.change_topic("shop.orders", compact_after_ms=1)
    await bus.redrive_dead_letters("shop.dead", force=True)
    await test.advance(60)
    assert await read(bus, "shop.orders") == [b"new", b"old"]
    assert await take(bus, "mail") == [b"old"]
    await bus.seek_group("mail", "shop.orders", "earliest")
    await bus.set_route("all", "shop.orders", to="ledger", start="earliest")
    assert await take(bus, "mail") == await routed(bus) == await handled(test) == [b"new"]
    async with bus.table("shop.orders") as table:
        assert dict(table) == {"a": b"new"}


async def test_a_copy_for_which_release_0_4_compacted_a_key_reaches_every_reader(bus, test, monkeypatch):
    await bus.change_topic("shop.orders", compact_after_ms=1)
    stock = record_format.redriven
    with monkeypatch.context() as release_0_4:
        release_0_4.setattr(
            record_format, "redriven", lambda letter, **how: stock(letter, **how).without(REDRIVE_KEEPS_KEY)
        )
        release_0_4.setattr("holdfast.common.redrives.superseding_keys", lambda topic, batch: batch.keys)
        await bus.redrive_dead_letters("shop.dead", force=True)
        await test.advance(60)
    assert await read(bus, "shop.orders") == [b"old"]
    await bus.seek_group("mail", "shop.orders", "earliest")
    await bus.set_route("all", "shop.orders", to="ledger", start="earliest")
    assert await take(bus, "mail") == await routed(bus) == await handled(test) == [b"old"]
    async with bus.table("shop.orders") as table:
        assert dict(table) == {"a": b"old"}


async def test_a_letter_that_its_group_would_not_read_stays_listed(bus, test):
    await bus.put_group("mail", replace(MAIL, where="key == 'b'"))
    assert "does not match the filter" in await refusal(bus, force=True)
    await bus.put_group("mail", replace(MAIL, where="json.cents > 1"))
    assert "not JSON" in await refusal(bus, dry_run=True)
    await bus.put_group("mail", replace(MAIL, topics=["failed"]))
    assert "does not read" in await refusal(bus)
    await bus.delete_group("mail")
    assert "no group 'mail'" in await refusal(bus)
    tomorrow = test.clock.now() + timedelta(days=1)
    await bus.create_group("mail", GroupDefinition(topics=["shop.orders"], start=tomorrow))
    assert "has not begun" in await refusal(bus)
    await bus.redrive_dead_letters("shop.dead", to="ledger")
    assert await handled(test, "ledger") == [b"old"]


async def test_a_group_that_was_created_again_at_latest_gets_its_copy(bus, test):
    await test.advance(60)
    await bus.delete_group("mail")
    await bus.create_group("mail", GroupDefinition(topics=["shop.orders"], start="latest"))
    await bus.redrive_dead_letters("shop.dead")
    assert await take(bus, "mail") == [b"old"]


async def test_a_deletion_is_redriven_whatever_a_json_filter_says(bus):
    await bus.discard_dead_letters("shop.dead")
    await bus.change_topic("shop.orders", compact_after_ms=3_600_000)
    await bus.publish("shop.orders", b"", key="a")
    await take(bus, "mail", reject=[b""])
    await bus.put_group("mail", replace(MAIL, where="json.cents > 1"))
    await bus.redrive_dead_letters("shop.dead", force=True)
    assert await take(bus, "mail") == [b""]


@pytest.mark.parametrize(("where", "errors"), [("json.n > 1", 2), ("topic == 'shop.dead' && json.n > 1", 1)])
async def test_a_pattern_route_fails_once_on_an_event(bus, where, errors):
    await bus.set_route("all", "shop.*", to="ledger", start="earliest", where=where, on_filter_error="skip")
    assert (await bus.wait_for_route("all")).errors == errors


async def test_a_redrive_runs_the_route_of_a_letter_or_says_why_not(bus):
    await bus.set_route("all", "shop.orders", to="ledger", where="json.n > 1", dead_letter="failed", start=1)
    assert await routed(bus) == []
    assert "not JSON" in await refusal(bus, "failed", force=True)
    await bus.set_route("all", "shop.orders", to="ledger", where="key == 'b'")
    assert "does not match" in await refusal(bus, "failed")
    await bus.set_route("all", "shop.dead", to="ledger")
    assert "does not read" in await refusal(bus, "failed")
    await bus.delete_route("all")
    assert "no route 'all'" in await refusal(bus, "failed")
    await bus.set_route("all", "shop.orders", to="ledger", new_key="'b'")
    await bus.redrive_dead_letters("failed")
    (copy,) = [record async for record in bus.replay("ledger")]
    assert (copy.key, copy.routed_from, copy.redriven) == (b"b", ("shop.orders", 0, 1), False)
    assert (await bus.route("all")).routed == 1
    assert await read(bus, "shop.orders") == [b"old", b"new"]


async def test_only_force_passes_the_size_limit_of_the_target(bus):
    await bus.change_topic("shop.orders", max_record_bytes=3)
    assert "has 4 bytes" in await refusal(bus)
    assert (await bus.redrive_dead_letters("shop.dead", force=True)).redriven == 1


async def test_only_force_passes_the_backlog_limit_of_the_target(bus, monkeypatch):
    monkeypatch.setattr("holdfast.rpc.services.groups.redrive_steps.WAIT_SECONDS", 0)
    async with bus.join("slow", GroupDefinition(topics=["shop.orders"])) as member:
        await anext(aiter(member))
        await bus.change_topic("shop.orders", backlog=[BacklogLimit("slow", 2)])
        assert "group 'slow'" in await refusal(bus)
        assert (await bus.redrive_dead_letters("shop.dead", force=True)).redriven == 1


@pytest.mark.parametrize(
    ("sources", "options", "copied"),
    [
        ("shop.*", {}, [b"old", b"new"]),
        ("shop.*", {"where": "key == 'a'"}, [b"old", b"new"]),
        ("*.dead", {}, [b"old"]),
        (["shop.*", "shop.dead"], {}, [b"old", b"new", b"old"]),
        ("shop.*", {"where": "topic.endsWith('.dead')"}, [b"old"]),
        ("shop.*", {"where": "headers['holdfast-dead-group'] == 'mail'"}, [b"old"]),
        ("shop.*", {"exclude": ["*.orders"]}, [b"old"]),
    ],
    ids=str,
)
async def test_a_route_copies_dead_letters_only_if_it_is_meant_for_them(bus, sources, options, copied):
    await bus.redrive_dead_letters("shop.dead")
    await bus.set_route("all", sources, to="ledger", start="earliest", **options)
    assert await routed(bus) == copied


async def test_exclude_lets_a_route_write_to_a_topic_that_fits_its_pattern(bus):
    with pytest.raises(InvalidArgumentError, match="circle"):
        await bus.set_route("all", "*", to="ledger")
    route = await bus.set_route("all", "*", to="ledger", exclude="ledger", start="earliest")
    assert (route.exclude, await routed(bus)) == (("ledger",), [b"old", b"new"])


async def test_a_record_that_is_published_with_the_headers_of_a_copy_is_for_everyone(bus, test):
    await bus.redrive_dead_letters("shop.dead")
    (copy,) = await bus.receive("mail")
    await bus.publish("failed", b"receipt", key="a", headers=copy.record.headers)
    await bus.set_route("all", "failed", to="ledger", start="earliest")
    assert await routed(bus) == await read(bus, "failed", skip_redriven=True) == [b"receipt"]
    assert await handled(test, "failed") == [b"receipt"]
    async with bus.table("failed") as table:
        assert dict(table) == {"a": b"receipt"}
    await take(bus, "next", replace(MAIL, topics=["failed"]), reject=[b"receipt"])
    await bus.redrive_dead_letters("shop.dead", force=True)
    (copy,) = await bus.receive("next")
    assert copy.record.header("holdfast-redrive-topic") == b"failed"
