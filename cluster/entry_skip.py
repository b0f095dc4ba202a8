"""Plans how a recovery gets past a log entry that a bug keeps from being applied.

The failing operations are replaced in the log itself, so brokers that are added later apply the same entry.
The entry keeps its index and term. It may therefore be written only together with a new history.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from holdfast.cluster.commands import blank_op
from holdfast.cluster.recovery import apply_rest
from holdfast.cluster.state.machine import ApplyError
from holdfast.errors import FailedPreconditionError
from holdfast.storage import journal
from holdfast.storage.port import Store


@dataclass(frozen=True, slots=True)
class Skip:
    """Describes what skipping would do.

    Attributes:
        failures: why each replaced operation fails, by its position in the entry.
        next_failure: the failure at which the broker would stop next.
    """

    original: journal.JournalRow
    replacement: journal.JournalRow
    failures: dict[int, str]
    next_failure: ApplyError | None


def plan(store: Store, index: int) -> Skip:
    """Find the failing operations of an entry by applying the log on trial. The store stays unchanged.

    Raises:
        FailedPreconditionError: the directory does not stop at this entry.
    """
    failure = _first_failure(store)
    if failure is None or failure.index != index:
        found = failure or "this release applies its whole log"
        raise FailedPreconditionError(
            f"this data directory does not stop at entry {index}; {found}. Nothing was changed"
        )
    with store.read() as reader:
        row = original = journal.expect(reader, index)
    failures: dict[int, str] = {}
    while failure is not None and failure.index == index:
        if failure.position in failures:
            raise FailedPreconditionError(f"{failure}, even if it is skipped. Nothing was changed")
        failures[failure.position] = str(failure)
        row = replace(row, command=blank_op(row.command, failure.position))
        failure = _first_failure(store, row)
    return Skip(original, row, failures, failure)


def _first_failure(store: Store, replacement: journal.JournalRow | None = None) -> ApplyError | None:
    try:
        if replacement is not None:
            journal.rewrite(store.writer(), replacement)
        apply_rest(store.writer())
    except ApplyError as error:
        return error
    finally:
        store.abort()
    return None
