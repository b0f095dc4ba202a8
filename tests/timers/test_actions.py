"""Schedules are paused, resumed and run, and delayed records are searched."""

from dataclasses import replace

import pytest

from holdfast.errors import FailedPreconditionError
from holdfast.rpc.features.timers import service as timers


async def test_a_pause_outlasts_a_new_definition_and_its_ticks_never_fire(test, client):
    await client.create_topic("t")
    await client.set_schedule("s", "t", b"tick", every=10, missed="all")
    await client.pause_schedule("s")
    assert (await client.set_schedule("s", "t", b"tick", every=20, missed="all")).paused
    await test.advance(100)
    with pytest.raises(FailedPreconditionError, match="delete the schedule first"):
        await client.delete_topic("t")
    resumed = await client.resume_schedule("s")
    await test.advance(15)
    assert (await client.resume_schedule("s"), test.records("t")) == (resumed, [])
    await test.advance(10)
    assert len(test.records("t")) == 1


async def test_a_repeated_run_publishes_once_and_leaves_the_schedule_alone(test, client, monkeypatch):
    await client.create_topic("t")
    await client.set_schedule("s", "t", b"tick", "k", every=10)
    paused = await client.pause_schedule("s")
    with monkeypatch.context() as patch:
        patch.setattr(client, "_effects", replace(client._effects, transaction_id=lambda: b"1" * 16))
        for _ in range(2):
            await client.run_schedule("s")
            await test.settle()
    (record,) = test.records("t")
    assert (record.key, record.value, dict(record.headers)) == (b"k", b"tick", {"holdfast-schedule": b"s"})
    assert await client.schedule("s") == paused


async def test_delayed_records_are_found_by_name_and_key_and_paged(test, client, monkeypatch):
    async def names(*limit, **options):
        return [each.name for each in await client.delayed("t", *limit, **options)]

    monkeypatch.setattr(timers, "_SEARCHED_ROWS", 2)
    await client.create_topic("t")
    for number in range(12):
        await client.publish_later("t", b"x", f"k{number % 5}", delay=60, name=f"n{number}")
    assert [await names(name=name) for name in ("n0", "n7", "n")] == [["n0"], ["n7"], []]
    assert await names(name="n7", key="k1") == []
    assert await names(key="k1") == ["n1", "n6", "n11"]
    (first,) = await client.delayed("t", 1, key="k1")
    await client.cancel_delayed("t", first.name)
    assert await names(1, key="k1", after=first.cursor) == ["n6"]
