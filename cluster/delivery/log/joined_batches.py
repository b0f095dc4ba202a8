"""Encodes the records of many small batches as one batch, mostly without a Python statement for each."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import accumulate, takewhile

import google_crc32c

from holdfast.codec.wire_format import varint
from holdfast.common.redrives import MARK
from holdfast.errors import CorruptBatchError
from holdfast.records import encode_records
from holdfast.v1 import batch_views_pb2, records_pb2

#: Only batches up to these limits are joined, because joining larger batches would save little.
SMALL_BYTES, SMALL_RECORDS = 4_096, 16

#: A small batch begins with its count (2 bytes) and its checksum (5 bytes), unless it is compressed.
_CHECKSUM_AT, _CHECKSUM_TAG, _RECORDS_AT = 2, 0x1D, 7
#: Maps a small batch's total length to the protobuf tag and length that must precede its records.
_RECORDS_HEADS = {
    _RECORDS_AT + 1 + len(varint(size)) + size: b"\x22" + varint(size) for size in range(SMALL_BYTES)
}


def can_join(batch: bytes) -> bool:
    """Tell whether a checked batch is small and uncompressed, with its fields in the usual order."""
    head = _RECORDS_HEADS.get(len(batch))
    return (
        head is not None
        and batch[1] <= SMALL_RECORDS
        and batch[_CHECKSUM_AT] == _CHECKSUM_TAG
        and batch.startswith(head, _RECORDS_AT)
    )


def joinable_start(batches: list[bytes]) -> list[bytes]:
    """Return the checked batches before the first that cannot be joined, or may hold a redriven copy."""
    found = list(takewhile(can_join, batches))
    if MARK in b"".join(found):
        return list(takewhile(lambda batch: MARK not in batch, found))
    return found


def matches_checksum(batch: bytes) -> bool:
    """Tell whether a batch has the checksum that its producer computed."""
    envelope = records_pb2.RecordBatch.FromString(batch)
    return bool(google_crc32c.value(envelope.records) == envelope.crc32c)


def join_batches(batches: Sequence[bytes]) -> bytes:
    """Serialise one RecordBatch with the records of batches that ``can_join`` accepts.

    Raises:
        CorruptBatchError: a batch does not have the checksum that its producer computed.
    """
    wire = b"".join(batches)
    return _realigned(_concatenated(batch_views_pb2.EncodedBatchesView.FromString(wire)), wire)


def join_singles(batches: Sequence[bytes], times_us: Sequence[int]) -> bytes | None:
    """Join small, checked batches of one record each, whose event times are known, without a look at each.

    Returns:
        None if a batch is compressed, or may hold a redriven copy.

    Raises:
        CorruptBatchError: as ``join_batches``.
    """
    wire = b"".join(batches)
    encoded = batch_views_pb2.EncodedBatchesView.FromString(wire)
    if encoded.compressions or MARK in wire:
        return None
    joined = _concatenated(encoded)
    if not {len(joined.keys), len(joined.headers)} <= {0, len(batches)}:
        return _realigned(joined, wire)
    for index, entry in enumerate(joined.headers[:]):
        entry.index = index
    return encode_records(joined, times_us)


def _concatenated(encoded: batch_views_pb2.EncodedBatchesView) -> records_pb2.Records:
    """Check the checksums of batches, and append their columns, as parsing concatenated messages does."""
    payloads = encoded.payloads[:]
    if list(map(google_crc32c.value, payloads)) != encoded.checksums[:]:
        raise CorruptBatchError("the CRC-32C of a stored batch does not match")
    return records_pb2.Records.FromString(b"".join(payloads))


def _realigned(joined: records_pb2.Records, wire: bytes) -> bytes:
    """Realign the columns that some of the batches in ``wire`` leave out, and serialise the records."""
    parts = batch_views_pb2.DecodedBatchesView.FromString(wire).batches[:]
    count = len(joined.values)
    if 0 < len(joined.keys) < count:
        joined.keys[:] = [key for part in parts for key in part.keys[:] or [b""] * len(part.values)]
    if joined.headers:
        each_has_one = len(joined.headers) == count
        indexes = range(count) if each_has_one else _header_indexes(parts)
        for entry, index in zip(joined.headers[:], indexes, strict=True):
            entry.index = index
    if count == len(parts) and not joined.timestamp_deltas_us:
        return encode_records(joined, [part.base_timestamp_us for part in parts])
    times_us = [
        part.base_timestamp_us + delta
        for part in parts
        for delta in part.timestamp_deltas_us[:] or [0] * len(part.values)
    ]
    return encode_records(joined, times_us)


def _header_indexes(parts: list[records_pb2.Records]) -> Iterable[int]:
    """Return the positions in the joined batch of the records that have headers."""
    starts = accumulate([len(part.values) for part in parts[:-1]], initial=0)
    return [
        start + entry.index for start, part in zip(starts, parts, strict=True) for entry in part.headers[:]
    ]
