"""Holds the preview and the result of a withdrawal, its window, and the plan that a preview keeps."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from holdfast.client.model.cut import Cut, from_cut
from holdfast.client.model.positions import PositionInput, to_position
from holdfast.client.model.times import moment
from holdfast.common.time_window import TOLERANCE_US
from holdfast.common.withdrawals import BLOCK_OFFSETS, check_size
from holdfast.errors import InvalidArgumentError
from holdfast.text.time_text import epoch_us, format_time
from holdfast.v1 import erasures_pb2

#: One end of a window is a time, a cut, "earliest" or "latest".
Bound = datetime | Cut | str


class OffsetSet:
    """Holds offsets of one topic, with one bit for each."""

    def __init__(self) -> None:
        self._blocks: dict[tuple[int, int], bytearray] = {}
        self.count = 0

    def add(self, partition: int, offset: int) -> None:
        """Add an offset that the set lacks.

        Raises:
            LimitExceededError: no withdrawal could list all these offsets.
        """
        number, at = divmod(offset, BLOCK_OFFSETS)
        if (block := self._blocks.get((partition, number))) is None:
            check_size(len(self._blocks) + 1, 0)
            block = self._blocks[partition, number] = bytearray(BLOCK_OFFSETS // 8)
        block[at >> 3] |= 1 << (at & 7)
        self.count += 1

    def has(self, partition: int, offset: int) -> bool:
        """Tell whether the set holds an offset."""
        number, at = divmod(offset, BLOCK_OFFSETS)
        block = self._blocks.get((partition, number))
        return block is not None and bool(block[at >> 3] >> (at & 7) & 1)


@dataclass(frozen=True, slots=True)
class Plan:
    """Holds what a preview has selected.

    Attributes:
        message: lists the records and their copies, as it is sent to the brokers.
        originals: the records that go into the file. They lie between ``start`` and ``end``.
        partitions: how many the topic has.
    """

    message: erasures_pb2.Withdrawal
    originals: OffsetSet
    start: Bound
    end: Bound
    partitions: int


@dataclass(frozen=True, slots=True)
class Withdrawal:
    """Describes a finished withdrawal, or the preview that a dry run returns.

    Attributes:
        records: the number of selected records of ``topic``, without their copies. The file holds these.
        by_topic: the number of removed records in each covered topic, with the copies.
        passed: the groups that had passed any of these records when the removal began, each with an upper
            bound of their number. Groups for which you have no grant are left out.
        skipped: the topics whose copies stay, each with the reason.
        hidden_topics: how many topics ``skipped`` omits because you have no grant for them.
        warnings: what you should know before you confirm, such as that idempotency keys stay.
        file: the file that holds the records. It is None in a preview, and if no record was selected.
        late_copies: how many of the removed copies were made after the preview.
        unconfirmed_brokers: brokers that are down or behind. They remove the records when they catch up.
        holding_groups: the groups that may still handle removed records, for example in a running call. A dry
            run names none.
        hidden_groups: how many groups ``holding_groups`` omits because you have no grant for them.
    """

    topic: str
    records: int
    by_topic: Mapping[str, int]
    passed: Mapping[str, int]
    skipped: Mapping[str, str]
    hidden_topics: int
    warnings: tuple[str, ...]
    file: str | None = None
    late_copies: int = 0
    unconfirmed_brokers: tuple[str, ...] = ()
    _plan: Plan | None = field(default=None, repr=False, compare=False)
    holding_groups: tuple[str, ...] = ()
    hidden_groups: int = 0


def plan_of(preview: Withdrawal) -> Plan:
    """Return what a preview has selected.

    Raises:
        InvalidArgumentError: the value is no preview.
    """
    if not isinstance(preview, Withdrawal) or preview._plan is None:
        raise InvalidArgumentError(
            "preview must be the result of withdraw(..., dry_run=True)", metadata={"field": "preview"}
        )
    return preview._plan


def to_window(start: PositionInput, end: PositionInput, now_us: int) -> tuple[Bound, Bound]:
    """Return both ends of a window in a form that does not move with the clock.

    Raises:
        InvalidArgumentError: an end is missing, is an offset or lies in the future, or the window is empty.
    """
    first, last = _to_bound(start, "start", now_us), _to_bound(end, "end", now_us)
    if isinstance(first, datetime) and isinstance(last, datetime):
        is_empty = first >= last
    elif isinstance(first, Cut) and isinstance(last, Cut):
        is_empty = first.history == last.history and first.index > last.index
    else:
        is_empty = first == "latest" or last == "earliest"
    if is_empty:
        raise InvalidArgumentError(
            f"the window's start, {bound_text(first)}, must be before its end, {bound_text(last)}",
            metadata={"field": "end"},
        )
    return first, last


def bound_text(bound: Bound) -> str:
    """Write one end of a window as commands take it."""
    return format_time(epoch_us(bound)) if isinstance(bound, datetime) else str(bound)


def _to_bound(given: PositionInput, name: str, now_us: int) -> Bound:
    position = None if given is None else to_position(given, name, now_us)
    kind = position and position.WhichOneof("position")
    if position is None or kind in ("offset", "offsets"):
        # One offset would select unrelated records in each partition, and digits may be meant as a time.
        raise InvalidArgumentError(
            f"the window's {name} must be a time, a cut, earliest or latest, "
            f"not {'None' if given is None else 'an offset'}",
            metadata={"field": name},
        )
    if kind == "cut":
        return from_cut(position.cut)
    if kind != "time_us":
        return str(kind)
    if position.time_us > now_us + TOLERANCE_US:
        advice = "check its time zone" + ", or end the window at latest" * (name == "end")
        raise InvalidArgumentError(
            f"the window's {name}, {format_time(position.time_us)}, is in the future; {advice}",
            metadata={"field": name},
        )
    return moment(position.time_us)
