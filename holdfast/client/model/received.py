"""Holds what ``Client.receive`` returns and what ``Client.settle`` takes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

from holdfast.client.model.times import Duration, duration_us
from holdfast.client.model.types import Record
from holdfast.errors import HoldfastError, InvalidArgumentError
from holdfast.v1 import bus_pb2

_KINDS = {
    "retry": bus_pb2.NACK_KIND_RETRY,
    "park": bus_pb2.NACK_KIND_PARK,
    "reject": bus_pb2.NACK_KIND_REJECT,
    "release": bus_pb2.NACK_KIND_RELEASE,
}


@dataclass(frozen=True, slots=True)
class Received:
    """Holds a record that is leased to the caller.

    Attributes:
        token: identifies this delivery in ``settle``. It is valid from any client, and across leader changes.
        ack_timeout: the seconds after which the record is delivered again unless it is settled or extended.
    """

    record: Record
    token: str
    ack_timeout: float


class ReceivedList(list[Received]):
    """Lists the records of one call of ``receive``.

    Attributes:
        refused: the error of each token in the call's ``acks`` and ``nacks`` that was refused.
        is_paused: the group is paused, so an empty list does not mean that its work is done.
    """

    def __init__(
        self,
        records: Iterable[Received] = (),
        refused: dict[str, HoldfastError] | None = None,
        *,
        is_paused: bool = False,
    ) -> None:
        super().__init__(records)
        self.refused = refused or {}
        self.is_paused = is_paused


@dataclass(frozen=True, slots=True)
class Nack:
    """Reports that a received record was not handled.

    Attributes:
        kind: "retry" charges an attempt; the others act like the methods of ``Record`` with these names.
        delay: the time until redelivery. With None, a retry follows the group's policy, and a park lasts
            indefinitely.
    """

    token: str
    error: str = ""
    kind: Literal["retry", "park", "reject", "release"] = "retry"
    delay: Duration | None = None


class _ReplayedRecord(Record):
    """Holds a received record of a named replay. It has no member that could tell the replay's name."""

    replay: str | None = None


def from_received(answer: bus_pb2.ReceiveResponse) -> list[Received]:
    """Convert the records of a response from their wire form."""
    found = []
    for each in answer.records:
        wire = each.record
        record = Record(
            wire.topic,
            wire.partition,
            wire.offset,
            wire.key or None,
            wire.value,
            wire.timestamp_us,
            wire.append_time_us,
            tuple((header.name, header.value) for header in wire.headers),
            attempt=wire.attempts + 1,
        )
        if answer.replay:
            record = _ReplayedRecord(*record)
            record.replay = answer.replay
        found.append(Received(record, each.token, answer.ack_timeout_ms / 1000))
    return found


def to_failed(nack: Nack) -> bus_pb2.FailedRecord:
    """Convert a nack to its wire form.

    Raises:
        InvalidArgumentError: its kind or its delay is not valid.
    """
    if nack.kind not in _KINDS:
        raise InvalidArgumentError(
            f"kind must be one of {', '.join(_KINDS)}, not {nack.kind!r}", metadata={"field": "kind"}
        )
    return bus_pb2.FailedRecord(
        token=nack.token,
        kind=_KINDS[nack.kind],
        delay_ms=None if nack.delay is None else to_ms(nack.delay, "delay"),
        error=nack.error.encode(errors="backslashreplace").decode(),
    )


def to_ms(duration: Duration, field: str) -> int:
    """Convert seconds or a timedelta to milliseconds.

    Raises:
        InvalidArgumentError: it is negative, or no duration.
    """
    microseconds = duration_us(duration, field)
    if microseconds < 0:
        raise InvalidArgumentError(f"{field} must not be negative", metadata={"field": field})
    return microseconds // 1000
