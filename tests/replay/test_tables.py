"""A table is a mapping that is caught up on entry and stays current."""

from __future__ import annotations

import random
from dataclasses import dataclass
from uuid import UUID

import pytest

from holdfast import PayloadError
from holdfast.client.tables import changes as changes_module
from holdfast.errors import ClosedError, InvalidArgumentError, OverloadedError, UnknownTopicError


@dataclass
class Price:
    cents: int


@pytest.fixture
async def bus(client, test):
    await client.create_topic("prices", partitions=2)
    return client


async def test_a_table_has_the_latest_value_of_each_key_on_entry(bus, caplog):
    await bus.publish_many("prices", [b"1", b"2", b"3", b"", b"4"], ["a", "a", "b", "b", None])
    await bus.publish("prices", b"5", key=b"\xff")
    async with bus.table("prices") as table:
        assert table == {"a": b"2", "\udcff": b"5"}
        assert (len(table), "b" in table, 7 in table, table.get(""), table.progress) == (
            2,
            False,
            False,
            None,
            (6, 6),
        )
    assert "ignores records without a key" in caplog.text


@pytest.mark.parametrize("key", [17, UUID(int=17)])
async def test_integers_and_uuids_are_the_same_keys_as_in_a_publish(bus, key):
    await bus.publish("prices", b"1", key=key)
    async with bus.table("prices") as table:
        assert (key in table, table[key], table.get(key)) == (True, b"1", b"1")
        await table.put(key, b"2")
        assert table == {str(key): b"2"}
        await table.delete(key)
        assert not table


async def test_writes_show_at_once_and_reach_other_tables(test, bus):
    async with bus.table("prices", payload=Price) as ours, bus.table("prices", payload=Price) as theirs:
        await ours.put("lamp", Price(900))
        assert ours["lamp"] == Price(900)
        await test.settle()
        assert theirs == {"lamp": Price(900)}
        changes = theirs.changes()
        await ours.put("lamp", Price(950))
        await ours.delete("lamp")
        assert "lamp" not in ours
        assert [await anext(changes), await anext(changes)] == [("lamp", Price(950)), ("lamp", None)]
    assert [change async for change in changes] == []
    with pytest.raises(ClosedError):
        await ours.put("lamp", Price(1))


async def test_the_table_may_change_while_it_is_iterated(bus):
    await bus.publish_many("prices", [b"1"] * 3, list("abc"))
    async with bus.table("prices") as table:
        seen = []
        for key, _ in table.items():
            seen.append(key)
            for each in table:
                await table.delete(each)
        assert (sorted(seen), len(table)) == (list("abc"), 0)


async def test_a_value_that_does_not_decode_raises_for_its_key_alone(bus):
    async with bus.table("prices", payload=Price) as table:
        changes = table.changes()
        await bus.publish("prices", b"nonsense", key="lamp")
        await table.put("lamp2", Price(1))
        await bus.publish("prices", Price(2), key="lamp")
        await bus.publish("prices", b"nonsense", key="sofa")
        seen = []
        for _ in range(4):
            try:
                seen.append(await anext(changes))
            except PayloadError:
                seen.append(None)
        assert (seen.count(None), table["lamp"], "sofa" in table) == (2, Price(2), True)
        with pytest.raises(PayloadError, match="key 'sofa'"):
            table.get("sofa")


async def test_bad_input_gets_a_clear_answer(bus):
    with pytest.raises(UnknownTopicError):
        await bus.table("missing").__aenter__()
    with pytest.raises(ClosedError, match="not open yet"):
        len(bus.table("prices"))
    async with bus.table("prices") as table:
        for key, value in (("", b"1"), (7.5, b"1"), ("lamp", b"")):
            with pytest.raises(InvalidArgumentError):
                await table.put(key, value)


async def test_a_reader_of_changes_that_falls_too_far_behind_gets_an_error(bus, monkeypatch):
    monkeypatch.setattr(changes_module, "MAX_WAITING_BYTES", 200)
    async with bus.table("prices", payload=int) as table:
        changes = table.changes()
        for number in range(4):
            await table.put("lamp", number)
        assert [await anext(changes), await anext(changes)] == [("lamp", 0), ("lamp", 1)]
        with pytest.raises(OverloadedError, match="missed"):
            await anext(changes)
        assert table["lamp"] == 3


async def test_a_compacted_topic_gives_the_same_table_and_the_same_order(test, bus, caplog):
    await bus.create_topic("compacted", partitions=2, compact_after_ms=1_000)
    rng, expected = random.Random(3), {}
    for _ in range(6):
        keys = rng.choices("abcdefghijklmnop", k=8)
        values = [rng.choice((b"", b"%d" % rng.randrange(100))) for _ in keys]
        expected |= zip(keys, values, strict=True)
        await bus.publish_many("compacted", values, keys)
        await bus.publish("prices", b"between")
    before = [record async for record in bus.replay(["compacted", "prices"])]
    await test.advance(2)
    await bus.compact_topic("compacted")
    async with bus.table("compacted") as table:
        assert table == {key: value for key, value in expected.items() if value}
    after = [record async for record in bus.replay(["compacted", "prices"])]
    assert len(after) == len(expected) + 6
    assert after == [record for record in before if record in after]
    assert "without a key" not in caplog.text


async def test_no_table_keeps_an_erased_key(test, bus):
    await bus.create_topic("people", compact_after_ms=60_000)
    await bus.publish_many("people", [b"1", b"2"], ["ada", "bob"])
    async with bus.table("people") as before:
        changes = before.changes()
        await bus.erase(["people"], ["ada"])
        assert await anext(changes) == ("ada", None)
        async with bus.table("people") as after:
            assert before == after == {"bob": b"2"}
