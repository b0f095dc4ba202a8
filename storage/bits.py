"""Represents sets of offsets as bitmaps, in chunks of 4,096 bits.

A chunk is an int whose bit *i* stands for offset ``chunk * 4096 + i``; on disk
it is 512 bytes, little-endian. Pure: no table, no state.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

CHUNK_BITS = 4096
CHUNK_BYTES = CHUNK_BITS // 8
FULL = (1 << CHUNK_BITS) - 1


def pack(bits: int) -> bytes:
    """Encode a chunk for storage."""
    return bits.to_bytes(CHUNK_BYTES, "little")


def pack_short(bits: int) -> bytes:
    """Encode any number of bits without trailing zero bytes; ``unpack`` decodes them."""
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def unpack(stored: bytes) -> int:
    """Decode a stored chunk."""
    return int.from_bytes(stored, "little")


def span(first: int, end: int) -> int:
    """Return a chunk whose bits from ``first`` up to, not including, ``end`` are set."""
    return (1 << end) - (1 << first)


def chunks_of(ranges: Iterable[tuple[int, int]]) -> dict[int, int]:
    """Convert half-open ranges of offsets, ``(first, end)``, to bits by chunk number."""
    found: dict[int, int] = {}
    for first, end in ranges:
        at = first
        while at < end:
            chunk, bit = divmod(at, CHUNK_BITS)
            stop = min(end, (chunk + 1) * CHUNK_BITS)
            found[chunk] = found.get(chunk, 0) | span(bit, bit + stop - at)
            at = stop
    return found


def count_chunks(ranges: Iterable[tuple[int, int]]) -> int:
    """Count the chunks that these ascending, non-empty ranges touch."""
    count, last = 0, -1
    for first, end in ranges:
        low, high = first // CHUNK_BITS, (end - 1) // CHUNK_BITS
        count += high - max(low - 1, last)
        last = high
    return count


def ranges_of(chunk: int, bits: int) -> Iterator[tuple[int, int]]:
    """Yield the runs of set bits of a chunk as ranges of offsets, ascending."""
    base = chunk * CHUNK_BITS
    at = 0
    while bits:
        gap = trailing_zeros(bits)
        bits >>= gap
        length = trailing_ones(bits)
        bits >>= length
        yield base + at + gap, base + at + gap + length
        at += gap + length


def trailing_ones(bits: int) -> int:
    """Count the consecutive set bits from the lowest bit on."""
    return (~bits & (bits + 1)).bit_length() - 1


def trailing_zeros(bits: int) -> int:
    """Count the consecutive clear bits from the lowest bit on. ``bits`` must not be 0."""
    return (bits & -bits).bit_length() - 1


def count_between(chunk: int, value: int, first: int, end: int) -> int:
    """Count the bits of a chunk that stand for offsets from ``first`` up to, not including, ``end``."""
    base = chunk * CHUNK_BITS
    low, high = max(first - base, 0), min(end - base, CHUNK_BITS)
    return (value & span(low, high)).bit_count() if low < high else 0
