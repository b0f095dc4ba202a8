"""The judge of a fleet finds each kind of violation, and excuses only what the promises allow."""

import pytest

from holdfast.chaos.fleet.judge import (
    judge,
    judge_elections,
    judge_expulsions,
    judge_upgrade,
    starvation_explains,
)
from holdfast.chaos.fleet.ledger import Ledger
from holdfast.chaos.fleet.messages import Call, Event, Failure, Lag, Stopping
from holdfast.chaos.fleet.shape import Shape
from holdfast.cluster.delivery.events import MembersExpelled
from holdfast.rpc.telemetry.member_log import MemberLog

SHAPE = Shape(topics=2, groups=6, members=12, publishers=1)
TOPIC = "events-1"
GROUPS = {group.ordering: group.name for group in SHAPE.readers[TOPIC]}
FIRST, SECOND, OTHER = Event(TOPIC, "a", 0, 0.0), Event(TOPIC, "a", 1, 0.1), Event(TOPIC, "b", 2, 0.2)


def call(event, began, ended, outcome="done", *, worker="old", partition=0, offset=None):
    offset = event.number if offset is None else offset
    return lambda group: Call(event, group, worker, partition, offset, began, ended, outcome)


def ledger_of(calls, *notes, ordering="key"):
    """Return a run in which one group makes these calls, and the other groups handle all events well."""
    ledger = Ledger(SHAPE)
    events = sorted({make("").event for make in calls}, key=lambda event: event.number)
    well = [call(event, event.number, event.number + 0.5) for event in events]
    for name, group in GROUPS.items():
        for make in calls if name == ordering else well:
            ledger.add(make(group))
    # A handler's note can come before that of the publisher.
    for note in (*events, *notes):
        ledger.add(note)
    return ledger


def broken(calls, *notes, ordering="key"):
    return [violation.promise for violation in judge(ledger_of(calls, *notes, ordering=ordering))]


@pytest.mark.parametrize("ordering", GROUPS)
def test_a_retry_in_order_passes(ordering):
    calls = [call(FIRST, 1, 2, "failed"), call(FIRST, 3, 4), call(SECOND, 4, 5)]
    assert broken(calls, Lag(2, 0.9), ordering=ordering) == []


def test_an_event_without_a_call_is_lost_in_each_group():
    assert broken([call(FIRST, 1, 2)], SECOND) == ["lost-event"] * len(GROUPS)


@pytest.mark.parametrize("outcome", ["failed", "cancelled"])
def test_an_event_without_a_finished_call_is_lost(outcome):
    assert broken([call(FIRST, 1, 2, outcome)]) == ["lost-event"]


@pytest.mark.parametrize(
    "calls",
    [
        pytest.param([call(SECOND, 1, 2), call(FIRST, 3, 4)], id="swapped"),
        pytest.param([call(FIRST, 1, 3), call(SECOND, 2, 4)], id="overlapping"),
        pytest.param(
            [call(FIRST, 1, 2, "failed"), call(SECOND, 3, 4), call(FIRST, 5, 6)], id="before a retry"
        ),
        pytest.param([call(SECOND, 1, 2, offset=0), call(FIRST, 3, 4, offset=1)], id="stored swapped"),
    ],
)
def test_the_events_of_a_key_must_stay_in_order_unless_the_group_has_no_ordering(calls):
    assert set(broken(calls, ordering="key")) == {"reordered-event"}
    assert set(broken(calls, ordering="partition")) == {"reordered-event"}
    assert broken(calls, ordering="none") == []


def test_different_keys_keep_an_order_only_within_an_ordered_partition():
    calls = [call(OTHER, 1, 2), call(FIRST, 3, 4)]
    assert broken(calls, ordering="partition") == ["reordered-event"]
    assert broken(calls, ordering="key") == []
    assert broken([call(OTHER, 1, 2, partition=1), call(FIRST, 3, 4)], ordering="partition") == []


@pytest.mark.parametrize("ordering", GROUPS)
@pytest.mark.parametrize(
    ("ended", "outcome"), [(2, "done"), (9, "done"), (2, "cancelled"), (9, "failed")], ids=str
)
def test_a_healthy_workers_call_must_not_repeat(ended, outcome, ordering):
    calls = [call(FIRST, 1, ended, outcome), call(FIRST, 3, 4, worker="new")]
    assert broken(calls, ordering=ordering) == ["repeated-call"]


@pytest.mark.parametrize(
    ("stopping", "ended", "again", "verdict"),
    [
        pytest.param(Stopping("old", 5), 5, 6, [], id="outlasts the grace"),
        pytest.param(Stopping("old", 5), 4, 6, ["repeated-call"], id="ends within the grace"),
        pytest.param(Stopping("old", 5), 5, 4, ["repeated-call"], id="begins again within the grace"),
        pytest.param(Stopping("another", 5), 5, 6, ["repeated-call"], id="another worker stops"),
    ],
)
def test_a_job_may_repeat_only_after_its_stopping_workers_grace(stopping, ended, again, verdict):
    calls = [call(FIRST, 1, ended, "cancelled"), call(FIRST, again, 9, worker="new")]
    assert broken(calls, stopping) == verdict


def test_a_run_with_starved_clients_does_not_pass():
    assert broken([call(FIRST, 1, 2)], Lag(1, 0.1), Lag(3, 1.0)) == ["clients-keep-up"]


def test_starvation_explains_a_repeat_only_if_the_clients_were_late():
    assert starvation_explains({"clients-keep-up", "repeated-call"})
    assert not starvation_explains({"repeated-call"})
    assert not starvation_explains(set())


@pytest.mark.parametrize(
    "kind", ["lost-event", "lost-record", "reordered-event", "states-differ", "fleet-recovers", "a-new-kind"]
)
def test_starvation_explains_no_other_violation(kind):
    assert not starvation_explains({"clients-keep-up", "repeated-call", kind})


def test_an_error_of_a_client_is_a_violation():
    assert broken([call(FIRST, 1, 2)], Failure(3, "DeadlineExceededError")) == ["client-failed"]


@pytest.mark.parametrize(("needed", "terms"), [(0, {2}), (1, {2, 3})])
def test_each_further_leader_is_a_needless_election(needed, terms):
    assert [each.promise for each in judge_elections("step", needed, terms)] == ["needless-election"]
    assert judge_elections("step", needed + 1, terms) == []


@pytest.mark.parametrize("members", [1, 34])
def test_an_expulsion_in_a_brokers_own_words_is_a_violation(caplog, members):
    log = MemberLog()
    log.hear(MembersExpelled("billing", members))
    log.look(0)
    [found] = judge_expulsions("n2", caplog.text)
    assert found.promise == "expelled-member"
    assert f"{members} of billing" in found.detail


def test_a_delay_lasts_from_the_due_time_to_the_first_call_and_jobs_have_none():
    job = Event(TOPIC, "c", 3, 0.3, job_seconds=5)
    ledger = ledger_of([call(SECOND, 7, 8), call(SECOND, 2.1, 3, "failed"), call(job, 9, 14)])
    assert sorted(seconds for _, seconds in ledger.delays()) == pytest.approx([0.9, 0.9, 2.0])
    assert ledger.delays(since=0.2) == []
    assert (ledger.jobs_running(10), ledger.jobs_running(14)) == (1, 0)


def broken_upgrade(calls, stored, *notes):
    return [each.promise for each in judge_upgrade(ledger_of(calls, *notes), stored)]


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ([FIRST, SECOND], []),
        ([SECOND], ["missing-record"]),
        ([FIRST, SECOND, FIRST], ["doubled-record"]),
        ([SECOND, SECOND], ["missing-record", "doubled-record"]),
    ],
)
def test_after_an_upgrade_each_event_is_stored_once(stored, expected):
    assert broken_upgrade([call(FIRST, 1, 2), call(SECOND, 3, 4)], stored) == expected


def test_an_upgrade_may_repeat_no_call():
    assert broken_upgrade([call(FIRST, 1, 2), call(FIRST, 3, 4)], [FIRST]) == ["repeated-call"]


def test_an_upgrade_has_the_violations_of_any_run():
    calls = [call(SECOND, 1, 2), call(FIRST, 3, 4), call(OTHER, 5, 6, "failed")]
    found = broken_upgrade(calls, [FIRST, SECOND, OTHER], Failure(1, "refused"))
    assert found == ["client-failed", "lost-event", "reordered-event"]


def test_starved_clients_spoil_an_upgrade_only_if_they_can_explain_a_violation():
    once, twice = [call(FIRST, 11, 12)], [call(FIRST, 11, 12), call(FIRST, 13, 14)]
    assert broken_upgrade(once, [FIRST], Lag(12, 2)) == []
    assert broken_upgrade(once, [FIRST], Lag(5, 2), Failure(5, "late")) == [
        "clients-keep-up",
        "client-failed",
    ]
    assert broken_upgrade(twice, [FIRST], Lag(12, 2)) == ["clients-keep-up", "repeated-call"]
