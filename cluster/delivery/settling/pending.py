"""Holds the changes that wait to be proposed: settled offsets, charges, and the receipts for both."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field

from holdfast.cluster.delivery.events import DeadRecord
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.common.offset_runs import Range, runs_of_ranges
from holdfast.errors import HoldfastError
from holdfast.storage import bits
from holdfast.storage.flows import MAX_LOST_RANGES
from holdfast.v1 import log_pb2


class Receipt:
    """Calls ``done`` once every change that it is attached to is durable or lost.

    Its creator holds one reference, and drops it with ``end`` when no more changes will be attached.

    Attributes:
        lost: the changes that will never be durable: partition, first and last offset, and why.
    """

    __slots__ = ("_done", "_parts", "lost")

    def __init__(self, done: Callable[[Receipt], None]) -> None:
        self.lost: list[tuple[PartitionKey, int, int, HoldfastError]] = []
        self._done = done
        self._parts = 1

    def add(self) -> None:
        self._parts += 1

    def end(self) -> None:
        self._parts -= 1
        if not self._parts:
            self._done(self)


@dataclass(eq=False, slots=True)
class Charge:
    """Describes one change of a record's retry row, such as a failed attempt or a park."""

    key: PartitionKey
    offset: int
    cause: log_pb2.RetryCause
    queue_id: int
    error: str = ""
    delay_ms: int | None = None
    receipt: Receipt | None = None
    #: The version of the record's retry row when the operation was built.
    before: object = None
    #: If true, the charge produced a dead letter the last time that an operation was built.
    dead: bool = False
    #: Describes the dead letter for telemetry and the broker's log.
    death: DeadRecord | None = None
    #: If true, the filter failed on the record. Such a charge is never undone, because the record would then
    #: be delivered.
    by_filter: bool = False
    traceback: str = ""
    #: The width of a record that becomes a suspect; see ``group/join/blame.py``.
    width: int = 0
    #: The member said that ``error`` is only a reason to wait.
    is_planned: bool = False
    #: When the charge first had to wait for room on the disks.
    refused_at: float | None = None

    @property
    def is_postponed(self) -> bool:
        """Tell whether the member asked for a wait, as opposed to a delay after a failure."""
        is_wait = self.cause == log_pb2.RETRY_CAUSE_NACK and (self.is_planned or not self.error)
        return self.delay_ms is not None and (is_wait or self.cause == log_pb2.RETRY_CAUSE_PARK)

    def end(self) -> None:
        """Release the receipt, because the charge is durable or no longer needed."""
        if self.receipt is not None:
            self.receipt.end()
            self.receipt = None

    def lose(self, error: HoldfastError) -> None:
        """Note on the receipt that the charge will never be stored, and release the receipt."""
        if self.receipt is not None:
            self.receipt.lost.append((self.key, self.offset, self.offset, error))
        self.end()


@dataclass(slots=True)
class Portion:
    """Holds the offsets to settle in one partition: all below ``floor``, and ``chunks`` of bits above."""

    floor: int | None = None
    chunks: dict[int, int] = field(default_factory=dict)
    receipts: list[Receipt] = field(default_factory=list)
    #: The offsets to count under each outcome (tally), as bitmaps by tally and chunk.
    tallies: dict[tuple[log_pb2.Tally, int], int] = field(default_factory=dict)
    #: The flow's lost records, if they have changed; see ``FlowRows.lost``.
    lost: tuple[int, ...] = ()

    def note(self, receipt: Receipt) -> None:
        """Attach a receipt, unless it is the one attached last."""
        if receipt not in self.receipts[-1:]:
            receipt.add()
            self.receipts.append(receipt)

    def merge(self, other: Portion) -> None:
        """Add the offsets and receipts of another portion."""
        if other.floor is not None:
            self.floor = other.floor if self.floor is None else max(self.floor, other.floor)
        for chunk, value in other.chunks.items():
            self.chunks[chunk] = self.chunks.get(chunk, 0) | value
        self.receipts += other.receipts
        self.lost = self.lost or other.lost
        for key, value in other.tallies.items():
            self.tallies[key] = self.tallies.get(key, 0) | value

    def tally(self, tally: log_pb2.Tally, ranges: Iterable[Range]) -> None:
        """Mark ranges of offsets to be counted under an outcome, such as handled, once they are settled."""
        for chunk, value in bits.chunks_of(ranges).items():
            self.tallies[tally, chunk] = self.tallies.get((tally, chunk), 0) | value

    def take(self, limit: int) -> tuple[Portion, int]:
        """Split off up to ``limit`` runs, and return them with their count; receipts go with the last run."""
        self._drop_covered()
        taken = Portion(self.floor, lost=self.lost)
        self.floor = None
        runs = 0
        for chunk in sorted(self.chunks):
            value, part, base = self.chunks[chunk], 0, chunk * bits.CHUNK_BITS
            for first, end in bits.ranges_of(chunk, value):
                if runs == limit:
                    break
                runs += 1
                part |= bits.span(first - base, end - base)
            if part:
                taken.chunks[chunk] = part
            if part != value:
                self.chunks[chunk] = value & ~part
                break
            del self.chunks[chunk]
        if not self.chunks:
            taken.receipts, self.receipts = self.receipts, []
        tallies, self.tallies = self.tallies, {}
        for (tally, chunk), value in tallies.items():
            left = value & self.chunks.get(chunk, 0)
            if left:
                self.tallies[tally, chunk] = left
            if left != value:
                taken.tallies[tally, chunk] = value & ~left
        return taken, runs

    def ranges(self) -> Iterator[Range]:
        """Yield the ranges in ``chunks``, ascending; neighbours may touch."""
        for chunk in sorted(self.chunks):
            yield from bits.ranges_of(chunk, self.chunks[chunk])

    def write(self, flow: log_pb2.FlowSettle) -> None:
        """Write the floor, the runs and the tallies into an operation."""
        if self.floor is not None:
            flow.floor = self.floor
        if self.lost:
            flow.lost_below = self.lost[-1]
            flow.lost.extend(self.lost[: 2 * MAX_LOST_RANGES])
        base, runs = runs_of_ranges(self.ranges())
        if runs:
            flow.base = base
            flow.runs.extend(runs)
        for (tally, chunk), value in self.tallies.items():
            flow.tallies.add(
                tally=tally, chunk=chunk, bits=value.to_bytes((value.bit_length() + 7) // 8, "little")
            )

    def end(self) -> None:
        """Release the receipts, because the offsets are durable or no longer needed."""
        receipts, self.receipts = self.receipts, []
        for receipt in receipts:
            receipt.end()

    def lose(self, key: PartitionKey, error: HoldfastError) -> None:
        """Note on the receipts that the offsets will never be durable, and release the receipts."""
        ranges = [*([(0, self.floor)] if self.floor else []), *self.ranges()]
        if ranges:
            for receipt in self.receipts:
                receipt.lost.append((key, ranges[0][0], ranges[-1][1] - 1, error))
        self.end()

    def _drop_covered(self) -> None:
        """Drop the bits that lie below the floor."""
        if self.floor is None:
            return
        chunk, bit = divmod(self.floor, bits.CHUNK_BITS)
        for each in [each for each in self.chunks if each < chunk]:
            del self.chunks[each]
        if chunk in self.chunks:
            self.chunks[chunk] &= ~bits.span(0, bit)
            if not self.chunks[chunk]:
                del self.chunks[chunk]
