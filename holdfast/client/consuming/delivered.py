"""Decodes the records of one partition as a member receives them: stored batches, and picked records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import repeat

from holdfast.client.consuming.record_states import PartitionId
from holdfast.client.model.types import Acknowledger, Batch, Record, make_record
from holdfast.common.gc_pause import CollectorPause
from holdfast.common.offset_runs import offsets_of
from holdfast.errors import InternalError
from holdfast.records import decode_batch
from holdfast.v1 import bus_pb2, records_pb2


class Delivered:
    """Holds records that wait for the application, by ascending offset.

    The Record objects are built when the first one is taken, to save memory and garbage collection.

    Args:
        make: builds the records. It is called at most once.
    """

    __slots__ = ("_records", "append_times", "charged", "offsets", "topic")

    def __init__(
        self, topic: str, offsets: Sequence[int], times: Sequence[int], make: Callable[[], Iterable[Record]]
    ) -> None:
        self.topic, self.offsets, self.append_times = topic, offsets, times
        self._records: list[Record] | Callable[[], Iterable[Record]] = make
        #: The attempts that the group has charged for each record. This is empty if it has charged none.
        self.charged: Sequence[int] = ()

    @property
    def records(self) -> list[Record]:
        """Return one record for each offset."""
        if callable(self._records):
            # Without the pause, garbage collection would take a fifth of a consumer's time.
            with CollectorPause():
                self._records = list(self._records())
        return self._records


def from_stored(stored: records_pb2.StoredBatch, data: bytes, subscription: Acknowledger) -> Delivered:
    """Decode a StoredBatch.

    Args:
        data: its field ``batch``, which protobuf copies each time it is read.

    Raises:
        InternalError: the batch names offsets that it does not hold.
        HoldfastError: the batch does not decode.
    """
    columns = decode_batch(data)
    first, last, base = stored.first_offset, stored.last_offset, stored.base_offset
    if not base <= first <= last < base + columns.count:
        raise InternalError(f"delivery of offsets {first}..{last} of a batch at {base} of {columns.count}")
    pick = range(first - base, last - base + 1)
    batch = Batch(stored.topic, stored.partition, base, stored.append_time_us, columns, pick)
    batch.offsets = list(batch.offsets)  # All lookups then share one int object per offset.
    return Delivered(
        batch.topic, batch.offsets, (stored.append_time_us,), partial(batch.records, subscription)
    )


def from_sparse(
    partition_id: PartitionId, sparse: bus_pb2.SparseBatch, data: bytes, subscription: Acknowledger
) -> Delivered:
    """Decode a SparseBatch; ``data`` as for ``from_stored``.

    Raises:
        InternalError: its columns differ in length.
        HoldfastError: the batch does not decode.
    """
    columns = decode_batch(data)
    offsets = offsets_of(sparse.base, sparse.runs[:])
    if len(offsets) != columns.count:
        raise InternalError(f"a delivery of {columns.count} records for {len(offsets)} offsets")
    append_times, attempts = _append_times(sparse, len(offsets)), _attempts(sparse, len(offsets))

    def make() -> Iterable[Record]:
        keys = columns.keys
        fields = zip(
            repeat(partition_id[0]),
            repeat(partition_id[1]),
            offsets,
            keys if all(keys) else [key or None for key in keys],
            columns.values,
            columns.timestamps_us,
            append_times,
            columns.headers,
            repeat(subscription),
            attempts,
        )
        return map(make_record, fields)

    delivered = Delivered(partition_id[0], offsets, append_times, make)
    delivered.charged = sparse.attempts[:]
    return delivered


def _append_times(sparse: bus_pb2.SparseBatch, count: int) -> Sequence[int]:
    base, deltas = sparse.append_time_us, sparse.append_time_deltas_us
    if not deltas:
        return [base] * count
    if len(deltas) != count:
        raise InternalError(f"a delivery of {count} records with {len(deltas)} append times")
    return [base + delta for delta in deltas]


def _attempts(sparse: bus_pb2.SparseBatch, count: int) -> Sequence[int]:
    charged = sparse.attempts
    if not charged:
        return [1] * count
    if len(charged) != count:
        raise InternalError(f"a delivery of {count} records with {len(charged)} counts of attempts")
    return [n + 1 for n in charged]
