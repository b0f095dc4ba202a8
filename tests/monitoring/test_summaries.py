"""Summaries and stuck records, asked of the real services in virtual time."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast import GroupDefinition, Nack, Retry
from holdfast.client.model.monitoring import merge_activity
from holdfast.cluster.delivery.partition.lease_times import LeaseTimes
from holdfast.errors import InvalidArgumentError, LimitExceededError, UnknownGroupError
from holdfast.rpc.services.monitoring import scans
from holdfast.testing import TestBus
from holdfast.v1 import monitoring_pb2


@pytest.fixture
async def world():
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus, patience=0.01) as test, bus:
        for topic in ("orders", "dead"):
            await bus.create_topic(topic, partitions=1)
        yield test, bus


@pytest.mark.parametrize(("ordering", "held_up"), [("key", 2), ("partition", 3)])
async def test_a_failed_record_is_named_with_key_worker_and_error(world, ordering, held_up):
    test, bus = world
    retry = Retry(initial=600, maximum=600)
    await bus.create_group("billing", GroupDefinition(topics=["orders"], ordering=ordering, retry=retry))
    await bus.publish_many("orders", [b""] * 4, [b"ada", b"bob", b"ada", b"ada"])
    async with bus.join("billing", name="worker-7") as member:
        first = await anext(aiter(member))
        await first.nack(error="card declined")
        await test.advance(5)
        [stuck] = await bus.stuck_records("billing")
    assert (stuck.key, stuck.member, stuck.offset, stuck.held_up) == (b"ada", "worker-7", 0, held_up)
    assert (stuck.retry.errors[-1][1], stuck.since) == ("card declined", stuck.retry.first_failed_at)


async def test_a_record_that_hangs_counts_from_its_delivery_and_not_from_its_append(world):
    test, bus = world
    await bus.create_group("billing", GroupDefinition(topics=["orders"], ordering="key", ack_timeout=3600))
    await bus.publish_many("orders", [b""] * 2, [b"ada"] * 2)
    await test.advance(100)
    async with bus.join("billing", name="worker-7") as member:
        record = await anext(aiter(member))
        assert await bus.stuck_records("billing") == []
        await test.advance(40)
        [stuck] = await bus.stuck_records("billing")
    assert (stuck.key, stuck.member, stuck.retry, stuck.held_up) == (b"ada", "worker-7", None, 1)
    assert (stuck.since - record.append_time).total_seconds() == pytest.approx(100, abs=2)


async def test_bad_questions_about_stuck_records_are_refused(world):
    _, bus = world
    with pytest.raises(UnknownGroupError):
        await bus.stuck_records("nobody")
    with pytest.raises(InvalidArgumentError, match="maximum is 100"):
        await bus.stuck_records("nobody", limit=101)


async def test_the_summary_sorts_filters_pages_and_measures_rates(world):
    test, bus = world
    await bus.create_group("Audit", GroupDefinition(topics=["dead"]))
    definition = GroupDefinition(topics=["orders"], dead_letter="dead", retry=Retry(attempts=2))
    await bus.create_group("billing", definition)
    await bus.summary()
    await bus.publish_many("orders", [b"x"] * 100)
    await test.advance(20)
    found = await bus.summary()
    assert [(it.name, it.lag) for it in found.groups] == [("billing", 100), ("Audit", 0)]
    assert found.groups[0].lag_seconds == pytest.approx(20, abs=1)
    assert [(it.name, it.records, it.dead_letters) for it in found.topics] == [
        ("orders", 100, None),
        ("dead", 0, 0),
    ]
    assert found.topics[0].appended_per_second == pytest.approx(5, rel=0.1)
    page = await bus.summary(skip=1, limit=1)
    assert ([it.name for it in page.groups], page.group_count) == (["Audit"], 2)
    assert [it.name for it in (await bus.summary("aUD")).groups] == ["Audit"]
    assert [it.name for it in (await bus.summary(topic="dead")).groups] == ["Audit"]
    failures = await bus.summary(failures_only=True)
    assert ([it.name for it in failures.topics], failures.groups) == (["dead"], ())


async def test_an_expensive_scan_is_not_repeated_for_every_caller(world, monkeypatch):
    test, bus = world
    monkeypatch.setattr(scans, "FREE_ROWS", 1)
    monkeypatch.setattr(scans, "SECONDS_PER_ROW", 10.0)
    await bus.create_group("billing", GroupDefinition(topics=["orders"]))
    first, _ = await asyncio.gather(bus.summary(), bus.summary())
    await bus.publish("orders", b"x")
    await test.advance(5)
    again = await bus.summary()
    assert (again.groups[0].lag, again.as_of) == (0, first.as_of)
    await test.advance(60)
    assert (await bus.summary()).groups[0].lag == 1


async def test_retries_do_not_make_the_figures_older(world):
    _, bus = world
    await bus.create_group("billing", GroupDefinition(topics=["orders"], ordering="none"))
    await bus.create_group("mail", GroupDefinition(topics=["dead"]))
    await bus.publish_many("orders", [b""] * 300)
    records = await bus.receive("billing", max_records=300)
    await bus.settle(nacks=[Nack(each.token, delay=3_600, error="ConnectionError") for each in records])
    assert (await bus.summary()).groups[0].retrying == 300
    await bus.publish("dead", b"x")
    assert {it.name: it.lag for it in (await bus.summary()).groups} == {"billing": 300, "mail": 1}


def test_histories_are_merged_by_period_and_by_term():
    def answer(node, heard_us, **sample):
        elections = [{"term": 2, "leader_id": "a", "time_us": heard_us}]
        return monitoring_pb2.GetActivityResponse(node_id=node, samples=[sample], elections=elections)

    merged = merge_activity(
        [
            answer("b", 9_000_000, time_us=11_000_000, appended_per_second=900, data_bytes=7),
            answer("a", 2_000_000, time_us=18_000_000, appended_per_second=5, commit_median_seconds=0.5),
        ]
    )
    [sample], [election] = merged.samples, merged.elections
    assert (sample.appended_per_second, sample.commit_median, sample.data_bytes) == (5, 0.5, 7)
    assert election.time.timestamp() == 2


@pytest.mark.parametrize(
    ("leader_id", "commits"),
    [("b", {"commit_median_seconds": 0.1}), ("b", {}), ("a broker that has stopped", {})],
)
def test_the_plots_do_not_follow_a_broker_that_catches_up_after_a_restart(leader_id, commits):
    def answer(node, periods, lag, rate, **more):
        samples = [{"time_us": at * 10_000_000, "lag": lag, "settled_per_second": rate} for at in periods]
        return monitoring_pb2.GetActivityResponse(
            node_id=node,
            samples=[each | more for each in samples],
            group_samples=samples,
            elections=[{"term": 2, "leader_id": leader_id, "time_us": 1}],
        )

    merged = merge_activity([answer("a", [5], 100, 0), answer("b", range(1, 7), 900, 5, **commits)])
    assert {(it.lag, it.settled_per_second) for it in (*merged.samples, *merged.group_samples)} == {(900, 5)}


def test_the_age_of_a_delivery_stays_roughly_right_in_bounded_memory():
    times = LeaseTimes()
    for second in range(1, 5_001):
        times.note(second, float(second))
    assert times.of(0) is None
    assert len(times._periods) <= 48
    for lease in range(1, 4_990):
        assert 0.6 <= (5_001 - times.of(lease)) / (5_001 - lease) <= 1


async def test_reports_of_outboxes_are_bounded_and_expire(client, test, monkeypatch):
    monkeypatch.setattr("holdfast.rpc.services.monitoring.outbox_reports.MAX_REPORTS", 1)
    async with client:
        for rows in (1, 2):
            await client.report_outbox("outbox", "a", rows)
        with pytest.raises(LimitExceededError):
            await client.report_outbox("outbox", "b", 1)
        with pytest.raises(LimitExceededError):
            await client.report_outbox("outbox", "b", 0)
        assert (await client.activity()).set_aside == (("outbox", "a", 2),)
        await test.advance(301)
        assert not (await client.activity()).set_aside


async def test_the_outboxes_of_one_topic_leave_room_for_others(client, test):
    async with client:
        for tenant in range(100):
            await client.report_outbox(f"tenant{tenant}.outbox", "a", 1)
        with pytest.raises(LimitExceededError, match="100 for one topic"):
            await client.report_outbox("outbox", "a", 1)
        await client.report_outbox("outbox", "b", 1)


async def test_outboxes_of_one_name_keep_their_own_reports(client, test):
    async with client:
        await client.report_outbox("outbox", "a", 2, database="shop")
        await client.report_outbox("outbox", "a", 0, database="reports")
        assert (await client.activity()).outboxes == (("outbox", "shop", "a", 2, 0),)


async def test_a_broker_remembers_a_limited_number_of_relays_for_a_day(client, test, monkeypatch):
    monkeypatch.setattr("holdfast.rpc.services.monitoring.outbox_reports.MAX_RELAYS", 2)
    async with client:
        for database in "abac":
            await client.report_outbox("outbox", "", 0, database=database)
        assert [database for _, database, _ in (await client.activity()).relays] == ["a", "c"]
        await test.advance("25h")
        assert (await client.activity()).relays == ()


async def test_a_broker_keeps_the_latest_lines_that_publish_outside_of_a_transaction(client, test):
    async with client:
        lines = [f"views.py:{number}" for number in range(101)]
        with pytest.raises(InvalidArgumentError, match="at most 100 lines"):
            await client.report_outbox("outbox", "", 0, lines=lines)
        for some in (lines[:100], lines[100:]):
            await client.report_outbox("outbox", "", 0, lines=some)
        readings = (await client.activity()).readings
        assert [line for _, name, line, _ in readings if name == "no_transaction"] == lines[1:]
        await test.advance("25h")
        assert "no_transaction" not in str((await client.activity()).readings)
