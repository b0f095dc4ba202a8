"""Judges whether each record of the drill ``bad-night`` got exactly the calls that it should."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from holdfast.chaos.drills.night.ledger import Kind, Ledger, Stage

#: For each kind that fails at night, the stages with one call, and the attempt of the last call. A park uses
#: no attempt, and a redriven copy begins anew.
COURSES = {
    Kind.RETRY: ((Stage.NIGHT, Stage.RETRY), 2),
    Kind.PARKED: ((Stage.NIGHT, Stage.RESTORE), 1),
    Kind.RELAPSING: ((Stage.NIGHT, Stage.RESTORE, Stage.RETRY), 1),
    Kind.DEAD: ((Stage.NIGHT, Stage.REDRIVE), 1),
}
_EXPECTED = {
    kind: (tuple(int(stage in stages) for stage in Stage), attempt)
    for kind, (stages, attempt) in COURSES.items()
}


@dataclass(slots=True)
class Findings:
    """Holds the number of records that break each promise, and the first of them."""

    counts: Counter[str] = field(default_factory=Counter)
    examples: dict[str, str] = field(default_factory=dict)


def judge(kinds: Sequence[Kind], ledger: Ledger) -> Findings:
    """Compare the calls of a group's records with their kinds, after the group has settled all of them."""
    found, numbers = Findings(), range(len(kinds))
    rows = zip(*(ledger.calls(stage, numbers) for stage in Stage), strict=True)
    for number, kind, calls, attempt in zip(numbers, kinds, rows, ledger.attempts(numbers), strict=True):
        if promise := broken_promise(kind, calls, attempt):
            found.counts[promise] += 1
            if promise not in found.examples:
                by_stage = {stage.name.lower(): calls[stage] for stage in Stage if calls[stage]}
                found.examples[promise] = (
                    f"record {number} of the kind {kind.name.lower()} had the calls {by_stage}, "
                    f"and its last attempt was {attempt}"
                )
    return found


def broken_promise(kind: Kind, calls: tuple[int, ...], attempt: int) -> str:
    """Name the promise that a record's calls in each stage and its last attempt break, or return nothing."""
    if kind in _EXPECTED:
        expected_calls, expected_attempt = _EXPECTED[kind]
        if calls != expected_calls:
            return "wrong-calls"
        return "" if attempt == expected_attempt else "wrong-attempt"
    total = sum(calls)
    if not total:
        return "lost-record"
    if kind is Kind.FLAPPING:
        return "" if attempt == total else "extra-attempt" if attempt > total else "repeated-attempt"
    if total > 1:
        return "repeated-job"
    return "" if attempt == 1 else "wrong-attempt"
