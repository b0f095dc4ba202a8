"""Deletions reach every reader that may hold their key, and an erase neither spreads nor forgets a key."""

from __future__ import annotations

import json

import pytest

from holdfast import BacklogLimit, Condition, GroupDefinition, Nack
from holdfast.cluster.compaction.round import Round
from holdfast.cluster.delivery.group.outcomes import failed_deletions
from holdfast.cluster.erasure import search
from holdfast.conditions import Subject
from holdfast.conditions.budget import TURN_WORK, Evaluator
from holdfast.conditions.deletions import judge_deletion
from holdfast.errors import UnknownTopicError
from holdfast.operations.checkup import check_up
from holdfast.rpc.access.policy import Policy
from holdfast.rpc.features.compaction import engine
from holdfast.storage import lineage
from holdfast.testing import TestBus

EU, VALUE, HOUR_MS = "json.region == 'eu'", b'{"region":"eu"}', 3_600_000


@pytest.fixture
async def bus(client, test):
    async with client:
        for topic in ("users", "table"):
            await client.create_topic(topic, partitions=1, compact_after_ms=HOUR_MS)
        for topic in ("history", "dead"):
            await client.create_topic(topic, partitions=1)
        await client.publish("users", VALUE, key="ada", headers={"region": "eu"})
        yield client


async def values(bus, topic):
    return [record.value async for record in bus.replay(topic, linearizable=True)]


async def route(bus, source, to, **options):
    await bus.set_route(to, source, to=to, start="earliest", **options)
    await bus.wait_for_route(to)
    return await bus.route(to)


async def take(bus, test, reject=(), topics="users", **options):
    """Settle what the group gets, rejecting the given values, and return the offsets."""
    offsets = []
    for _ in range(3):
        while got := await bus.receive("cache", 1, definition=GroupDefinition(topics=topics, **options)):
            offsets.append(got[0].record.offset)
            if got[0].record.value in reject:
                await bus.settle(nacks=[Nack(got[0].token, "a bug", "reject")])
            else:
                await bus.settle([got[0].token])
        await test.advance(0.5)
    return offsets


async def letter_counts(bus):
    return {each.name: each.dead_letters for each in (await bus.summary()).topics if each.dead_letters}


@pytest.mark.parametrize(
    ("where", "result"),
    [
        (EU, None),
        ("has(json.region)", None),
        ("has(headers.region) && headers.region == 'eu'", None),
        ("!('region' in headers)", None),
        ("has(headers.kind)", True),
        ("headers.kind == 'order'", False),
        (f"{EU} && key == 'bob'", False),
        (f"{EU} || key == 'ada'", True),
    ],
)
def test_a_condition_on_a_deletion_is_true_false_or_unknown(where, result):
    deletion = Subject("users", b"ada", b"", [("kind", b"user")], 0)
    assert judge_deletion([Condition(where)], deletion, Evaluator()) is result


@pytest.mark.parametrize("kind", [str, bytes])
async def test_optional_text_and_bytes_get_none_only_for_a_deletion(client, kind):
    got = []

    @client.subscriber("users", group="cache", payload=kind | None)
    async def keep(user):
        got.append(user)

    async with TestBus(client) as test:
        await client.publish("users", b"", key="ada")
        await test.advance(1)
        await client.update_topic("users", compact_after_ms=HOUR_MS)
        await client.publish("users", b"", key="ada")
        await test.advance(1)
    assert got == [kind(), None]


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
@pytest.mark.parametrize(("kind", "handled"), [(bytes, 2), (bytes | None, 1)])
async def test_a_parser_error_skips_a_deletion_unless_the_handler_takes_none(
    client, semantics, kind, handled
):
    got = []

    @client.subscriber("users", group="cache", where=EU, payload=kind, semantics=semantics)
    async def keep(user):
        got.append(json.loads("<html>Bad gateway" if user is None else user))

    async with TestBus(client) as test:
        await client.update_topic("users", compact_after_ms=HOUR_MS)
        await client.publish_many("users", [VALUE, b"", VALUE], keys=["ada"] * 3)
        await test.advance(60)
    assert len(got) == handled


async def test_a_costly_filter_judges_rejected_deletions_in_turns(client, monkeypatch):
    where, turns = f"key != '{'x' * 900}' && {EU}", []
    monkeypatch.setattr(failed_deletions.FailedDeletions, "report", lambda *args: turns.append(args[-1]))

    @client.subscriber("users", group="cache", where=where, ordering="none", batch=50)
    async def keep(users: list[dict]):
        pass

    async with TestBus(client) as test:
        await client.update_topic("users", compact_after_ms=HOUR_MS)
        await client.publish_many("users", [b""] * 50, keys=["ada"] * 50)
        await test.advance(10)
        assert (len(turns), (await client.summary()).groups[0].lag) == (50, 0)
    assert max(map(turns.count, turns)) <= TURN_WORK // len(where) + 1


@pytest.mark.parametrize("where", ["has(json.region)", "has(headers.region)"])
async def test_a_deletion_reaches_filtered_groups_and_compacted_targets(bus, test, where):
    await bus.publish_many("users", [b"{}", b"", b"{}"], keys=["bob", "ada", "eve"])
    assert await take(bus, test, where=where) == [0, 2]
    assert (await bus.group("cache")).filter_errors == 0
    for target, expected in ("table", [VALUE, b""]), ("history", [VALUE]):
        assert (await route(bus, "users", target, where=where)).errors == 0
        assert await values(bus, target) == expected


async def test_an_empty_value_is_a_deletion_once_its_topic_is_compacted(bus, test):
    await bus.publish("history", b"", key="ada")
    assert await take(bus, test, topics="history", where=EU, on_filter_error="skip") == []
    assert (await route(bus, "history", "table", where=EU, on_filter_error="skip")).errors == 1
    await bus.update_topic("history", compact_after_ms=HOUR_MS)
    await bus.publish("history", b"", key="ada")
    assert await take(bus, test, topics="history", where=EU) == [1]
    assert await values(bus, "table") == [b""]


@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
@pytest.mark.parametrize("dead_letter", [None, "dead"])
async def test_a_handler_that_cannot_take_none_is_not_blocked(client, caplog, ordering, dead_letter):
    got = []

    @client.subscriber("users", group="cache", where=EU, ordering=ordering, dead_letter=dead_letter)
    async def keep(user: dict):
        got.append(user)

    async with TestBus(client) as test:
        await client.update_topic("users", compact_after_ms=HOUR_MS)
        await client.publish_many("users", [VALUE, b"", b"", VALUE], keys=["ada"] * 4)
        await test.advance(1)
        assert (len(got), (await client.summary()).groups[0].lag, await letter_counts(client)) == (2, 0, {})
    assert any("is skipped" in each.message for each in caplog.records if "client" in each.name)


@pytest.mark.parametrize(
    ("where", "expected"), [(EU, ("done", "deletion")), ("key == 'ada'", ("dead", None))]
)
async def test_only_a_deletion_with_an_unknown_result_is_skipped(bus, test, where, expected):
    await bus.publish("users", b"", key="ada")
    await take(bus, test, [b""], where=where, dead_letter="dead")
    test.restart_broker()
    (found,) = (await bus.find_record("users", 0, 1)).groups
    assert (found.stage, found.caveat) == expected


async def test_a_new_key_that_needs_the_value_is_reported_for_a_compacted_target(bus, caplog):
    await bus.publish("users", b"", key="ada")
    assert (await route(bus, "users", "history", new_key="json.region")).errors == 0
    assert "tombstone" not in caplog.text
    table = await route(bus, "users", "table", new_key="json.region", on_filter_error="skip")
    assert "keeps the deleted key" in table.last_error
    assert "route table: new_key fails on a tombstone" in caplog.text


async def fill(bus, test, topic):
    """Bring a topic to its backlog limit."""
    await bus.publish_many(topic, ["x"] * 5)
    await bus.receive("slow", definition=GroupDefinition(topics=topic))
    await bus.update_topic(topic, backlog=[BacklogLimit("slow", max_records=2)])
    await test.advance(1)


async def test_a_tombstone_stays_until_a_waiting_route_has_copied_it(bus, test):
    async def compact():
        for _ in range(3):
            await test.advance(1)
            await bus.compact_topic("users")
        return await values(bus, "users")

    await route(bus, "users", "table")
    await fill(bus, test, "table")
    await bus.update_topic("users", compact_after_ms=1, tombstone_ttl_ms=1)
    await bus.publish("users", b"", key="ada")
    assert await compact() == [b""]
    await bus.update_topic("table", backlog=[])
    assert await compact() == []
    assert (await values(bus, "table"))[-1] == b""


async def compact_for_days(bus, test, days=3):
    for _ in range(days):
        await test.advance("1d")
        await bus.compact_topic("users")
    return [(record.key, record.value) async for record in bus.replay("users")]


@pytest.mark.parametrize("end", ["reads", "is deleted", "reads another topic"])
@pytest.mark.parametrize("sources", [{"topics": "users"}, {"patterns": "use*"}])
async def test_a_deletion_stays_until_a_lagging_group_has_seen_it(bus, test, sources, end):
    await bus.put_group("cache", GroupDefinition(**sources))
    await bus.settle([each.token for each in await bus.receive("cache", 9)])
    await bus.publish("users", b"", key="ada")
    await bus.put_group("later", GroupDefinition(topics="users", start="latest"))
    await bus.put_group("elsewhere", GroupDefinition(topics="table"))
    assert await compact_for_days(bus, test) == [(b"ada", b"")]
    titles = [it.title for it in (await check_up(bus, limit=9)).findings if it.kind == "held_deletions"]
    assert titles == ["Group cache has no members, and holds back the deletions of users"]
    if end == "reads":
        (got,) = await bus.receive("cache", 9)
        assert (got.record.value, await bus.settle([got.token])) == (b"", {})
    elif end == "is deleted":
        await bus.delete_group("cache")
    else:
        await bus.put_group("cache", GroupDefinition(topics="table"))
    assert await compact_for_days(bus, test, 1) == []


@pytest.mark.parametrize("end", ["reads", "is cancelled"])
async def test_a_deletion_stays_until_a_named_replay_has_seen_it(bus, test, end):
    async def receive():
        found = await bus.receive("cache", 9, takes_replays=True, wait=0)
        await bus.settle([each.token for each in found])
        return [each.record.value for each in found]

    await bus.put_group("cache", GroupDefinition(topics="users"))
    await bus.publish("users", b"", key="ada")
    assert await receive() + await receive() == [VALUE, b""]
    await bus.start_replay("again", "cache", start="earliest")
    (first,) = await bus.receive("cache", 1, takes_replays=True)
    await bus.settle([first.token])
    await bus.pause_replay("again")
    await bus.publish("users", b"", key="bob")
    await receive()
    assert await compact_for_days(bus, test) == [(b"ada", b""), (b"bob", b"")]
    titles = [it.title for it in (await check_up(bus, limit=9)).findings if it.kind == "held_deletions"]
    assert titles == ["Replay again is paused, and holds back the deletions of users"]
    if end == "reads":
        await bus.resume_replay("again")
        assert await receive() == [b""]
    else:
        await bus.cancel_replay("again")
    assert await compact_for_days(bus, test, 1) == []


@pytest.mark.parametrize("restarts", [False, True])
async def test_the_deletion_of_an_erase_waits_for_no_group(bus, test, monkeypatch, restarts):
    await bus.put_group("abandoned", GroupDefinition(topics="users"))
    await bus.publish("users", b"", key="bob")
    await compact_for_days(bus, test)
    await bus.erase("users", "ada")
    await test.advance("23h")
    await bus.compact_topic("users")
    assert await values(bus, "users") == [b"", b""]
    if restarts:
        test.restart_broker()
    assert await compact_for_days(bus, test, 1) == [(b"bob", b"")]
    rounds = []
    monkeypatch.setattr(engine, "Round", lambda *given: rounds.append(given) or Round(*given))
    assert (await compact_for_days(bus, test), rounds) == ([(b"bob", b"")], [])


async def test_an_erase_spreads_its_key_to_no_topic(bus, test):
    await route(bus, "users", "history")
    await route(bus, "users", "table", where=EU, dead_letter="dead")
    assert (await bus.erase(["users", "history", "table"], "ada")).records == 3
    assert await take(bus, test, [b""], dead_letter="dead") == [1]
    assert [await values(bus, topic) for topic in ("history", "dead", "table")] == [[], [], [b""]]
    assert (await bus.erase("users", "ada", keep_in="*")).records == 0


async def test_a_lagging_route_copies_no_earlier_tombstone_of_an_erased_key(bus):
    await bus.publish("users", b"", key="ada")
    await bus.erase("users", "ada")
    await route(bus, "users", "history")
    assert (await values(bus, "users"), await values(bus, "history")) == ([b""], [])


async def test_an_erase_names_former_targets_also_behind_a_deleted_topic(bus, test):
    for source, target in ("users", "history"), ("history", "table"):
        await route(bus, source, target)
        await bus.delete_route(target)
    await bus.delete_topic("history")
    await bus.create_topic("history")
    assert (await bus.erase("users", "bob", keep_in="table")).other_topics == ("table",)
    await take(bus, test, [VALUE], dead_letter="dead")
    await bus.put_group("cache", GroupDefinition(topics="users"))
    assert await letter_counts(bus) == {"dead": 1}
    await bus.redrive_dead_letters("dead", to="history", force=True)
    test.restart_broker()
    assert (await bus.erase("users", "ada", keep_in="table")).other_topics == ("table",)
    assert await values(bus, "history") == []


async def test_a_topic_with_too_many_sources_is_always_named(bus, test, monkeypatch):
    monkeypatch.setattr(lineage, "MAX_SOURCES", 0)
    await route(bus, "users", "history")
    assert (await bus.erase("table", "ada", keep_in="history")).other_topics == ("history",)
    with test._broker.store.read() as reader:
        assert lineage.count_full(reader) == 1


async def test_topics_without_a_grant_are_only_counted(bus, monkeypatch):
    await route(bus, "users", "history", dead_letter="dead")
    monkeypatch.setattr(Policy, "may", lambda self, need: need.name != "history")
    done = await bus.erase("users", "ada", keep_in="history")
    assert (done.other_topics, done.hidden_topics) == ((), 1)


async def test_a_dry_run_gives_the_result_of_the_erase_and_changes_nothing(bus, monkeypatch):
    monkeypatch.setattr(search, "SLICE_RECORDS", 30)
    for _ in range(8):
        await bus.publish_many("users", ["x", "y"], keys=["ada", "bob"])
    await bus.publish_later("users", "z", key="ada", delay=60)
    await route(bus, "users", "history", dead_letter="dead")
    calls = []
    dry = await bus.erase(
        ["users", "hist*"], "ada", dry_run=True, on_progress=lambda *pair: calls.append(pair)
    )
    assert (dry.records, dry.delayed, dry.other_topics) == (18, 1, ())
    assert len(calls) > 1
    assert await bus.erase(["users", "hist*"], "ada") == dry
    with pytest.raises(UnknownTopicError):
        await bus.erase("nothing", "ada", dry_run=True)


async def test_a_repeated_receive_leaves_out_an_erased_record(bus):
    await bus.publish("users", "x", key="bob")
    assert len(await bus.receive("mail", 9, definition=GroupDefinition(topics="users"), request_id="r")) == 2
    await bus.erase("users", "ada")
    assert [each.record.key for each in await bus.receive("mail", 9, request_id="r")] == [b"bob"]


async def test_the_dead_letters_of_a_route_are_counted_until_they_are_erased(bus, test):
    await bus.publish("users", "no JSON", key="bob")
    await route(bus, "users", "history", where="json.age > 1", dead_letter="dead")
    assert await letter_counts(bus) == {"dead": 2}
    await bus.delete_route("history")
    await bus.erase("dead", "ada")
    await test.advance(60)
    assert await letter_counts(bus) == {"dead": 1}


async def test_a_backlog_limit_does_not_delay_the_dead_letters_of_a_route(bus, test):
    await fill(bus, test, "dead")
    await bus.set_route("old", "users", to="history", where="json.age > 1", dead_letter="dead")
    await bus.publish_many("users", ["no JSON", {"age": 2}])
    await test.advance(1)
    found = await bus.route("old")
    assert (found.routed, found.errors) == (1, 1)
