"""An excuse for a changed limit, or for ``max_lease``, covers only the histories that it explains."""

import pytest

from holdfast.chaos.checker.handler_events import Called

from .delivery_kit import found, group, handed, joined, letter, log, told


@pytest.mark.parametrize(("old", "new"), [(1, 5), (5, 1)])
def test_only_a_lowered_limit_lets_a_record_die_of_an_earlier_attempt(old, new):
    first, changed = (group("none", max_attempts=limit, dead_letter="dead") for limit in (old, new))
    changed.at = 7.0
    events = [first, *log("a"), joined("a1"), handed(0, 2), told(0, 3, "nack"), letter(0, 0, attempts=1)]
    broken = [each.promise for each in found([*events, handed(0, 6, attempt=2), changed])]
    assert ("dead-and-alive" in broken) == (old < new)


@pytest.mark.parametrize("longest", [0, 60_000])
def test_a_quick_failure_costs_one_attempt(longest):
    events = [group("none", max_lease_ms=longest), *log("a"), joined("a1"), handed(0, 2)]
    events += [Called("a", "a.1", "g", [("t", 0, 0)], [None], 2, 2.1), told(0, 2.1, "nack")]
    assert [each.promise for each in found([*events, handed(0, 4, attempt=3)])] == ["attempts-regress"]
