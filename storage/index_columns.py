"""Reads many index rows, and their batches, without making an object for each row."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import xxhash

from holdfast.storage import partitions
from holdfast.storage.batch_rows import IndexRow
from holdfast.storage.port import Place, Reader, Table, repeated

#: These fields of a row of ``partitions.packed_rows`` are the columns. The log index stays in its encoded
#: form, which is also the key of the log entry.
_FIELDS = "8xQI8sIIqqq8x8s24x"
_COLUMNS = 9


class IndexColumns:
    """Holds index rows by column. Each attribute has one field of ``IndexRow`` for all rows."""

    base_offsets: Sequence[int]
    counts: Sequence[int]
    lengths: Sequence[int]
    append_times_us: Sequence[int]
    min_timestamps_us: Sequence[int]
    max_timestamps_us: Sequence[int]

    def __init__(self, packed: list[bytes]) -> None:
        self._packed = packed
        fields = repeated(_FIELDS, len(packed)).unpack(b"".join(packed))
        (
            self.base_offsets,
            self.counts,
            self._entry_keys,
            self._positions,
            self.lengths,
            self.append_times_us,
            self.min_timestamps_us,
            self.max_timestamps_us,
            self._checks,
        ) = (fields[at::_COLUMNS] for at in range(_COLUMNS))

    def __len__(self) -> int:
        return len(self._packed)

    def __iter__(self) -> Iterator[IndexRow]:
        return partitions.unpack_rows(self._packed)

    def first(self, count: int) -> IndexColumns:
        """Return only the first rows."""
        return self if count >= len(self) else IndexColumns(self._packed[:count])

    def places(self) -> Iterator[Place]:
        """Yield where each batch lies in the log."""
        return zip(self._entry_keys, self._positions, self.lengths, strict=True)

    def read_intact(self, r: Reader) -> list[bytes]:
        """Return the verified bytes of the batches, and stop silently before a damaged or cold one."""
        batches = r.get_slices(Table.JOURNAL, self._entry_keys, self._positions, self.lengths)
        # A row keeps the lower half of its batch's hash, as in ``partitions.check_of``.
        digests = b"".join(map(xxhash.xxh3_128_digest, batches))
        if repeated("8x8s", len(batches)).unpack(digests) == self._checks[: len(batches)]:
            return batches
        return partitions.read_intact(r, list(self))
