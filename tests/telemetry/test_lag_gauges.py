"""What a leader's gauges show of groups."""

from __future__ import annotations

import pytest

from holdfast.cluster.delivery.group.send.workload import Workload
from holdfast.cluster.delivery.log import lag_walk
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.telemetry import lag_gauges
from holdfast.rpc.telemetry.gauges import DeadLetters, GroupMembers, GroupsMoment
from holdfast.rpc.telemetry.lag_gauges import LagGauges
from holdfast.storage import flow_keys, flows, group_members, groups, lineage, retries
from holdfast.storage.flows import FlowRow
from holdfast.storage.group_members import MemberRow
from holdfast.storage.retries import NEVER_US, RetryRow, State
from holdfast.v1 import bus_pb2, groups_pb2, topics_pb2
from tests.support.rpc_fakes import Served, make_engine


class Clock(SystemClock):
    """A wall clock that stands, two seconds after the epoch."""

    def wall_us(self) -> int:
        return 2_000_000


def gauges(served: Served, *, leads: bool = True, **bounds: int) -> LagGauges:
    return LagGauges(served.engine.store, lambda: leads, Clock(), **bounds)


async def topic(served: Served, name: str, partitions: int = 1, records: int = 0) -> None:
    await served.topics.CreateTopic(topics_pb2.CreateTopicRequest(name=name, partitions=partitions))
    if records:
        request = bus_pb2.PublishRequest(topic=name, partition=0)
        for _ in range(records):
            request.records.add(value=b"x")
        await served.bus.Publish(request)


async def put(served: Served, name: str, *topics: str) -> None:
    definition = bus_pb2.GroupDefinition(topics=topics)
    await served.groups.PutGroup(groups_pb2.PutGroupRequest(name=name, definition=definition))


def join(served: Served, group: str, *ids: str) -> None:
    for member in ids:
        group_members.write(served.engine.store.writer(), group, member, MemberRow("", False, 1_500, 1))
    served.engine.store.commit()


def shown(moment: GroupsMoment) -> list[tuple[str, str, int, int]]:
    return [(lag.group, lag.topic, lag.partition, lag.records) for lag in moment.lags]


async def test_the_gauges_show_lag_retries_and_members() -> None:
    async with Served(make_engine()) as served:
        await topic(served, "t", records=5)
        await put(served, "g", "t")
        w = served.engine.store.writer()
        groups.commit_offset(w, "g", 1, 0, 3)
        flows.write(w, "g", 1, 0, FlowRow(retrying=2))
        for offset, state in ((3, State.WAITING), (4, State.PARKED_FOR_GOOD)):
            retries.write(w, flow_keys.flow_key("g", 1, 0), offset, RetryRow(1, 0, state, 9, 9))
        join(served, "g", "a", "b")
        moment = gauges(served)()
        (lag,) = moment.lags
        assert (lag.records, lag.retrying, lag.parked) == (2, 2, 1)
        appended = served.engine.time_us - 1
        assert lag.seconds == (2_000_000 - appended) / 1_000_000
        assert (moment.members, moment.truncated) == ((GroupMembers("g", 2),), 0)
        work = {"g": Workload(7, 4, 3), "other": Workload(9)}
        busy = LagGauges(served.engine.store, lambda: True, Clock(), lambda: work)
        assert busy().members == (GroupMembers("g", 2, in_flight=7, handlers=4, busy=3),)


async def test_a_follower_shows_nothing() -> None:
    async with Served(make_engine()) as served:
        await topic(served, "t", records=5)
        await put(served, "g", "t")
        assert gauges(served, leads=False)() == GroupsMoment()


def fail(served: Served, group: str, partition: int, offsets: range, state: State) -> None:
    w, due_us = served.engine.store.writer(), NEVER_US if state == State.PARKED_FOR_GOOD else 9
    groups.commit_offset(w, group, 1, partition, 0)
    flows.write(w, group, 1, partition, FlowRow(retrying=len(offsets)))
    for offset in offsets:
        retries.write(w, flow_keys.flow_key(group, 1, partition), offset, RetryRow(1, 0, state, due_us, 9))
    served.engine.store.commit()


async def test_groups_with_a_lag_come_first_and_idle_groups_last() -> None:
    async with Served(make_engine()) as served:
        await topic(served, "empty")
        await topic(served, "full", records=4)
        for name in ("a", "c", "z"):
            await put(served, name, "empty")
        for name in ("b", "d"):
            await put(served, name, "full")
        groups.commit_offset(served.engine.store.writer(), "_dead/t", 1, 0, 0)
        join(served, "z", "m")
        assert shown(gauges(served)()) == [
            ("b", "full", 0, 4),
            ("d", "full", 0, 4),
            ("z", "empty", 0, 0),
            ("a", "empty", 0, 0),
            ("c", "empty", 0, 0),
        ]
        few = gauges(served, max_series=3)()
        assert [lag.group for lag in few.lags] == [it.group for it in few.members] == ["b", "d", "z"]
        assert (few.truncated, few.lagging_left_out) == (2, 0)


async def test_beyond_the_cap_each_group_first_gets_its_stuck_or_most_overdue_partition() -> None:
    async with Served(make_engine()) as served:
        await topic(served, "t", partitions=4)
        for partition in (2, 0, 1, 3):
            request = bus_pb2.PublishRequest(topic="t", partition=partition, records=[{"value": b"x"}])
            await served.bus.Publish(request)
        for name in ("a", "b", "c"):
            await put(served, name, "t")
        fail(served, "c", 3, range(1), State.PARKED_FOR_GOOD)
        moment = gauges(served, max_series=4)()
    assert {(it.group, it.partition) for it in moment.lags} == {("c", 3), ("a", 2), ("b", 2), ("c", 2)}
    assert {it.group for it in moment.members} == {"a", "b", "c"}
    assert (moment.truncated, moment.lagging_left_out) == (8, 8)


async def test_many_retries_hide_no_other_group_and_are_counted_exactly(monkeypatch) -> None:
    monkeypatch.setattr(lag_walk, "_STEP_ROWS", 100)
    async with Served(make_engine()) as served:
        await topic(served, "t", partitions=2, records=3_000)
        for name in ("billing", "mail"):
            await put(served, name, "t")
        fail(served, "billing", 0, range(2_500), State.PARKED_FOR_GOOD)
        lags = gauges(served, max_effort=100)().lags
    assert sorted((it.group, it.partition, it.records, it.parked, it.stuck) for it in lags) == [
        ("billing", 0, 3_000, 2_500, 2_500),
        ("billing", 1, 0, 0, 0),
        ("mail", 0, 3_000, 0, 0),
        ("mail", 1, 0, 0, 0),
    ]


async def test_a_bounded_scrape_finds_each_new_lag_within_one_round_and_then_keeps_it_current() -> None:
    def commit(name, offset):
        for partition in range(3):
            groups.commit_offset(served.engine.store.writer(), name, 1, partition, offset)
        served.engine.store.commit()

    def lags():
        moment = read()
        assert len(moment.lags) + moment.truncated == 60
        return {it.group: it.records for it in moment.lags if it.records}

    async with Served(make_engine()) as served:
        await topic(served, "t", partitions=3, records=3)
        for number in range(20):
            commit(f"g{number:02}", 0 if number < 10 else 3)
        # A round takes 470 of effort, and a scrape may end within a group.
        read = gauges(served, max_series=20, max_effort=120)
        assert len(lags()) < 10
        for name in ("g19", "g10"):
            commit(name, 1)
            assert [lags() for _ in range(6)][-1][name] == 2
        assert [len(lags()) for _ in range(6)] == [12] * 6
        for left in (1, 2, 1, 2, 1):
            commit("g19", 3 - left)
            assert lags()["g19"] == left
        commit("g19", 3)
        assert "g19" not in lags()


async def test_dead_letter_topics_that_hold_letters_come_first(monkeypatch) -> None:
    monkeypatch.setattr(lag_gauges, "_MAX_DEAD", 1)
    async with Served(make_engine()) as served:
        for number, name in enumerate(("a.dead", "b.dead"), 1):
            await topic(served, name, records=number - 1)
            lineage.note_dead_letters(served.engine.store.writer(), number)
            served.engine.store.commit()
        moment = gauges(served)()
    assert (moment.dead, moment.dead_left_out) == ((DeadLetters("b.dead", 1),), 1)


async def test_a_group_without_members_has_none() -> None:
    async with Served(make_engine()) as served:
        await topic(served, "t")
        for name in ("a", "b", "c"):
            await put(served, name, "t")
        join(served, "b", "m")
        assert gauges(served)().members == (GroupMembers("b", 1), GroupMembers("a", 0), GroupMembers("c", 0))
        few = gauges(served, max_series=2)()
        assert (len(few.members), few.left_out) == (2, 1)


async def test_dead_letters_wait_until_they_are_redriven_or_discarded() -> None:
    async with Served(make_engine()) as served:
        await topic(served, "t")
        await topic(served, "t.dead", 2, records=5)
        definition = bus_pb2.GroupDefinition(topics=["t"], dead_letter_topic="t.dead")
        for name in ("a", "b"):
            await served.groups.PutGroup(groups_pb2.PutGroupRequest(name=name, definition=definition))
        read = gauges(served)
        assert read().dead == (DeadLetters("t.dead", 5),)
        groups.commit_offset(served.engine.store.writer(), "_dead/t.dead", 2, 0, 2)
        served.engine.store.commit()
        assert read().dead == (DeadLetters("t.dead", 3),)
        for name in ("a", "b"):
            await served.groups.DeleteGroup(groups_pb2.DeleteGroupRequest(name=name))
        assert read().dead == ()
        # A topic that has received dead letters, also from a route, is shown without any group.
        lineage.note_dead_letters(served.engine.store.writer(), 2)
        served.engine.store.commit()
        assert read().dead == (DeadLetters("t.dead", 3),)


def test_names_of_many_groups_are_read_when_their_number_changes_or_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lag_gauges, "_FEW", 1)
    listed = ["a", "b", "dead"]
    monkeypatch.setattr(lag_gauges.groups, "list_groups", lambda _: list(listed))
    monkeypatch.setattr(lag_gauges.groups, "count", lambda _: len(listed))
    names = lag_gauges._Names()
    assert names.read(None, 0.0) == ["a", "b", "dead"]
    listed[2] = "c"
    assert names.read(None, 59.0) == ["a", "b", "dead"]
    assert names.read(None, 61.0) == ["a", "b", "c"]
    listed.append("d")
    assert names.read(None, 62.0) == ["a", "b", "c", "d"]
    assert names.known == set(listed)
    del listed[1:]
    assert names.read(None, 62.0) == ["a"]
    listed[0] = "z"  # few are read each time
    assert names.read(None, 62.0) == ["z"]
