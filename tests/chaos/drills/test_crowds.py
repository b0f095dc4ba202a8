"""Crowds: their records can be told apart, and what is missing is found."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Sequence
from types import SimpleNamespace
from typing import Any
from xml.etree import ElementTree

import msgspec
import pytest

from holdfast.chaos.checker.history import History
from holdfast.chaos.crowd.clients import Crowd
from holdfast.chaos.crowd.plan import Plan, Report, Stored, id_of, value_of
from holdfast.chaos.drills.crowds import Crowds, latency_ms, rate_of
from holdfast.chaos.drills.curves import Curve, TimeAxis, draw, rates
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.processors import ProcessorClock, apart
from holdfast.chaos.drills.reconnect_storm import _served_after
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.target import LocalTarget
from holdfast.errors import OverloadedError

PLAN = Plan(name="a.crowd", endpoints=["127.0.0.1:1"], topic="t")


class Bus:
    """Replays what it was told is in the topic."""

    def __init__(self, values: Sequence[bytes]) -> None:
        self.values = values

    async def replay(self, topic: str, *, linearizable: bool) -> AsyncIterator[Any]:
        assert (topic, linearizable) == ("t", True)
        for value in self.values:
            yield SimpleNamespace(value=value)


def scene_of(tmp_path: Any, *values: bytes) -> Scene:
    async def connect() -> Bus:
        return Bus(values)

    load: Any = SimpleNamespace(now=time.monotonic, connect=connect)
    return Scene(LocalTarget(tmp_path), load, History(), tmp_path, lambda _: None)


def promises(scene: Scene) -> set[str]:
    return {violation.promise for violation in scene.violations}


def test_each_record_has_a_value_of_its_own() -> None:
    value = value_of("a.crowd", 3, 17, 100)
    assert len(value) == 100
    assert id_of(value) == ("a.crowd", 3, 17)


async def test_clients_publish_some_records_at_a_time() -> None:
    crowd = Crowd(msgspec.structs.replace(PLAN, clients=1, under_way=1, together=3, seconds=3600.0))
    calls: list[list[tuple[str, int, int]]] = []

    class Client:
        async def publish_many(self, topic: str, values: Sequence[bytes], *, priority: str | None) -> None:
            assert (topic, priority) == ("t", None)
            calls.append([id_of(value) for value in values])
            if len(calls) == 2:
                raise OverloadedError("no room", retry_after_ms=1)
            if len(calls) == 3:
                crowd._until = 0.0

        def health(self) -> Any:
            return SimpleNamespace(refusals=1, retries=0)

    crowd._buses = [Client()]  # type: ignore[list-item]
    report = await crowd.run()
    assert calls == [[("a.crowd", 0, at + number) for number in range(3)] for at in (0, 3, 6)]
    assert [stored.number for stored in report.stored] == [0, 1, 2, 6, 7, 8]
    assert (report.turned_away, report.failed, report.refusals) == (3, 0, 1)


def test_plans_and_reports_survive_json() -> None:
    report = Report(PLAN, [Stored(1, 2, 3.0, 4.0)], failed=5)
    assert msgspec.json.decode(msgspec.json.encode(report), type=Report) == report


@pytest.mark.parametrize(
    ("numbers", "once", "broken"),
    [
        ([0, 1], True, set()),
        ([0, 1, 2], True, set()),  # one more, of an unknown outcome
        ([0], True, {"lost-record"}),
        ([0, 1, 1], True, {"duplicated-record"}),
        ([0, 1, 1], False, set()),
    ],
)
async def test_missing_and_duplicated_records_are_found(
    tmp_path: Any, numbers: list[int], once: bool, broken: set[str]
) -> None:
    scene = scene_of(tmp_path, *[value_of("a.crowd", 0, number, 50) for number in numbers])
    crowds = Crowds(scene)
    report = Report(PLAN, [Stored(0, number, 1.0, 2.0) for number in (0, 1)])
    try:
        await crowds.judge([report], once=once)
    finally:
        await crowds.end()
    assert promises(scene) == broken


async def test_a_crowd_that_stored_nothing_proves_nothing(tmp_path: Any) -> None:
    scene = scene_of(tmp_path)
    crowds = Crowds(scene)
    try:
        await crowds.judge([Report(PLAN)])
    finally:
        await crowds.end()
    assert promises(scene) == {"crowd-is-served"}


def test_elections_and_silence_are_violations(tmp_path: Any) -> None:
    scene = scene_of(tmp_path)
    gauges = Gauges(scene)
    gauges.terms = [3, 4]
    gauges.check_elections(most=1)
    gauges.answers["n1"].append((1.0, 5.0))
    gauges.unanswered.append((2.0, "n2"))
    gauges.check_answers(but=["n2"])
    assert not scene.violations
    gauges.check_elections()
    gauges.check_answers()
    assert promises(scene) == {"load-causes-no-election", "status-calls-are-answered"}


def test_no_look_at_all_is_a_violation(tmp_path: Any) -> None:
    scene = scene_of(tmp_path)
    Gauges(scene).check_elections()
    Gauges(scene).check_answers()
    assert promises(scene) == {"load-causes-no-election", "status-calls-are-answered"}


def test_clients_are_back_with_their_first_later_publish() -> None:
    stored = [Stored(0, 0, 1.0, 9.0), Stored(0, 1, 5.0, 8.0), Stored(0, 2, 6.0, 7.0), Stored(1, 0, 1.0, 2.0)]
    assert _served_after(Report(PLAN, stored), 4.0) == {0: 7.0}


def test_latency_is_that_of_nearly_all() -> None:
    acks = [(0.0, 0.001)] * 99 + [(0.0, 1.0)]
    assert latency_ms(acks) == pytest.approx(1.0)
    assert latency_ms(acks, 1.0) == pytest.approx(1000.0)


def test_the_rate_is_that_of_the_time_in_which_all_publish() -> None:
    plan = msgspec.structs.replace(PLAN, seconds=6.0)

    def report(begun: float, every: float) -> Report:
        moments = [begun + number * every for number in range(int(8.0 / every))]
        return Report(plan, [Stored(0, at, moment, moment) for at, moment in enumerate(moments)])

    # From 4 s, a while after the later one began, to 7 s, when the earlier one ends.
    assert rate_of([report(1.0, 0.1), report(2.0, 0.05)]) == pytest.approx(30.0, abs=1.0)
    assert rate_of([report(1.0, 0.1), Report(plan)]) == 0.0


def test_rates_show_silence() -> None:
    assert rates([0.1, 0.2, 0.9], step=0.5) == [(0.25, 4.0), (0.75, 2.0)]
    assert [rate for _, rate in rates([0.1, 1.1], step=0.5)] == [2.0, 0.0, 2.0]
    assert rates([]) == []


def test_curves_are_well_formed() -> None:
    curve = Curve("a <title> & more", {"n1": [(0.0, 1.0), (2.0, 3.0)], "n2": []}, bound=5.0)
    drawn = ElementTree.fromstring(draw(curve, TimeAxis(2.0)))
    assert len(drawn.findall("polyline")) == 1
    ElementTree.fromstring(draw(Curve("nothing", {}), TimeAxis(0.0)))


def test_brokers_and_clients_are_apart_for_a_while(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    mine = {2, 5, 7}
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(mine))
    monkeypatch.setattr("os.sched_setaffinity", lambda _, numbers: (mine.clear(), mine.update(numbers)))
    monkeypatch.setattr("shutil.which", lambda _: "/bin/taskset")
    target = LocalTarget(tmp_path)
    with apart(target):
        assert mine == {5, 7}
        assert all(target.broker(node).prefix == ["/bin/taskset", "-c", "2"] for node in target.nodes)
    assert mine == {2, 5, 7}


def test_our_own_work_is_not_that_of_others() -> None:
    clock = ProcessorClock()
    until = time.process_time() + 0.05
    while time.process_time() < until:
        pass
    assert 0.0 <= clock.others([]) <= 1.0
