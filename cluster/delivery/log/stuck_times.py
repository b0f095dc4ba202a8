"""Says from when a failed record counts as stuck. Times are microseconds along the log.

The rules return times and not verdicts, so that a report can count a million records without reading them.
"""

from __future__ import annotations

from itertools import takewhile

from holdfast.common import held_marks
from holdfast.storage.retries import MAX_ERRORS, NEVER_US, RetryHead, RetryRow

#: A worker has this many seconds to report a timeout or to start a due record. A failed record counts as
#: stuck if it has not succeeded this long after its first failure.
GRACE_SECONDS = 30
_GRACE_US = GRACE_SECONDS * 1_000_000
#: A record with this many failed attempts is stuck.
_FAILURES = 3
#: A retry policy with a limit ends by itself, so its failures count only this long after the first one.
_POLICY_US = 60_000_000
#: A record is stuck once its handler has postponed it both this often and for longer than this.
_POSTPONEMENTS, _POSTPONED_US = 10, 3_600_000_000
#: This is the only error whose text matters to the rules.
TELLING_ERROR = held_marks.HELD_MARK.encode()


def stuck_from(row: RetryHead | RetryRow, *, has_limit: bool) -> int:
    """Return from when a record is stuck while no member has begun it again.

    Args:
        row: it must be whole if its errors contain ``TELLING_ERROR``.
        has_limit: the group's retry policy limits the attempts.
    """
    failing_from = keeps_failing_from(row, has_limit=has_limit)
    if row.is_postponed:
        return min(failing_from, held_mark_from(row)) if isinstance(row, RetryRow) else failing_from
    # A record that was lost with a member but has never failed is a suspect. It does not count as stuck,
    # because the group's diagnosis reports suspects separately.
    if row.losses and not row.attempts:
        return failing_from
    return min(failing_from, row.first_failed_us + (_POLICY_US if has_limit else _GRACE_US))


def keeps_failing_from(row: RetryHead | RetryRow, *, has_limit: bool) -> int:
    """Return from when a record's history makes it stuck, even while a member has it."""
    if row.is_postponed:
        return row.first_failed_us + _POSTPONED_US + 1 if row.attempts >= _POSTPONEMENTS else NEVER_US
    if row.due_us == NEVER_US:
        return 0
    if row.attempts < _FAILURES:
        return NEVER_US
    return row.first_failed_us + _POLICY_US if has_limit else 0


def held_mark_from(row: RetryRow) -> int:
    """Return from when a record is stuck because an inbox keeps parking it."""
    parks = [at for at, _ in takewhile(lambda error: error[1] == held_marks.HELD_MARK, reversed(row.errors))]
    if not parks or not row.is_postponed:
        return NEVER_US
    # A row keeps only its last errors. If all of them are parks, the first failure stands in for the first.
    began_us = row.first_failed_us if len(parks) == MAX_ERRORS else parks[-1]
    return began_us + held_marks.STUCK_SECONDS * 1_000_000


def late_from(row: RetryHead | RetryRow) -> int:
    """Return from when a postponed record should have been started again."""
    return min(row.due_us + _GRACE_US, NEVER_US)
