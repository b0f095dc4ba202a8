"""What a leader's gauges show of groups."""

from __future__ import annotations

import pytest

from holdfast.cluster.delivery.group.send.workload import Workload
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.telemetry import lag_gauges
from holdfast.rpc.telemetry.gauges import DeadLetters, GroupMembers, GroupsMoment
from holdfast.rpc.telemetry.lag_gauges import LagGauges
from holdfast.storage import flow_keys, flows, group_members, groups, lineage, retries
from holdfast.storage.flows import FlowRow
from holdfast.storage.group_members import MemberRow
from holdfast.storage.retries import RetryRow, State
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


async def test_groups_with_members_come_first_then_those_behind() -> None:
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
            ("z", "empty", 0, 0),
            ("b", "full", 0, 4),
            ("d", "full", 0, 4),
            ("a", "empty", 0, 0),
            ("c", "empty", 0, 0),
        ]
        few = gauges(served, max_series=3)()
        assert [lag.group for lag in few.lags] == ["z", "b", "d"]
        assert few.truncated == 2


async def test_a_scrape_is_bounded_and_each_finds_more_groups_that_are_behind() -> None:
    """What was not looked at is counted, as far as it is known without a look."""
    async with Served(make_engine()) as served:
        await topic(served, "t", records=3)
        w = served.engine.store.writer()
        for number in range(20):
            groups.commit_offset(w, f"g{number:02}", 1, 0, 0 if number in (7, 15) else 3)
        join(served, "g19", "m")
        read = gauges(served, max_rows=36)
        moments = [read() for _ in range(8)]
    for moment in moments:
        assert len(moment.lags) + moment.truncated == 20
    assert [lag.group for lag in moments[0].lags] == ["g19"]
    assert [lag.group for lag in moments[-1].lags] == ["g19", "g07", "g15"]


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
