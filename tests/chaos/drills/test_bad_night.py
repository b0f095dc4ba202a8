"""The verdict of the drill ``bad-night`` can fail, and its figures measure what they name."""

import asyncio
import json
import time
from collections import Counter
from contextlib import closing

import pytest

from holdfast.chaos.drills.night import loop_times, totals
from holdfast.chaos.drills.night.figures import Figures, Phase
from holdfast.chaos.drills.night.groups import night_of
from holdfast.chaos.drills.night.ledger import Kind, Ledger, Stage
from holdfast.chaos.drills.night.loop_times import Step
from holdfast.chaos.drills.night.options import read_options
from holdfast.chaos.drills.night.totals import Totals
from holdfast.chaos.drills.night.verdict import judge
from holdfast.errors import InvalidArgumentError

NIGHT, MORNING, RESTORE, RETRY, REDRIVE = Stage


@pytest.mark.parametrize(
    ("kind", "calls", "promise"),
    [
        (Kind.RETRY, [(NIGHT, 1), (RETRY, 2)], None),
        (Kind.RETRY, [(NIGHT, 1)], "wrong-calls"),
        (Kind.RETRY, [(NIGHT, 1), (RESTORE, 2)], "wrong-calls"),
        (Kind.RETRY, [(NIGHT, 1), (RETRY, 3)], "wrong-attempt"),
        (Kind.PARKED, [(NIGHT, 1), (RESTORE, 1)], None),
        (Kind.PARKED, [(NIGHT, 1), (MORNING, 1), (RESTORE, 1)], "wrong-calls"),
        (Kind.PARKED, [(NIGHT, 1), (RESTORE, 2)], "wrong-attempt"),
        (Kind.RELAPSING, [(NIGHT, 1), (RESTORE, 1), (RETRY, 1)], None),
        (Kind.RELAPSING, [(NIGHT, 1), (RESTORE, 1), (RESTORE, 1), (RETRY, 1)], "wrong-calls"),
        (Kind.DEAD, [(NIGHT, 1), (REDRIVE, 1)], None),
        (Kind.DEAD, [(NIGHT, 1), (REDRIVE, 1), (REDRIVE, 1)], "wrong-calls"),
        (Kind.HEALTHY, [], "lost-record"),
        (Kind.HEALTHY, [(MORNING, 2)], "wrong-attempt"),
        (Kind.JOB, [(NIGHT, 1)], None),
        (Kind.HELD, [(MORNING, 1), (MORNING, 1)], "repeated-job"),
        (Kind.FLAPPING, [(MORNING, 1), (MORNING, 2)], None),
        (Kind.FLAPPING, [(MORNING, 1), (MORNING, 3)], "extra-attempt"),
        (Kind.FLAPPING, [(MORNING, 1), (MORNING, 1)], "repeated-attempt"),
    ],
)
def test_each_record_must_get_exactly_its_calls(tmp_path, kind, calls, promise):
    path = tmp_path / "ledger"
    with closing(Ledger.create(path, 3)) as drill, closing(Ledger(path)) as worker:
        for healthy in (0, 2):
            worker.note_call(healthy, MORNING, 1)
        for stage, attempt in calls:
            worker.note_call(1, stage, attempt)
        found = judge([Kind.HEALTHY, kind, Kind.HEALTHY], drill)
    assert found.counts == ({promise: 1} if promise else {})
    assert all(example.startswith("record 1 ") for example in found.examples.values())


TRUE = Totals("billing", lag=3000, retrying=3000, parked=1500, dead_letters=60)
METRICS = """\
holdfast_group_lag{group="billing",partition="0",topic="billing"} 1000.0
holdfast_group_lag{group="billing",partition="1",topic="billing"} 2000.0
holdfast_group_lag{group="mail",partition="0",topic="billing"} 7.0
holdfast_group_lag_seconds{group="billing",partition="0",topic="billing"} 9.0
holdfast_group_retrying{group="billing",partition="0",topic="billing"} 3000.0
holdfast_group_parked{group="billing",partition="0",topic="billing"} 1500.0
holdfast_group_stuck{group="billing",partition="0",topic="billing"} 3000.0
holdfast_dead_letters_waiting{topic="billing.dead"} 60.0
"""
TITLES = [
    "Key 0 has been stuck in billing for 1m (one of 3,000 stuck records)",
    "billing.dead holds 60 dead letters",
]
DESCRIPTION = {"diagnosis": {"lag": 3000, "waiting": 3000, "stuck": 3000}, "partitions": [{"retrying": 3000}]}
TILES = """\
<dt>Lag</dt><dd><strong class="">3,000</strong><span>unsettled records</span></dd>
<dt>Retries</dt><dd><strong class="warn">3,000</strong><span>1,500 parked</span></dd>
"""
REPORTS = {
    "metrics": lambda true: totals.in_metrics(METRICS, [true]),
    "doctor": lambda true: totals.in_doctor(
        json.dumps({"findings": [{"title": it} for it in TITLES]}), [true]
    ),
    "overview": lambda true: totals.in_overview("\n".join(f"<li>{it}</li>" for it in TITLES), [true]),
    "describe": lambda true: totals.in_description(json.dumps(DESCRIPTION), true),
    "group page": lambda true: totals.in_group_page(TILES, true),
}


@pytest.mark.parametrize(
    ("change", "reports"),
    [
        ({}, set()),
        ({"lag": 3001}, {"metrics", "describe", "group page"}),
        ({"retrying": 3001}, set(REPORTS)),
        ({"retrying": 3001, "are_retries_old": False}, {"metrics", "describe", "group page"}),
        ({"parked": 1501}, {"metrics", "group page"}),
        ({"dead_letters": 61}, {"metrics", "doctor", "overview"}),
        ({"group": "hidden"}, {"metrics", "doctor", "overview"}),
    ],
)
def test_each_report_that_shows_a_wrong_total_is_named(change, reports):
    assert {name for name, check in REPORTS.items() if any(check(TRUE._replace(**change)))} == reports


def test_a_page_without_totals_is_wrong_even_for_an_empty_group():
    assert len(list(totals.in_group_page("The cluster does not answer", Totals("billing", 0, 0, 0)))) == 3


def test_figures_count_only_the_leaders_steps_within_each_phase():
    steps = {
        "n1": [Step(1, 9.0), Step(11, 0.5), Step(21, 8.0)],
        "n2": [Step(12, 0.25), Step(13, 0.25), Step(14, 0.25)],
        "n3": [Step(12, 7.0)],
    }
    figures = Figures({"lead": Phase(10, 20, ("n1", "n2"), records=3)}, steps)
    assert (figures.longest_step("lead"), figures.seconds("lead")) == (0.5, 0.75)
    assert (figures.share("lead"), figures.per_record("lead")) == (0.075, 0.25)


async def test_the_timer_sees_a_step_that_computes(tmp_path):
    path = tmp_path / "steps"

    async def compute():
        end = time.thread_time() + 0.05
        while time.thread_time() < end:
            pass
        while not path.stat().st_size:
            await asyncio.sleep(0)
        return True

    with path.open("a", buffering=1) as file:
        assert await loop_times.measured(compute(), file)
        file.write("12.5 0.")  # A broker may be writing its last line.
    assert [step.seconds >= 0.05 for step in loop_times.read_steps(path)] == [True]


@pytest.mark.parametrize("records", [100, 1234, 9000])
def test_the_size_counts_the_retries_and_the_parked_records(records):
    kinds = Counter(night_of(records))
    assert kinds.total() - kinds[Kind.DEAD] == records
    assert kinds.keys() == {Kind.RETRY, Kind.PARKED, Kind.RELAPSING, Kind.DEAD}


@pytest.mark.parametrize(
    "variables", [{"DRILL_RECORDS": "1000000"}, {"DRILL_RECORDS": "40000", "DRILL_PARTITIONS": "2"}]
)
def test_a_size_beyond_the_limits_of_the_cluster_is_refused(variables):
    with pytest.raises(InvalidArgumentError, match="DRILL_RECORDS is"):
        read_options(variables)
