"""Tracks the offsets of a partition that a group has settled: a floor, and a bitmap above it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from holdfast.common.offset_runs import Range, ranges_of
from holdfast.storage import bits as bitmaps
from holdfast.storage.bits import CHUNK_BITS, CHUNK_BYTES, FULL, span, trailing_ones, trailing_zeros, unpack


class Settled:
    """Mirrors a flow's stored floor and ack chunks, plus the acks that the leader has received since.

    Every offset below ``floor`` is settled. ``Settling`` tracks which of them are not durable yet.
    """

    __slots__ = ("_chunks", "floor")

    def __init__(self, floor: int = 0) -> None:
        self.floor = floor
        self._chunks: dict[int, int] = {}

    def load(self, floor: int, chunks: Iterable[tuple[int, int]]) -> None:
        """Replace the state with a stored floor and ``(chunk, bits)`` pairs from ``storage.acks``."""
        self.floor = floor
        self._chunks = {chunk: value for chunk, value in chunks if (chunk + 1) * CHUNK_BITS > floor and value}
        self.advance()

    def merge(self, floor: int, chunks: Iterable[tuple[int, int]]) -> Iterator[Range]:
        """Add a stored floor and chunks; offsets that are settled here stay settled.

        Returns:
            The ranges that the chunks have added.
        """
        added: dict[int, int] = {}
        for chunk, value in chunks:
            had = self._chunks.get(chunk, 0)
            added[chunk], self._chunks[chunk] = value & ~had, had | value
        self._move(max(floor, self.floor))
        self.advance()
        return (each for chunk, value in added.items() for each in bitmaps.ranges_of(chunk, value))

    def add(self, base: int, runs: Sequence[int]) -> int:
        """Settle ``OffsetRuns``, and return how many offsets were new; call ``advance`` afterwards.

        Raises:
            InvalidArgumentError: see ``offset_runs.ranges_of``.
        """
        return sum(self.add_range(first, end) for first, end in ranges_of(base, runs))

    def add_range(self, first: int, end: int) -> int:
        """Settle ``first`` up to, not including, ``end``; return how many offsets were new."""
        if first <= self.floor:
            first = self.floor
            if end <= first:
                return 0
            if not self._chunks:
                # Acks in order, the common case: no bit is ever set.
                self.floor = end
                return end - first
        new = 0
        chunk, bit = divmod(first, CHUNK_BITS)
        while first < end:
            stop = min(end, (chunk + 1) * CHUNK_BITS)
            had = self._chunks.get(chunk, 0)
            fresh = span(bit, bit + stop - first) & ~had
            if fresh:
                self._chunks[chunk] = had | fresh
                new += fresh.bit_count()
            first = stop
            chunk += 1
            bit = 0
        return new

    def add_offsets(self, offsets: Iterable[int]) -> None:
        """Settle single offsets, none of them below the floor."""
        fresh: dict[int, bytearray] = {}
        for offset in offsets:
            chunk, bit = divmod(offset, CHUNK_BITS)
            if chunk not in fresh:
                fresh[chunk] = bytearray(CHUNK_BYTES)
            fresh[chunk][bit >> 3] |= 1 << (bit & 7)
        for chunk, found in fresh.items():
            self._chunks[chunk] = self._chunks.get(chunk, 0) | unpack(bytes(found))

    def __contains__(self, offset: int) -> bool:
        if offset < self.floor:
            return True
        bits = self._chunks.get(offset // CHUNK_BITS)
        return bits is not None and bool(bits >> offset % CHUNK_BITS & 1)

    def next_open(self, offset: int) -> int:
        """Return the first unsettled offset at or after ``offset``."""
        chunk, bit = divmod(max(offset, self.floor), CHUNK_BITS)
        while True:
            bits = self._chunks.get(chunk)
            if bits is None:
                return chunk * CHUNK_BITS + bit
            bit += trailing_ones(bits >> bit)
            if bit < CHUNK_BITS:
                return chunk * CHUNK_BITS + bit
            chunk += 1
            bit = 0

    def next_settled(self, offset: int) -> int | None:
        """Return the first settled offset at or after ``offset``, or None."""
        if offset < self.floor:
            return offset
        chunk, bit = divmod(offset, CHUNK_BITS)
        for each in sorted(each for each in self._chunks if each >= chunk):
            bits = self._chunks[each]
            if each == chunk:
                bits &= FULL ^ span(0, bit)
            if bits:
                return each * CHUNK_BITS + trailing_zeros(bits)
        return None

    def open_ranges(self, first: int, end: int) -> Iterator[Range]:
        """Yield the unsettled ranges from ``first`` up to, not including, ``end``."""
        at = self.next_open(first)
        while at < end:
            stop = self.next_settled(at)
            if stop is None or stop >= end:
                yield at, end
                return
            yield at, stop
            at = self.next_open(stop)

    def advance(self) -> bool:
        """Move the floor up to the first unsettled offset; return whether it moved."""
        if not self._chunks:
            return False
        floor = self.next_open(self.floor)
        if floor == self.floor:
            return False
        self._move(floor)
        return True

    def raise_floor(self, floor: int) -> bool:
        """Settle every offset below ``floor``; return whether the floor moved."""
        if floor <= self.floor:
            return False
        self._move(floor)
        self.advance()
        return True

    @property
    def top(self) -> int:
        """Return the offset after the last settled one."""
        if not self._chunks:
            return self.floor
        chunk = max(self._chunks)
        return max(self.floor, chunk * CHUNK_BITS + self._chunks[chunk].bit_length())

    @property
    def above(self) -> int:
        """Return how many records above the floor are settled."""
        low = self.floor // CHUNK_BITS
        below = self._chunks.get(low, 0) & span(0, self.floor % CHUNK_BITS)
        return sum(bits.bit_count() for bits in self._chunks.values()) - below.bit_count()

    def count_below(self, end: int) -> int:
        """Return how many offsets below ``end`` are settled; ``end`` is at or above the floor."""
        later = (bits >> max(0, end - chunk * CHUNK_BITS) for chunk, bits in self._chunks.items())
        return self.floor + self.above - sum(bits.bit_count() for bits in later)

    def _move(self, floor: int) -> None:
        self.floor = floor
        low = floor // CHUNK_BITS
        for chunk in [chunk for chunk in self._chunks if chunk < low]:
            del self._chunks[chunk]
        bits = self._chunks.get(low)
        if bits is not None and not bits >> floor % CHUNK_BITS:
            del self._chunks[low]  # The chunk has no bit above the floor.
