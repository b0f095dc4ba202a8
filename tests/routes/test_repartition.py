"""The steps of `holdfast repartition`, on the real services in virtual time."""

import asyncio
import random
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

import holdfast
from holdfast import BacklogLimit, GroupDefinition, Retry, subscriber
from holdfast.errors import FailedPreconditionError, TopicExistsError, UnavailableError
from holdfast.operations.checkup import check_up
from holdfast.operations.repartition import move as moving
from holdfast.operations.repartition.move import move
from holdfast.operations.repartition.start import start
from holdfast.operations.repartition.status import status
from holdfast.settings.topics import TOPIC_LIMITS


@pytest.fixture
async def bus(client, test):
    await client.create_topic("old", partitions=3)
    return client


async def publish(bus, numbers, topic="old"):
    await asyncio.gather(*(bus.publish(topic, {"n": n, "half": n % 2}, key=f"k{n % 7}") for n in numbers))


async def work(test, topic, *, fails=(), error=holdfast.ParkRecord, group="g", **options):
    """Run a worker until it has nothing to do, and return the numbers that it has handled."""
    handled = []

    @subscriber(topic, group=group, **options)
    async def handle(value: dict) -> None:
        if value["n"] in fails:
            raise error()
        handled.append(value["n"])

    member = test.include(handle)
    await test.settle()
    test.stop(member)
    await test.settle()
    return handled


def by_key(numbers):
    return sorted(numbers, key=lambda n: n % 7)


class Interrupted:
    """Passes calls on to a client, and fails after some calls that change something."""

    CHANGES = ("create_topic", "set_schema", "set_route", "seek_group", "skip_records", "put_group")

    def __init__(self, client, calls):
        self.client, self.calls = client, calls

    def __getattr__(self, name):
        if name in self.CHANGES:
            self.calls -= 1
            if self.calls < 0:
                raise UnavailableError("interrupted")
        return getattr(self.client, name)


@dataclass
class First:
    n: int


@dataclass
class Second:
    n: int
    half: int = 0


@pytest.mark.parametrize("calls", range(5))
async def test_start_copies_settings_and_schemas_wherever_it_was_interrupted(bus, calls):
    await bus.change_topic(
        "old",
        max_record_bytes=5_000,
        retention_ms="7d",
        retention_bytes=10**9,
        idempotency_ttl_ms="1h",
        backlog=[BacklogLimit("g", 1_000)],
        priority="critical",
        compact_after_ms="1h",
        tombstone_ttl_ms="2h",
    )
    for version in (First, Second):
        await bus.set_schema("old", version, mode="warn", force=True)
    await publish(bus, range(10))
    await asyncio.gather(start(Interrupted(bus, calls), "old", "new", partitions=5), return_exceptions=True)
    route = await start(bus, "old", "new", partitions=5)
    old, new = await bus.topic("old"), await bus.topic("new")
    assert new.partitions == 5
    assert [getattr(new, it.name) for it in TOPIC_LIMITS] == [getattr(old, it.name) for it in TOPIC_LIMITS]
    for version in (1, 2, None):
        was, has = await bus.schema("old", version), await bus.schema("new", version)
        assert (has.version, has.document, has.mode) == (was.version, was.document, "warn")
    assert (await bus.wait_for_route(route.name)).routed == 10


async def test_start_refuses_what_would_mix_or_repeat_records(bus):
    await bus.create_group("all", GroupDefinition(patterns="o*"))
    with pytest.raises(FailedPreconditionError, match=r"group all would read old\.v2"):
        await start(bus, "old", "old.v2")
    assert [topic.name for topic in await bus.topics()] == ["old"]
    await bus.create_topic("used", partitions=3)
    await publish(bus, [1], "used")
    with pytest.raises(FailedPreconditionError, match="already has records"):
        await start(bus, "old", "used")
    await start(bus, "old", "new", partitions=5)
    with pytest.raises(TopicExistsError):
        await start(bus, "old", "new", partitions=6)
    for other in ({"new": "third"}, {"new": "new", "new_key": "json.n"}):
        with pytest.raises(FailedPreconditionError, match="with other options"):
            await start(bus, "old", **other)


@pytest.mark.parametrize("semantics", ["at_least_once", "exactly_once"])
@pytest.mark.parametrize("ordering", ["partition", "key", "none"])
@pytest.mark.parametrize("seed", [0, 1])
async def test_a_moved_group_gets_exactly_the_unsettled_records(bus, test, ordering, semantics, seed):
    chance, options = (
        random.Random(f"{seed} {ordering} {semantics}"),
        {"ordering": ordering, "semantics": semantics},
    )
    await publish(bus, range(60))
    before = await work(test, "old", fails=chance.sample(range(20, 60), 2), **options)
    await start(bus, "old", "new", partitions=chance.choice([1, 2, 8]))
    await publish(bus, range(60, 70))
    await asyncio.gather(move(Interrupted(bus, chance.randrange(4)), "old", "g"), return_exceptions=True)
    moved = await move(bus, "old", "g")
    assert moved.earlier or (moved.waiting, moved.retrying > 0) == (70 - len(before), True)
    await publish(bus, range(70, 80))
    await bus.wait_for_route((await status(bus, "old")).route)
    await publish(bus, range(80, 90), "new")
    after = await work(test, "new", **options)
    assert sorted(before + after) == list(range(90))
    assert ordering == "none" or by_key(before + after) == by_key(range(90))
    assert (await move(bus, "old", "g")).earlier
    await bus.delete_topic("old")
    assert await work(test, "new", **options) == []
    assert (await bus.group("g")).missed == 0


async def test_a_group_moves_to_another_key_and_keeps_its_filter(bus, test):
    options = {"ordering": "key", "where": "json.n != 33"}
    await publish(bus, range(40))
    before = await work(test, "old", fails=[10], **options)
    await start(bus, "old", "new", new_key="json.half")
    await move(bus, "old", "g")
    assert sorted(await work(test, "new", **options)) == [10, 17, 24, 31, 38]
    assert len(before) == 34
    assert {record.key for record in test.records("new")} == {b"0", b"1"}


@pytest.mark.parametrize("where", ["topic == 'old'", "key == 'k1'", "!('holdfast-route' in headers)"])
async def test_a_filter_that_could_skip_the_copies_holds_the_move_back(bus, test, where):
    await bus.create_group("g", GroupDefinition(topics="old", where=where))
    await publish(bus, [1])
    await start(bus, "old", "new", new_key="json.half")
    with pytest.raises(FailedPreconditionError, match="first change the filter"):
        await move(bus, "old", "g")
    await bus.put_group("g", GroupDefinition(topics="old", where="topic in ['old', 'new']"))
    await move(bus, "old", "g")
    assert await work(test, "new") == [1]


async def test_an_at_most_once_group_gets_no_settled_copy(bus, test):
    await publish(bus, range(30))
    await work(test, "old", semantics="at_most_once")
    await bus.seek_group("g", "old", "earliest", partitions=[1])
    again = sorted(int(each.value[5:].split(b",")[0]) for each in test.records("old") if each.partition == 1)
    await start(bus, "old", "new", partitions=2)
    await move(bus, "old", "g")
    assert sorted(await work(test, "new", semantics="at_most_once")) == again != []


async def test_the_old_workers_may_go_on_after_an_interrupted_move(bus, test):
    await publish(bus, range(30))
    before = await work(test, "old", fails=[10], ordering="key")
    await start(bus, "old", "new", partitions=1)
    with pytest.raises(UnavailableError):
        await move(Interrupted(bus, 3), "old", "g")
    await bus.restore_parked("g")
    await publish(bus, range(30, 40))
    before += await work(test, "old", fails=[35], ordering="key")
    await move(bus, "old", "g")
    assert (len(before), await work(test, "new", ordering="key")) == (39, [35])


async def test_dead_letters_are_settled_and_a_redrive_is_not_lost(bus, test):
    options = {"ordering": "key", "retry": Retry(attempts=1), "dead_letter": "dead"}
    await publish(bus, range(20))
    await work(test, "old", fails=[3, 4], error=ValueError, **options)
    await start(bus, "old", "new", partitions=5)
    await bus.redrive_dead_letters("dead", holdfast.DeadLetterFilter(key="k3"))
    with pytest.raises(FailedPreconditionError, match="no copy of 1 record"):
        await move(bus, "old", "g")
    assert await work(test, "old", **options) == [3]
    assert (await move(bus, "old", "g")).dead_letters == 1
    assert await work(test, "new", **options) == []
    await bus.delete_topic("old")
    await bus.redrive_dead_letters("dead", to="new")
    assert await work(test, "new", **options) == [4]


@pytest.mark.parametrize("dead_letter", [None, "failed"])
async def test_a_record_that_the_route_could_not_copy_holds_the_move_back(bus, test, dead_letter):
    await bus.create_topic("failed")
    await bus.create_group("g", GroupDefinition(topics="old"))
    ack = await bus.publish("old", {"n": 1})
    route = await start(bus, "old", "new", new_key="json.half", dead_letter=dead_letter)
    if dead_letter is None:
        assert "it waits" in (await status(bus, "old")).before_publishers[0]
        await bus.skip_in_route(route.name, "old", ack.partition, ack.offset)
    assert "route has" in (await status(bus, "old")).before_publishers[0]
    with pytest.raises(FailedPreconditionError, match="1 dead letter" if dead_letter else "no copy of 1"):
        await move(bus, "old", "g")
    assert await work(test, "old") == [1]
    await bus.discard_dead_letters("failed")
    assert (await move(bus, "old", "g")).waiting == 0


@pytest.mark.parametrize("compacted", ["old", "new"])
async def test_compaction_of_either_topic_leaves_the_latest_record_of_each_key(bus, test, compacted):
    await bus.change_topic("old", compact_after_ms="1h")
    await publish(bus, range(14))
    await work(test, "old")
    await publish(bus, range(14, 28))
    await bus.wait_for_route((await start(bus, "old", "new", partitions=5)).name)
    await bus.change_topic(compacted, compact_after_ms=1)
    await test.advance(1)
    await bus.compact_topic(compacted)
    assert len(test.records(compacted)) == 7
    await move(bus, "old", "g")
    assert sorted(await work(test, "new")) == list(range(14 if compacted == "old" else 21, 28))


@pytest.mark.parametrize("trimmed", ["old", "new"])
async def test_retention_loses_no_record_through_a_move(bus, test, trimmed):
    await publish(bus, range(10))
    await work(test, "old")
    await publish(bus, range(10, 20))
    await bus.wait_for_route((await start(bus, "old", "new")).name)
    await bus.change_topic(trimmed, retention_ms="1m")
    await test.advance(300)
    assert test.records(trimmed) == []
    if trimmed == "new":
        with pytest.raises(FailedPreconditionError, match="no copy of 10 records"):
            await move(bus, "old", "g")
    else:
        await move(bus, "old", "g")
    assert sorted(await work(test, "old" if trimmed == "new" else "new")) == list(range(10, 20))


async def test_acks_behind_a_parked_record_that_retention_has_removed_still_count(bus, test):
    await publish(bus, range(0, 700, 7))
    await test.advance(3_000)
    await publish(bus, range(700, 1_400, 7))
    assert len(await work(test, "old", fails=[*range(0, 700, 7), 707], ordering="none")) == 99
    await bus.wait_for_route((await start(bus, "old", "new")).name)
    await bus.change_topic("old", retention_ms="40m")
    await test.advance(120)
    assert len(test.records("old")) == 100
    await move(bus, "old", "g")
    assert [n for n in await work(test, "new", ordering="none") if n >= 700] == [707]


async def test_a_group_that_reads_both_topics_keeps_its_settled_records_of_either(bus, test):
    await publish(bus, range(21))
    await work(test, "old", fails=[0, 1], ordering="key")
    await start(bus, "old", "new")
    await bus.put_group("g", GroupDefinition(topics=["old", "new"], ordering="key"))
    await work(test, "new", fails=[1, 2], ordering="key")
    await move(bus, "old", "g")
    await bus.restore_parked("g")
    assert await work(test, "new", ordering="key") == [1, 8, 15]


async def test_groups_of_patterns_and_of_plain_subscribers_move(bus, test):
    await publish(bus, range(5))
    await work(test, "o*", exclude=["old.v2"])
    async with bus.subscribe("old", "plain") as records:
        for _ in range(5):
            await (await anext(aiter(records))).ack()
    await test.advance(60)  # The group keeps the seat of a plain subscriber for a while.
    await start(bus, "old", "old.v2")
    await publish(bus, [5])
    for group in ("g", "plain"):
        assert (await move(bus, "old", group)).waiting == 1
    assert await work(test, "o*") == [5]
    async with bus.subscribe("old.v2", "plain") as records:
        assert (await anext(aiter(records))).value.startswith(b'{"n":5')


async def test_workers_of_the_wrong_topic_wait(bus, test, caplog):
    handled = []

    def worker(topic):
        @subscriber(topic, group="g")
        async def handle(value: dict, record: holdfast.Record) -> None:
            handled.append((record.topic, value["n"]))

        return test.include(handle)

    first = worker("old")
    await publish(bus, [0])
    await start(bus, "old", "new")
    await test.settle()
    worker("new")
    await test.settle()
    assert "run: holdfast repartition move old g" in caplog.text
    with pytest.raises(FailedPreconditionError, match="still has 1 member"):
        await move(bus, "old", "g", timeout=0)
    test.stop(first)
    await test.settle()
    await publish(bus, [1])
    await move(bus, "old", "g")
    worker("old")
    await publish(bus, [2])
    await test.advance(1)
    assert "the group has moved from old to new" in caplog.text
    assert sorted(handled) == [("new", 1), ("new", 2), ("old", 0)]


async def test_a_move_notices_a_worker_that_has_run_meanwhile(bus, test, monkeypatch):
    await publish(bus, range(5))
    await bus.create_group("g", GroupDefinition(topics="old"))
    await start(bus, "old", "new")
    seek = bus.seek_group

    async def seek_beside_a_worker(*arguments):
        await work(test, "old")
        return await seek(*arguments)

    monkeypatch.setattr(bus, "seek_group", seek_beside_a_worker)
    with pytest.raises(FailedPreconditionError, match="during the move"):
        await move(bus, "old", "g")
    monkeypatch.undo()
    assert (await move(bus, "old", "g")).waiting == 0


async def test_a_move_notices_a_dead_letter_that_the_route_makes_meanwhile(bus, test, monkeypatch):
    await bus.create_topic("failed")
    await bus.create_group("g", GroupDefinition(topics="old"))
    await start(bus, "old", "new", new_key="json.half", dead_letter="failed")
    wait = moving._without_members

    async def wait_for_a_last_record(*arguments):
        await bus.publish("old", {"n": 1})
        assert await work(test, "old") == [1]
        return await wait(*arguments)

    monkeypatch.setattr(moving, "_without_members", wait_for_a_last_record)
    with pytest.raises(FailedPreconditionError, match="1 dead letter"):
        await move(bus, "old", "g")


async def test_a_move_refuses_a_replay_and_too_many_scattered_acks(bus, test, monkeypatch):
    await publish(bus, range(30))
    await work(test, "old", fails=[0], ordering="none")
    await start(bus, "old", "new")
    await bus.start_replay("fix", "g", start="earliest")
    with pytest.raises(FailedPreconditionError, match="unfinished replay fix"):
        await move(bus, "old", "g")
    await bus.cancel_replay("fix")
    monkeypatch.setattr(moving, "MAX_SETTLED_ABOVE", 2)
    with pytest.raises(FailedPreconditionError, match="holdfast group retries g"):
        await move(bus, "old", "g")


async def test_records_are_skipped_in_several_steps(bus):
    await bus.create_topic("long", partitions=1)
    await bus.publish_many("long", [b""] * 9_000)
    await bus.create_group("g", GroupDefinition(topics="long"))
    await bus.skip_records("g", "long", 0, range(1, 9_000, 2))
    assert [(lag.floor, lag.records) for lag in await bus.lag("g")] == [(0, 4_500)]


async def test_status_lists_each_missing_step_until_it_is_done(bus, test):
    with pytest.raises(FailedPreconditionError, match="repartition start"):
        await status(bus, "old")
    for topic in ("up", "down"):
        await bus.create_topic(topic)
    await bus.create_group("g", GroupDefinition(topics="old"))
    await bus.create_group("h", GroupDefinition(topics="up", dead_letter="old"))
    await bus.set_route("out", "old", to="down")
    await bus.set_route("in", "up", to="old")
    await bus.set_schedule("daily", "old", b"", every="1d")
    await bus.publish_later("old", b"", delay="1d", name="later")
    await publish(bus, [1])
    await start(bus, "old", "new")
    steps = [
        ("repartition move old g", lambda: move(bus, "old", "g")),
        ("route out reads", lambda: bus.set_route("out", "new", to="down")),
        ("move its publishers", lambda: test.advance(61)),
        ("delayed records", lambda: bus.cancel_delayed("old", "later")),
        ("schedule daily", lambda: bus.set_schedule("daily", "new", b"", every="1d")),
        ("route in publishes", lambda: bus.set_route("in", "up", to="new")),
        ("group h sends", lambda: bus.delete_group("h")),
    ]
    for done, (text, step) in enumerate(steps):
        found = await status(bus, "old")
        assert (len(found.before_publishers), len(found.before_deletion)) == (max(0, 2 - done), 7 - done)
        assert text in found.before_deletion[0]
        await step()
    assert (await status(bus, "old")).before_deletion == []
    await bus.report_outbox("outbox", "old", 2)
    assert "set aside 2 rows" in (await status(bus, "old")).before_publishers[0]
    await bus.report_outbox("outbox", "old", 0, age=40)
    assert "has late rows" in (await status(bus, "old")).before_publishers[0]


@pytest.mark.parametrize(
    ("topics", "where", "warns"),
    [
        (["old", "copies"], None, True),
        (["*"], None, True),
        (["old", "other"], None, False),
        (["copies", "other"], None, False),
        (["old", "copies"], "!('holdfast-route' in headers)", False),
    ],
)
async def test_a_group_that_reads_both_ends_of_any_route_is_warned(bus, test, caplog, topics, where, warns):
    for topic in ("copies", "other"):
        await bus.create_topic(topic)
    await bus.set_route("r", "old", to="copies")
    await publish(bus, [1])
    handled = await work(test, topics, where=where)
    assert ("route r copies old into copies, and the group reads both" in caplog.text) == warns
    assert warns == (handled == [1, 1])


async def test_the_doctor_reports_both_ends_only_of_a_repartitioning(bus):
    await start(bus, "old", "new")
    await bus.create_topic("copies")
    await bus.set_route("r", "old", to="copies")
    await bus.create_group("g", GroupDefinition(patterns="*"))
    await bus.create_group("audit", GroupDefinition(patterns="*", exclude="new"))
    titles = [finding.title for finding in (await check_up(bus, limit=5)).findings]
    assert [title for title in titles if "both ends" in title] == ["Group g reads both ends of a route"]


async def test_a_move_does_not_lose_the_deletion_of_an_erased_key(client, test):
    await client.create_topic("old", partitions=1, compact_after_ms=3_600_000)
    await publish(client, [1])
    assert await work(test, "old") == [1]
    await start(client, "old", "new")
    await test.settle()
    await client.erase(["old"], ["k1"], keep_in="new")
    with pytest.raises(FailedPreconditionError, match="no copy of 1 record"):
        await move(client, "old", "g")
    await client.erase(["new"], ["k1"])
    assert (await move(client, "old", "g")).waiting == 1


async def test_the_status_warns_a_caller_who_may_not_see_all_readers(bus, caplog, monkeypatch):
    async def refuse(*_):
        return SimpleNamespace(allowed=False)

    await start(bus, "old", "new")
    await status(bus, "old")
    assert "administrator" not in caplog.text
    monkeypatch.setattr(type(bus), "check_access", refuse)
    await status(bus, "old")
    assert "others may still use old" in caplog.text


async def test_status_lists_what_stays_behind_without_holding_a_step_back(bus):
    await bus.allow("root", "manage", "*")
    await bus.allow("shop", "publish", "topic:old")
    await bus.allow("shop", "consume", "*")
    await bus.allow("mail", "consume", "ol*")
    await bus.allow("mail", "manage", "group:old")
    await bus.set_quota("shop", "old", requests_per_second=5)
    await bus.set_quota("mail", requests_per_second=5)
    await bus.publish_later("old", b"", delay="1d", name="cancel order 17")
    await start(bus, "old", "new")
    steps = [
        ("such as 'cancel order 17' wait for old", lambda: bus.cancel_delayed("old", "cancel order 17")),
        ("holdfast auth allow mail consume topic:new", lambda: bus.allow("mail", "consume", "new")),
        ("holdfast auth allow shop publish topic:new", lambda: bus.allow("shop", "publish", "n*")),
        ("shop has a quota on old", lambda: bus.set_quota("shop", "new", requests_per_second=9)),
    ]
    for text, step in steps:
        found = await status(bus, "old")
        assert found.before_publishers == []
        assert text in found.stays_behind[0]
        await step()
    assert (await status(bus, "old")).stays_behind == []


async def test_status_names_a_second_route_from_a_set_up_file(bus):
    await start(bus, "old", "new")
    await bus.set_route("repartition.old.17", "old", to="new")
    (missing,) = (await status(bus, "old")).before_publishers
    assert missing.endswith("doubles the records of new: holdfast route delete repartition.old.17")


@pytest.mark.parametrize("keeps_route", [False, True])
async def test_only_a_second_move_finds_copies_in_the_old_topic(bus, test, keeps_route):
    await publish(bus, [] if keeps_route else [1])
    await work(test, "old")
    route = await start(bus, "old", "new", partitions=5)
    assert not (await move(bus, "old", "g")).holds_copies
    if not keeps_route:
        await bus.delete_route(route.name)
    await start(bus, "new", "newer")
    assert (await move(bus, "new", "g")).holds_copies
