"""Remembers the records that have been stuck in one member, so that other members can take them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from holdfast.cluster.delivery.log.keys import PartitionKey


class _Stuck(NamedTuple):
    at: float
    #: The record's own call has exceeded ``max_lease``. Otherwise it was only sent behind such a call.
    has_overrun: bool


class StuckRecords:
    """Holds the time at which a member was last stuck with each record. It is false while it is empty."""

    def __init__(self) -> None:
        self._by_partition: dict[PartitionKey, dict[int, _Stuck]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_partition)

    def times(self, key: PartitionKey) -> Iterator[tuple[int, float]]:
        """Yield the offset and the time of each stuck record of a partition."""
        return ((offset, it.at) for offset, it in self._by_partition.get(key, {}).items())

    def note_overrun(self, key: PartitionKey, offset: int, now: float) -> None:
        """Note a record that has exceeded ``max_lease``. Its call may still hang."""
        self._by_partition.setdefault(key, {})[offset] = _Stuck(now, has_overrun=True)

    def note_delivery(self, key: PartitionKey, offsets: Iterable[int], now: float) -> None:
        """Note what a stalled member now holds of a partition, in place of its earlier deliveries."""
        stuck = {offset: it for offset, it in self._by_partition.get(key, {}).items() if it.has_overrun}
        self._by_partition[key] = stuck | {offset: _Stuck(now, offset in stuck) for offset in offsets}

    def note_outcome(self) -> None:
        """Forget the records that were only sent to the member, because it finishes calls again."""
        self._keep(lambda _key, _offset, it: it.has_overrun)

    def forget_ended(self, is_retrying: Callable[[PartitionKey, int], bool]) -> None:
        """Forget the records that have exceeded ``max_lease``, and get no further attempt."""
        self._keep(lambda key, offset, it: not it.has_overrun or is_retrying(key, offset))

    def _keep(self, stays: Callable[[PartitionKey, int, _Stuck], bool]) -> None:
        self._by_partition = {
            key: kept
            for key, stuck in self._by_partition.items()
            if (kept := {offset: it for offset, it in stuck.items() if stays(key, offset, it)})
        }
