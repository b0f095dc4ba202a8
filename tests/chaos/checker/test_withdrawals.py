"""Made-up histories that break the promise of withdrawals, and some that keep it."""

import pytest

from holdfast.chaos.checker import judge
from holdfast.chaos.checker.erasure_events import MustStay, WithdrawalAsked, WithdrawalsAtRest
from holdfast.chaos.checker.history import History

GOOD, BAD = ([("t", name), ("copies", name)] for name in ("good", "bad"))
DONE, UNKNOWN = WithdrawalAsked(["bad"], 1, returned=True), WithdrawalAsked(["bad"], 1)


@pytest.mark.parametrize(
    ("events", "broken"),
    [
        ([DONE, WithdrawalsAtRest(GOOD)], []),
        ([UNKNOWN, WithdrawalsAtRest(GOOD), WithdrawalsAtRest(GOOD + BAD)], []),
        ([WithdrawalAsked(["bad"], 1, True, {"n2": ["bad"]})], ["withdrawn-readable"]),
        ([DONE, WithdrawalsAtRest([*GOOD, ("dead", "bad")])], ["withdrawn-readable"]),
        ([UNKNOWN, WithdrawalsAtRest(GOOD + BAD[1:])], ["withdrawn-partly"]),
        ([DONE, WithdrawalsAtRest(GOOD[:1])], ["withdrawn-other"]),
        ([WithdrawalAsked(["bad"], 2)], ["withdrawn-other"]),
        ([WithdrawalsAtRest(GOOD, running=1)], ["erase-stuck"]),
    ],
)
def test_a_history(events, broken):
    history = History()
    history.events.extend([MustStay(["good"], ["t", "copies"]), *events])
    assert [violation.promise for violation in judge(history)[0]] == broken
