"""Packs a member's outcomes into Settle messages, and keeps them until the broker answers. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from operator import attrgetter
from typing import NamedTuple

from holdfast.client.consuming.record_states import PartitionId, PartitionState, Ticket
from holdfast.client.model.error_text import traceback_of
from holdfast.client.model.times import Duration, seconds_of
from holdfast.client.model.verdict import ACK, Outcome, PlannedRetry, Verdict
from holdfast.common.offset_runs import runs_of
from holdfast.v1 import bus_pb2

#: The maximum number of nacks, releases or extensions in one Settle.
MAX_NACKS = 1_000
#: Brokers keep this many bytes of an error's UTF-8 text.
MAX_ERROR_BYTES = 200
#: A Settle holds at most this many acks and offset ranges. Brokers accept 16,384 items of all kinds together.
MAX_ITEMS = 8_192
_ALIAS = attrgetter("alias")
_NACK_KINDS = {
    Outcome.RETRY: bus_pb2.NACK_KIND_RETRY,
    Outcome.REJECT: bus_pb2.NACK_KIND_REJECT,
    Outcome.PARK: bus_pb2.NACK_KIND_PARK,
    Outcome.RELEASE: bus_pb2.NACK_KIND_RELEASE,
}


class Report(NamedTuple):
    """Holds one outcome for records of one delivery and partition."""

    partition_id: PartitionId
    alias: int
    ticket: Ticket
    offsets: list[int]
    verdict: Verdict = ACK


class Settles:
    """Holds the outcomes that the broker has not confirmed."""

    def __init__(self) -> None:
        #: The acks that are not sent yet, by partition alias and delivery.
        self.acks: dict[tuple[int, Ticket], Report] = {}
        self._nacks: list[Report] = []
        self._releases: list[Report] = []
        self._extensions: list[bus_pb2.Extension] = []
        #: The partitions that get an empty ack. A broker answers such an ack once its writes are durable.
        self._empty_acks: list[int] = []
        #: The outcomes that were sent, by the number of their Settle.
        self.unanswered: dict[int, list[Report]] = {}
        self._number = 0

    @property
    def urgent(self) -> bool:
        """Tell whether anything other than acks waits to be sent."""
        return bool(self._nacks or self._releases or self._extensions or self._empty_acks)

    @property
    def due(self) -> bool:
        """Tell whether outcomes or extensions wait to be sent."""
        return bool(self.acks) or self.urgent

    def unsent(self) -> Iterable[Report]:
        """Return the outcomes that wait to be sent."""
        return chain(self.acks.values(), self._nacks, self._releases)

    def ack(self, partition: PartitionState, ticket: Ticket, offsets: Iterable[int]) -> None:
        """Queue acks."""
        key = partition.alias, ticket
        if (report := self.acks.get(key)) is None:
            report = self.acks[key] = Report(partition.id, partition.alias, ticket, [])
        report.offsets.extend(offsets)

    def ack_nothing(self, aliases: Iterable[int]) -> None:
        """Queue an ack of no record for each of these partitions."""
        self._empty_acks += aliases

    def nack(self, partition: PartitionState, ticket: Ticket, offset: int, nack: Verdict) -> Report:
        """Queue a nack, and return its report."""
        report = Report(partition.id, partition.alias, ticket, [offset], nack)
        (self._releases if nack.outcome is Outcome.RELEASE else self._nacks).append(report)
        return report

    def extend(self, partition: PartitionState, ticket: Ticket, offset: int, by_ms: int) -> None:
        """Queue an extension of a lease."""
        of = bus_pb2.OffsetRuns(slot=partition.alias, lease=ticket.lease, base=offset, runs=(0, 1))
        self._extensions.append(bus_pb2.Extension(of=of, by_ms=by_ms))

    def keep_only(self, aliases: set[int]) -> None:
        """Drop what waits to be sent for other partitions."""
        self.acks = {key: each for key, each in self.acks.items() if each.alias in aliases}
        self._nacks = [each for each in self._nacks if each.alias in aliases]
        self._releases = [each for each in self._releases if each.alias in aliases]
        self._extensions = [each for each in self._extensions if each.of.slot in aliases]
        self._empty_acks = [alias for alias in self._empty_acks if alias in aliases]

    def withdraw(self) -> list[tuple[Report, bool]]:
        """Take all outcomes back from a lost connection, the oldest first, and tell which ones were sent."""
        reports = [(each, True) for sent in self.unanswered.values() for each in sent]
        reports += [(each, False) for each in self.unsent()]
        self.unanswered.clear()
        self.keep_only(set())
        return reports

    def collect(self, *, even_empty: bool = False) -> list[bus_pb2.Settle]:
        """Take the pending outcomes as numbered Settles; with ``even_empty`` at least one."""
        found = []
        settle = bus_pb2.Settle()
        reports: list[Report] = []
        items = 0
        acks, self.acks = self.acks, {}
        for whole in sorted(acks.values(), key=_ALIAS):
            for report, base, runs in _portions(whole):
                if items + len(runs) // 2 >= MAX_ITEMS:
                    found.append(self._numbered(settle, reports, []))
                    settle, reports, items = bus_pb2.Settle(), [], 0
                settle.acks.add(slot=report.alias, lease=report.ticket.lease, base=base, runs=runs)
                reports.append(report)
                items += 1 + len(runs) // 2
        extensions, self._extensions = self._extensions[:MAX_NACKS], self._extensions[MAX_NACKS:]
        if extensions:
            settle.extensions.extend(extensions)
        nacks, self._nacks = self._nacks[:MAX_NACKS], self._nacks[MAX_NACKS:]
        empty, self._empty_acks = self._empty_acks[:MAX_NACKS], self._empty_acks[MAX_NACKS:]
        for alias in empty:
            settle.acks.add(slot=alias)
        if reports or nacks or extensions or empty or even_empty:
            found.append(self._numbered(settle, reports, nacks))
        # Releases get their own Settle, which the broker answers at once. If it had to store acks first, it
        # could deliver the released records again before its answer arrives.
        releases, self._releases = self._releases[:MAX_NACKS], self._releases[MAX_NACKS:]
        if releases:
            found.append(self._numbered(bus_pb2.Settle(), [], releases))
        return found

    def _numbered(self, settle: bus_pb2.Settle, acks: list[Report], nacks: list[Report]) -> bus_pb2.Settle:
        self._number += 1
        settle.number = self._number
        for _, alias, ticket, (offset,), nack in nacks:
            settle.nacks.add(
                slot=alias,
                lease=ticket.lease,
                offset=offset,
                kind=_NACK_KINDS[nack.outcome],
                delay_ms=milliseconds(nack.delay),
                is_planned=isinstance(nack, PlannedRetry),
                error=_cut(nack.error),
                traceback=traceback_of(nack.error),
            )
        self.unanswered[self._number] = acks + nacks
        return settle


def milliseconds(seconds: Duration | None) -> int | None:
    """Return a delay or an extension in the unit of a Settle."""
    return None if seconds is None else round(max(seconds_of(seconds, "delay"), 0.0) * 1000)


def _cut(error: str) -> str:
    """Shorten an error to the length that brokers keep, as valid UTF-8, which some file names are not."""
    return error[:MAX_ERROR_BYTES].encode(errors="replace")[:MAX_ERROR_BYTES].decode(errors="ignore")


def _portions(acks: Report) -> Iterator[tuple[Report, int, Sequence[int]]]:
    """Split acks into portions that fit one message, each with its base and runs."""
    acks.offsets.sort()
    base, runs = runs_of(acks.offsets)
    if len(runs) // 2 < MAX_ITEMS:
        yield acks, base, runs
        return
    for at in range(0, len(acks.offsets), MAX_ITEMS - 1):
        portion = acks.offsets[at : at + MAX_ITEMS - 1]
        yield acks._replace(offsets=portion), *runs_of(portion)
