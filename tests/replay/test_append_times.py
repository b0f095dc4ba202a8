"""Seeks and starts by append time are not misled by late events or wrong clocks."""

import asyncio
from datetime import timedelta

import pytest
from typer.testing import CliRunner

import holdfast
from holdfast import GroupDefinition, Record
from holdfast.cli.app import app
from holdfast.errors import FailedPreconditionError, GroupConflictError, InvalidArgumentError
from holdfast.operations.counts import of_new_group
from holdfast.operations.seek_preview import preview_seek
from holdfast.v1 import bus_pb2, groups_pb2, replays_pb2
from holdfast.v1.methods import Groups, Replays
from tests.apply.kit import apply, exported, passes
from tests.changes.kit import words_of

HOUR = timedelta(hours=1)
LATE = "skips up to 2 records that were appended more than a minute after that time"


@pytest.fixture
async def moment(client, test):
    """Return a time between offsets 1 and 2. Offset 0 of `ahead` has a wrong clock; 2 to 4 are late."""
    for topic in ("scans", "ahead", "out"):
        await client.create_topic(topic, partitions=1)
    await client.publish("ahead", "wrong", timestamp=test.clock.now() + 999 * HOUR)
    await client.publish("ahead", "old")
    await client.publish_many("scans", ["old"] * 2)
    await test.advance(10)
    moment = test.clock.now()
    for pause in (59, 2, 2):
        await test.advance(pause)
        await client.publish("scans", "late", timestamp=moment - HOUR)
    await client.publish("scans", "new")
    await client.publish("ahead", "new")
    await client.create_group("g", GroupDefinition(topics=["scans", "ahead"], start="latest"))
    await client.seek_group("g", None, "latest")
    await client.set_route("r", "scans", to="out")
    return moment


@pytest.fixture
def run(client, monkeypatch):
    async def run(line):
        loop = asyncio.get_running_loop()
        monkeypatch.setattr(
            "holdfast.cli.framework.session.with_client",
            lambda _, work: asyncio.run_coroutine_threadsafe(work(client), loop).result(),
        )
        result = await asyncio.to_thread(CliRunner().invoke, app, words_of(f"holdfast {line}"))
        assert result.exit_code == 0, result.output
        return " ".join(result.output.split())

    return run


async def floors(client, group="g"):
    return {lag.topic: lag.floor for lag in await client.lag(group)}


@pytest.mark.parametrize(("basis", "scans", "ahead"), [("record", 5, 0), ("append", 2, 2)])
async def test_a_group_seeks_and_starts_in_either_basis(client, moment, caplog, basis, scans, ahead):
    await client.seek_group("g", None, moment, time_basis=basis)
    assert await floors(client) == {"scans": scans, "ahead": ahead}
    assert (LATE in caplog.text) == (basis == "record")
    definition = GroupDefinition(topics=["scans", "ahead"], start=moment, time_basis=basis)
    assert f"{9 - scans - ahead} old records" in await of_new_group(client, definition)
    stored = (await client.create_group("new", definition)).definition
    assert (stored.start, stored.time_basis) == (moment, basis)
    assert await floors(client, "new") == {"scans": scans, "ahead": ahead}


@pytest.mark.parametrize(("basis", "copies"), [("record", 1), ("append", 4), (None, 4)])
async def test_a_route_seeks_and_starts_in_either_basis(client, moment, caplog, basis, copies):
    await client.seek_route("r", moment, time_basis=basis)
    assert (await client.wait_for_route("r")).routed == copies
    assert (LATE in caplog.text) == (basis == "record")
    await client.set_route("new", "scans", to="ahead", start=moment, time_basis=basis)
    assert (await client.wait_for_route("new")).routed == copies


async def test_a_seek_that_skips_no_late_event_does_not_warn(client, moment, caplog):
    await client.seek_group("g", None, moment + timedelta(seconds=10), time_basis="record")
    assert "seek by event time" not in caplog.text


async def test_handlers_start_at_an_append_time(client, test, moment):
    seen = []

    @holdfast.subscriber("scans", group="h", start=moment)
    async def handle(record: Record) -> None:
        seen.append(record.offset)

    test.include(handle)
    await test.settle()
    assert seen == [2, 3, 4, 5]
    found = await client.find_record("scans", 0, 1)
    assert [it.caveat for it in found.groups if it.group == "h"] == ["before start"]
    with pytest.raises(GroupConflictError, match="by append time"):
        await client.create_group("h", GroupDefinition(topics="scans", start=moment, time_basis="record"))


async def test_the_commands_count_and_warn_as_the_seek_does(client, moment, run):
    to = f"--to {moment.isoformat()}"
    for command in (
        "group seek g --topic scans --dry-run --time-basis record",
        "route seek r --yes --time-basis record",
    ):
        assert LATE in await run(f"{command} {to}")
    said = await run(f"group seek g {to} --yes")
    assert "repeats 5 settled records" in said
    assert "event time" not in said
    assert await floors(client) == {"scans": 2, "ahead": 2}
    assert "up to 4 records" in await run(f"route seek r {to} --yes")
    await run(f"route set new -t scans --to ahead --start {moment.isoformat()}")
    assert (await client.wait_for_route("new")).routed == 4


@pytest.mark.parametrize("basis", ['time_basis = "append"\n', ""])
async def test_the_set_up_file_takes_the_basis(client, moment, basis):
    start = f'topics = ["scans"]\nstart = "{moment.isoformat()}"\n{basis}'
    text = f'[groups.new]\n{start}[routes.new]\nto = "ahead"\n{start}'
    await apply(client, text)
    assert await floors(client, "new") == {"scans": 2}
    assert (await client.wait_for_route("new")).routed == 4
    assert await passes(client, text, strict=False)


async def test_a_wrong_basis_is_refused(client, moment):
    with pytest.raises(InvalidArgumentError, match="time_basis"):
        await client.seek_group("g", None, "latest", time_basis="event")
    with pytest.raises(InvalidArgumentError, match="time_basis"):
        GroupDefinition(topics="scans", time_basis="event")
    request = replays_pb2.StartReplayRequest(name="fix")
    request.definition.group, request.definition.start.append_time_us = "g", 1
    with pytest.raises(InvalidArgumentError, match="TIME_BASIS_APPEND"):
        await client._connected.call(Replays.StartReplay, request, None)


@pytest.mark.parametrize(("ahead", "is_missing"), [(999 * HOUR, False), (timedelta(seconds=30), True)])
async def test_an_expired_record_is_missing_only_if_its_time_is_credible(client, test, ahead, is_missing):
    await client.create_topic("scans", partitions=1, retention_ms=1_000)
    start = test.clock.now() + timedelta(seconds=20)
    await client.publish("scans", "ahead", timestamp=test.clock.now() + ahead)
    await test.advance(120)
    await client.publish("scans", "fresh")
    missed = []
    batches = client.replay_batches("scans", start=start, on_missed=missed.append)
    assert [it.first_offset async for it in batches] == [1]
    assert bool(missed) == is_missing


async def test_an_update_by_a_client_that_cannot_read_a_start_by_append_time_keeps_it(client, moment):
    await client.create_group("a", GroupDefinition(topics=["scans"], start=moment, time_basis="append"))
    as_release_8 = bus_pb2.GroupDefinition(topics=["scans", "ahead"])
    await client._connected.call(
        Groups.PutGroup, groups_pb2.PutGroupRequest(name="a", definition=as_release_8), None
    )
    kept = (await client.group("a")).definition
    assert (kept.start, kept.time_basis) == (moment, "append")
    assert (await client.put_group("a", GroupDefinition(topics=["scans"]))).definition.start == "earliest"


async def first_offset_of(records):
    async with records:
        return (await anext(aiter(records))).offset


async def test_a_group_goes_by_append_time_by_default(client, moment):
    definition = GroupDefinition(topics="scans", start=moment)
    await client.seek_group("g", None, moment)
    assert await floors(client) == {"scans": 2, "ahead": 2}
    assert await first_offset_of(client.subscribe("scans", "plain", start=moment)) == 2
    assert await first_offset_of(client.join("member", definition)) == 2
    assert (await client.receive("caller", definition=definition))[0].record.offset == 2
    text = f'[groups.new]\ntopics = ["scans"]\nstart = "{moment.isoformat()}"'
    await apply(client, text)
    assert await floors(client, "new") == {"scans": 2}
    assert await passes(client, text, strict=True, names=["new"])


async def test_a_group_that_starts_by_event_time_still_fits_a_program_without_a_basis(client, moment):
    await client.create_group("old", GroupDefinition(topics="scans", start=moment, time_basis="record"))
    definition = GroupDefinition(topics="scans", start=moment)
    assert (await client.create_group("old", definition)).definition.time_basis == "record"
    assert await first_offset_of(client.join("old", definition)) == 5
    text = f'[groups.old]\ntopics = ["scans"]\nstart = "{moment.isoformat()}"'
    assert await passes(client, text, strict=True, names=["old"])
    assert 'time_basis = "record"' in (await exported(client))[0]


async def test_a_time_within_imported_history_needs_a_basis(client, test, run):
    await client.create_topic("history", partitions=1)
    await client.create_group("g", GroupDefinition(topics="history"))
    now = test.clock.now()
    for hours in (3, 1):
        await client.publish("history", "imported", timestamp=now - hours * HOUR)
    await client.seek_group("g", to="latest")
    within = now - 2 * HOUR
    definition = GroupDefinition(topics="history", start=within)
    await client.create_topic("copies")
    await client.set_route("copy", "history", to="copies")
    for refused in (
        lambda: client.seek_group("g", to=within),
        lambda: client.seek_route("copy", within),
        lambda: client.set_route("new", "history", to="copies", start=within),
        lambda: client.create_group("new", definition),
        lambda: client.receive("new", definition=definition),
        lambda: first_offset_of(client.subscribe("history", "new", start=within)),
    ):
        with pytest.raises(FailedPreconditionError, match=r"imported history.*--time-basis record"):
            await refused()
    with pytest.raises(FailedPreconditionError, match="imported history"):
        await preview_seek(client, await client.lag("g"), within)
    assert await floors(client) == {"history": 2}
    for options, floor in (("--time-basis append", 0), ("--time-basis record", 1)):
        await run(f"group seek g --to {within.isoformat()} {options} --yes")
        assert await floors(client) == {"history": floor}
    await client.seek_group("g", to=now - 4 * HOUR)  # Both bases agree before the first event.
    assert await floors(client) == {"history": 0}
