"""An export, applied to an empty cluster, gives the same cluster and the same export."""

import asyncio
from contextlib import suppress
from dataclasses import asdict, replace
from datetime import UTC, datetime

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from holdfast import BacklogLimit, GroupDefinition, Retry, connect
from holdfast.errors import ConfigurationError, HoldfastError
from holdfast.testing import TestBus
from tests.apply.kit import apply, empty_cluster, exported, passes, planned


def some(**options):
    return st.fixed_dictionaries({}, optional=options)


def seconds(low, high):
    return st.integers(low * 1000, high * 1000).map(lambda ms: ms / 1000)


NAMES = st.text("aB1._-", max_size=4).map("n{}".format)
TEXT = st.text(max_size=8) | st.text("'\"\\\n\r\x1b\x9b é", max_size=8)
BYTES = st.binary(max_size=8) | TEXT.map(str.encode)
ACTIONS = ["publish", "consume", "manage"]
AMOUNTS = st.integers(1, 10**12)
CONDITIONS = st.sampled_from(['json.a == "x"', "json.a == 'é' ||\n json.b == \"\\n\""])
TOPICS = some(
    partitions=st.integers(1, 4),
    max_record_bytes=st.integers(1_000, 500_000),
    retention_ms=AMOUNTS,
    retention_bytes=AMOUNTS,
    idempotency_ttl_ms=st.integers(1_000, 10**8),
    backlog=st.tuples(st.builds(BacklogLimit, NAMES, max_records=AMOUNTS, max_lag_ms=st.integers(0, 10**6))),
    priority=st.sampled_from(["bulk", "critical"]),
    tombstone_ttl_ms=AMOUNTS,
)
AGES = some(compact_after_ms=AMOUNTS) | some(archive_after_ms=AMOUNTS)
GROUPS = some(
    patterns=st.just(["*"]),
    exclude=st.just(["x?"]),
    semantics=st.just("exactly_once"),
    retry=st.builds(Retry, attempts=st.integers(0, 9), initial=seconds(0, 120), jitter=seconds(0, 1)),
    ack_timeout=seconds(5, 100),
    max_lease=seconds(0, 100),
    start=st.just("latest")
    | st.datetimes(datetime(1971, 1, 1), datetime(2100, 1, 1), timezones=st.just(UTC)),
    max_unacked=st.sampled_from([1, 50_000, 200_000]),
    where=CONDITIONS,
    on_filter_error=st.just("dead_letter"),
)
TENANTS = st.sampled_from([{}, {"ordering": "none", "fair_by": "key", "tenant_rate": "7/5m"}])
ROUTES = some(
    where=CONDITIONS, new_key=st.just("json.id"), exclude=st.just("x1"), dead_letter=st.just("dead")
)
RECORDS = some(key=BYTES, headers=st.lists(st.tuples(st.sampled_from(["a", "b.c", "é "]), BYTES), max_size=3))
TIMINGS = st.fixed_dictionaries({"every": st.integers(10**6, 10**10).map(lambda us: us / 1e6)}) | st.just(
    {"cron": "@daily", "timezone": "Europe/Berlin", "missed": "all"}
)


async def fill(bus, draw):
    await bus.create_topic("dead")
    await bus.create_topic("copies")
    for name in draw(st.lists(NAMES, min_size=1, max_size=2, unique=True)):
        await bus.create_topic(name, **draw(TOPICS), **draw(AGES))
        definition = GroupDefinition(topics=name, dead_letter="dead", **draw(GROUPS), **draw(TENANTS))
        await bus.put_group(name, definition)
        await bus.set_route(name, [name, "x*"], to="copies", **draw(ROUTES))
        await bus.set_schedule(name, "copies", draw(BYTES), **draw(RECORDS), **draw(TIMINGS))
        if draw(st.booleans()):
            await bus.pause_schedule(name)
        await bus.set_schema(name, {"enum": [None, draw(TEXT)]}, **draw(some(mode=st.just("warn"))))
        for identity, topic in draw(st.lists(st.sampled_from([("*", ""), ("*", name), ("topics", name)]))):
            await bus.set_quota(identity, topic, bytes_per_second=draw(AMOUNTS))
        await bus.allow("a.b", draw(st.sampled_from(ACTIONS)), f"topic:{name}*")


async def seen_by_a_client(bus):
    """Describe a cluster without the export, which could lose a value in both directions."""
    topics = await bus.topics()
    found = [*topics, *await bus.routes(), *await bus.schedules(), *await bus.quotas(), *await bus.grants()]
    found += [group.definition for group in await bus.groups()] + [await bus.schema(t.name) for t in topics]
    return [{k: v for k, v in asdict(each).items() if not k.endswith("_at")} for each in found if each]


@settings(max_examples=20, phases=[Phase.generate])
@given(st.data())
def test_an_export_applied_to_an_empty_cluster_gives_the_same_export(data):
    async def check():
        async with empty_cluster(archive=True) as first, empty_cluster(archive=True) as second:
            await fill(first, data.draw)
            text, _ = await exported(first)
            assert text.replace("\n", "").isprintable()
            await apply(second, text)
            assert await exported(second) == (text, [])
            assert await seen_by_a_client(second) == await seen_by_a_client(first)

    asyncio.run(check())


async def change_at_random(bus, draw):
    """Make one change as a person would. Some changes are refused, and some leave all as it was."""
    name = draw(st.sampled_from([each.name for each in await bus.routes()] or ["new"]))

    def one_of(options):
        return dict(list(draw(options).items())[-1:])

    async def change_group():
        old = (await bus.group(name)).definition
        await bus.put_group(name, replace(old, **one_of(GROUPS | some(where=st.just("")))))

    async def replace_group():
        await bus.delete_group(name)
        await bus.put_group(name, GroupDefinition(topics=name, dead_letter="dead", **draw(TENANTS)))

    async def replace_topic():
        await bus.delete_topic("dead")
        await bus.create_topic("dead", partitions=draw(st.integers(1, 2)))

    topic = st.sampled_from([name, "copies"])
    grant = st.tuples(
        st.sampled_from(["a.b", "c"]), st.sampled_from(ACTIONS), st.sampled_from([f"topic:{name}*", "*"])
    )
    limits = TOPICS.map(lambda each: {k: v for k, v in each.items() if k != "partitions"}) | AGES
    steps = [
        lambda: bus.change_topic(draw(topic), **one_of(limits)),
        lambda: bus.change_topic(name, **one_of(some(retention_ms=st.just(0), compact_after_ms=st.just(0)))),
        change_group,
        replace_group,
        replace_topic,
        lambda: bus.create_topic("new"),
        lambda: bus.put_group("new", GroupDefinition(topics=name)),
        lambda: bus.set_route(draw(topic), [name, "x*"], to="copies", **draw(ROUTES)),
        lambda: bus.delete_route(name),
        lambda: bus.set_schedule(draw(topic), "copies", draw(BYTES), **draw(RECORDS), **draw(TIMINGS)),
        lambda: bus.pause_schedule(name),
        lambda: bus.resume_schedule(name),
        lambda: bus.set_schema(draw(topic), {"title": draw(TEXT)}, force=True),
        lambda: bus.delete_schema(draw(topic)),
        lambda: bus.set_quota("*", draw(st.sampled_from(["", name])), requests_per_second=draw(AMOUNTS)),
        lambda: bus.remove_quota("*"),
        lambda: bus.allow(*draw(grant)),
        lambda: bus.disallow(*draw(grant)),
        lambda: bus.publish("copies", b"{}", key=b"k"),
    ]
    with suppress(HoldfastError):
        await draw(st.sampled_from(steps))()


@settings(max_examples=15, phases=[Phase.generate])
@given(st.data())
def test_the_strict_check_fails_exactly_when_a_new_export_would_differ(data):
    async def check():
        async with empty_cluster(archive=True) as bus:
            await fill(bus, data.draw)
            new, _ = await exported(bus)
            for _ in range(6):
                old = new
                await change_at_random(bus, data.draw)
                new, _ = await exported(bus)
                try:
                    passed = await passes(bus, old, strict=True)
                except ConfigurationError:
                    passed = False
                assert passed == (new == old), f"{old}\n-- became --\n{new}"

    asyncio.run(check())


async def test_an_export_has_no_tokens_and_names_the_omitted_entries():
    async with TestBus(bus := connect("127.0.0.1:1")) as test:
        await bus.set_archive("/archive")
        await apply(bus, "[topics.a]\n[topics.gone]\n[groups.orphan]\ntopics = 'gone'")
        await bus.delete_topic("gone")
        await bus.publish("a", b"1")
        await bus.create_token("shop")
        async with bus.subscribe("a", group="passing") as records:
            await anext(aiter(records))
            with pytest.raises(ConfigurationError, match="cannot change"):
                await planned(bus, "groups.passing.ordering = 'key'")
        await test.settle()
        text, (implicit, orphan) = await exported(bus)
        assert text == '[topics.a]\n\n[groups.orphan]\ntopics = ["gone"]\n'
        assert "left out groups.passing" in implicit
        assert "would refuse groups.orphan" in orphan
        assert await planned(bus, text) == []
        await apply(bus, "groups.passing.ordering = 'key'")
        assert not (await bus.group("passing")).implicit


async def test_a_start_at_a_cut_is_kept_but_not_exported():
    async with empty_cluster() as bus:
        await bus.create_topic("a")
        await bus.put_group("g", GroupDefinition(topics="a", start=(cut := await bus.cut())))
        await apply(bus, "groups.g.jitter = 0")
        assert (await bus.group("g")).definition.start == cut
        assert "start" not in (await exported(bus))[0]
