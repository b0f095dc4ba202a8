"""Made-up histories that break the promises of pauses and recalls, and some that keep them."""

import pytest

from holdfast.chaos.checker import check
from holdfast.chaos.checker.delivery_events import Conditions
from holdfast.chaos.checker.history import History, Leader
from holdfast.chaos.checker.recall_events import (
    HookBegun,
    JobBegun,
    JobQueued,
    JobsDue,
    StreamOpen,
    WorkStopped,
)

PAUSE, RATE = WorkStopped("pause", since=3, until=9), WorkStopped("rate", since=3, until=9)
ERASE, ELECTION = WorkStopped("erase", [1], since=3), Leader("n2", 2, 3.5)


def begun(job, at, attempt=1):
    return JobBegun("w", job, attempt, at)


@pytest.mark.parametrize(
    ("events", "broken"),
    [
        ([PAUSE, begun(0, 3.9), begun(1, 9.1), JobsDue()], []),
        ([PAUSE, begun(0, 4.1)], ["pause-ignored"]),
        ([WorkStopped("pause"), begun(0, 5)], []),
        ([PAUSE, Conditions(20, stalls=[(3, 4.5)]), begun(0, 5), begun(1, 6)], ["pause-ignored"]),
        ([PAUSE, ELECTION, StreamOpen("w", 5), begun(0, 5.5), begun(1, 6.5)], ["pause-ignored"]),
        ([ERASE, begun(0, 5), JobsDue()], []),
        ([ERASE, begun(1, 5)], ["recall-missed"]),
        ([RATE, begun(0, 5), begun(1, 6)], ["recall-missed"]),
        ([begun(0, 5, attempt=2)], ["recall-costs"]),
        ([begun(0, 3), begun(0, 5)], ["recall-costs"]),
        ([begun(0, 3), ELECTION, begun(0, 5)], []),
        ([WorkStopped("discard", [1]), JobBegun("w", 0, 1, 3, [0, 1]), begun(0, 5)], []),
        ([begun(1, 3), begun(0, 5)], ["recall-order"]),
        ([HookBegun("w", 1.1), PAUSE, HookBegun("w", 5)], ["recall-hooks"]),
        ([ERASE, JobsDue()], ["recall-lost"]),
    ],
)
def test_a_history(events, broken):
    history = History([StreamOpen("w", 1), *(JobQueued(job, "key a", job, 2) for job in (0, 1)), *events])
    assert [violation.promise for violation in check(history)] == broken
