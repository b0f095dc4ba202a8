"""Defines the events that delivery reports to telemetry; each is emitted where it happens."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from holdfast.common.trace_context import TraceContext


class DeadRecord(NamedTuple):
    """Identifies a record that became a dead letter.

    Attributes:
        context: of its trace, if that is sampled.
    """

    context: TraceContext | None
    topic: str
    partition: int
    offset: int
    attempts: int
    trace_id: str = ""  # This is empty if the record has no trace. Unsampled traces have an id too.


@dataclass(frozen=True, slots=True)
class GroupRebalanced:
    """Reports that a group's partitions were reassigned."""

    group: str
    generation: int
    members: int
    partitions: int
    moved: int  # This many partitions were taken from members that are still in the group.
    # This many of the moved partitions had an owner that did not finish its records in time.
    timed_out: int = 0


@dataclass(frozen=True, slots=True)
class MembersExpelled:
    """Reports that members have not returned in time, so that others get their records."""

    group: str
    members: int


@dataclass(frozen=True, slots=True)
class DeliveryPaused:
    """Reports that a partition reached its limit of unacknowledged records."""

    group: str
    topic: str
    partition: int
    committed: int
    delivered: int


@dataclass(frozen=True, slots=True)
class DeliveryResumed:
    """Reports that a paused partition resumed because its committed offset moved."""

    group: str
    topic: str
    partition: int


@dataclass(frozen=True, slots=True)
class RecordsLost:
    """Reports ``records`` that retention removed unsettled, between the offsets ``first`` and ``end``."""

    group: str
    topic: str
    partition: int
    first: int
    end: int
    records: int


@dataclass(frozen=True, slots=True)
class OffsetsTrimmed:
    """Reports that a group with members moved past removed records; ``RecordsLost`` has counted them."""

    group: str
    topic: str
    partition: int
    committed: int
    start_offset: int


@dataclass(frozen=True, slots=True)
class CopiesSkipped:
    """Reports redriven copies that were settled without delivery, because they are not for the group."""

    group: str
    topic: str
    partition: int
    offsets: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class OffsetsCommitted:
    """Reports that acks became durable on a majority."""

    group: str
    partitions: int
    seconds: float  # This is the time from the first collected ack to the commit.


@dataclass(frozen=True, slots=True)
class OutcomesReceived:
    """Reports how many records the members of a defined group acknowledged or released."""

    group: str
    acked: int
    released: int = 0


@dataclass(frozen=True, slots=True)
class RecordsSkipped:
    """Reports records that a group settled without delivering them; ``reason``: filtered or filter_error."""

    group: str
    reason: str
    records: int


@dataclass(frozen=True, slots=True)
class RecordsCharged:
    """Reports that failed attempts or parks of a defined group's records became durable.

    ``cause`` is one of nack, rejected, parked. A nack that plans a retry is also reported as postponed.
    """

    group: str
    cause: str
    records: int


@dataclass(frozen=True, slots=True)
class RecordsReturned:
    """Reports records that came back to their group. All but ``exhausted`` of them are delivered again."""

    group: str
    cause: str  # This is a ``redeliveries.Cause``.
    records: int
    exhausted: int = 0


@dataclass(frozen=True, slots=True)
class RecordsDied:
    """Reports that records of a group became dead letters in ``topic``."""

    group: str
    records: int
    topic: str = ""
    deaths: tuple[DeadRecord, ...] = ()


@dataclass(frozen=True, slots=True)
class GroupDiverged:
    """Reports that a group is reloaded because the log kept refusing its operations for ``reason``."""

    group: str
    reason: str


@dataclass(frozen=True, slots=True)
class AcksRefused:
    """Reports that an ack was refused; ``reason`` is the error's."""

    group: str
    reason: str


@dataclass(frozen=True, slots=True)
class RecordsDelivered:
    """Reports a message sent to a consumer (``group`` set) or a replay (``group`` empty)."""

    group: str
    topic: str
    records: int
    bytes: int


@dataclass(frozen=True, slots=True)
class SessionEnded:
    """Reports the end of a consumer's session; ``reason`` is empty after an orderly end."""

    group: str
    consumer: str
    reason: str


@dataclass(frozen=True, slots=True)
class BatchDamaged:
    """Reports that a stored batch failed its CRC on the read path and was not served."""

    topic: str
    partition: int
    base_offset: int
