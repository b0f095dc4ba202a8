"""What the list of changes holds, and what it never holds."""

import asyncio
import json

import pytest

from holdfast import GroupDefinition
from holdfast.common.key_conditions import may_spell_key
from holdfast.errors import InvalidArgumentError
from holdfast.rpc.features.retention.job import Retention
from holdfast.storage import changes

from .kit import bus, run  # noqa: F401

DAY = 86_400


def stored(test):
    with test._broker.store.read() as reader:
        return b"".join(row.message for row in changes.oldest(reader))


@pytest.mark.quick
async def test_a_change_says_from_what_and_to_what(bus, test):  # noqa: F811
    await test.advance(60)
    await bus.change_topic("orders", retention_ms=3_600_000)
    changed, created = await bus.changes("orders")
    assert (changed.before, changed.after) == ({"retention": "7d"}, {"retention": "1h"})
    assert created.in_words() == ["partitions: 2", "retention: 7d"]
    assert 60 <= (changed.time - created.time).total_seconds() < 61
    assert (await run("holdfast changes topic:orders -n 1")).splitlines()[1:] == [
        "  retention: 7d -> 1h",
        "  undo: holdfast topic update orders --retention 7d",
        "  what the brokers have removed since does not come back",
    ]
    [seek, _] = json.loads(await run("holdfast changes billing --json"))["changes"]
    assert (seek["former_position"].split(":")[1], seek["position"].split(":")[1]) == (
        "orders/1@0,0",
        "orders/1@1,2",
    )
    assert await bus.changes("group:orders") == await bus.changes("order") == []


async def test_concurrent_changes_each_have_the_true_former_value(bus):  # noqa: F811
    await asyncio.gather(*(bus.change_topic("out", retention_ms=n * 1000) for n in range(1, 9)))
    found = (await bus.changes("out"))[-2::-1]
    assert len(found) == 8
    assert [it.before["retention"] for it in found] == ["none"] + [it.after["retention"] for it in found[:-1]]


async def test_a_worker_is_recorded_only_if_it_changes_something(bus, test):  # noqa: F811
    async def start(**options):
        async def handle(record): ...

        test.subscriber("orders", group="mail", **options)(handle)
        await test.settle()
        for member in test.members:
            test.stop(member)
        await test.settle()

    await start(ack_timeout=10)
    assert [it.action for it in await bus.changes("mail")] == ["define group"]
    before = stored(test)
    await start(ack_timeout=10)
    await bus.create_topic("out", if_not_exists=True)
    await bus.change_topic("orders", retention_ms=7 * DAY * 1000)
    assert stored(test) == before
    await start(ack_timeout=20)
    assert (await bus.changes("mail"))[0].in_words() == ["ack_timeout: 10s -> 20s"]
    # A command that repeats a worker's option changes no value, nor the note that a worker has set it.
    await start(ack_timeout=20, dead_letter="dead")
    before = stored(test)
    await run("holdfast group update mail --dead-letter dead")
    assert stored(test) == before


async def test_readers_of_topics_see_no_trail(bus):  # noqa: F811
    assert [topic.name for topic in await bus.topics()] == ["dead", "orders", "out", "refunds"]
    assert {record.topic async for record in bus.replay("*")} == {"orders", "refunds"}
    assert len(await bus.changes()) == 6


async def test_the_trail_holds_no_key_payload_or_secret(bus, test):  # noqa: F811
    for key in ("alice", "alice2"):
        await bus.set_schedule("s", "out", f"to {key}".encode(), key=key, headers={"to": key}, every=60)
        await bus.put_group("g", GroupDefinition(topics="orders", where=f"key == '{key}'"))
        await bus.set_route("r", "orders", to="out", where=f"key in ['{key}']")
    assert [it.in_words() for it in await bus.changes(limit=3)][::2] == [
        ["where: (not kept) -> (not kept)"],
        ["record: (not kept) -> (not kept)"],
    ]
    await bus.start_replay("fix", "billing", start="earliest", where="json.customer == 'alice'")
    await bus.publish_later("out", b"x", "alice", delay=60, name="cart-alice")
    await bus.cancel_delayed("out", "cart-alice", audit=True)
    await bus.delete_schedule("s")
    await bus.delete_route("r")
    await bus.delete_group("g")
    token = await bus.create_token("shop")
    assert len(await bus.changes()) == 18
    assert b"alice" not in stored(test)
    assert b"secret" not in stored(test)
    assert token[-20:].encode() not in stored(test)


@pytest.mark.parametrize(
    ("key", "name", "is_kept"),
    [
        ("Alice@example.com", "remind:alice%40example.com", False),
        ("customer-4711", "cart-4711", False),
        ("0f8fad5bd9cb", "0F8FAD5B-D9CB", False),
        (b"\xca\xfe", "cart-cafe", False),
        ("alice", "weekly-report", True),
        (None, "weekly-report", True),
    ],
)
async def test_a_cancel_keeps_no_name_that_is_made_from_the_key(bus, key, name, is_kept):  # noqa: F811
    await bus.publish_later("out", b"x", key, delay=60, name=name)
    await bus.cancel_delayed("out", name, audit=True)
    assert ((await bus.changes(limit=1))[0].details["name"] == name) == is_kept


@pytest.mark.parametrize(
    ("condition", "spells"),
    [
        ("key == 'a'", True),
        ('"a\\"" == key', True),
        ("int(key) == 42", True),
        ("key.startsWith('a')", True),
        ("key != ''", False),
        ("json.key == 'a'", False),
        ("headers['key'] == 'the key'", False),
        ("key == json.id2", False),
    ],
)
def test_conditions_that_may_spell_a_key(condition, spells):
    assert may_spell_key(condition) == spells


async def test_pages_merge_the_topic_with_the_other_changes(bus, monkeypatch):  # noqa: F811
    for number in range(1, 4):
        await bus.erase(["orders", "refunds"], [b"nobody"])
        await bus.change_topic("refunds", retention_bytes=number << 20)
    whole = await bus.changes(limit=None)
    assert [it.action for it in whole[:6]] == ["update topic", "erase"] * 3
    monkeypatch.setattr("holdfast.rpc.services.admin.changes._EXAMINED", 2)
    assert await bus.changes(limit=None) == whole
    assert await bus.changes(limit=5) == whole[:5]
    assert (await bus.changes("refunds"))[:-1] == whole[:6]
    with pytest.raises(InvalidArgumentError, match="at least 1"):
        await bus.changes(limit=0)


async def test_changes_stay_for_90_days_but_erases_and_a_secured_trail_stay_longer(bus, test):  # noqa: F811
    async def after(days):
        test.clock.move(test.clock.time() + days * DAY)
        await Retention(test._node.services.node).clean()
        return [it.action for it in await bus.changes()]

    await bus.erase("orders", [b"nobody"])
    assert len(await after(89)) == 7
    await bus.delete_topic("out")
    assert await after(2) == ["delete topic", "erase"]
    assert [json.loads(it.value)["action"] async for it in bus.replay("holdfast.audit")] == ["erase"]
    test._node.services.node.is_secure = True
    assert await after(1000) == ["delete topic", "erase"]
    await bus.change_topic("holdfast.audit", retention_ms=DAY * 1000)
    assert await after(0) == ["update topic"]
