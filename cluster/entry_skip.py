"""Plans how a recovery gets past a log entry that a bug keeps from being applied.

The failing operations are replaced in the log itself, so brokers that are added later apply the same entry.
The entry keeps its index and term. It may therefore be written only together with a new history.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from google.protobuf.text_format import MessageToString
from msgspec.structs import replace

from holdfast.cluster.commands import blank_op, decode_entry
from holdfast.cluster.configuration import Configuration
from holdfast.cluster.recovery import apply_rest
from holdfast.cluster.state.machine import ApplyError
from holdfast.errors import FailedPreconditionError
from holdfast.storage import configuration, journal
from holdfast.storage.port import Reader, Store
from holdfast.v1 import log_pb2


@dataclass(frozen=True, slots=True)
class Skip:
    """Describes what skipping would do.

    Attributes:
        lost: the text of each replaced operation, by the message of its failure.
        later_entries: one line for each later entry that has operations.
        addresses: the client address of each broker that may have applied the entry; empty if unknown.
        next_failure: the failure at which the broker would stop next.
    """

    original: journal.JournalRow
    replacement: journal.JournalRow
    lost: dict[str, str]
    later_entries: list[str]
    addresses: dict[str, str]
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
        later, addresses = list(_later_entries(reader, index)), _addresses(reader)
    failures: dict[int, str] = {}
    while failure is not None and failure.index == index:
        if failure.position in failures:
            raise FailedPreconditionError(f"{failure}, even if it is skipped. Nothing was changed")
        failures[failure.position] = str(failure)
        row = replace(row, command=blank_op(row.command, failure.position))
        failure = _first_failure(store, row)
    ops = decode_entry(original.command)[1]
    lost = {why: MessageToString(ops[at].op, as_one_line=True) for at, why in failures.items()}
    return Skip(original, row, lost, later, addresses, failure)


def _addresses(r: Reader) -> dict[str, str]:
    # Read the older configurations too. If an earlier recovery has stopped at the same entry, the newest
    # configuration no longer names all members.
    known = [Configuration.decode(each.content) for each in configuration.read_notes(r)]
    addresses = {member.node_id: member.client for each in known for member in each.members}
    return addresses or dict.fromkeys(configuration.read_founders(r) or (), "")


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


def _later_entries(r: Reader, skipped: int) -> Iterator[str]:
    for index in range(skipped + 1, journal.read_meta(r).last_index + 1):
        row = journal.expect(r, index)
        if row.kind == journal.EntryKind.COMMAND:
            kinds = Counter(_kind(each.op) for each in decode_entry(row.command)[1])
            yield f"entry {index}: {', '.join(f'{count} {kind}' for kind, count in kinds.items())}"


def _kind(op: log_pb2.Op) -> str:
    return op.audited.op.WhichOneof("op") or op.WhichOneof("op") or "unknown"
