"""Defines the limits of records and batches. An outbox reads them without loading protobuf."""

from __future__ import annotations

from dataclasses import dataclass

#: A client puts at most this many records with idempotency keys into one call. Brokers accept 1,000, but each
#: key can change a page of their data files, and they write all pages of a call in one commit, during which
#: they send no heartbeats.
MAX_KEYED_RECORDS = 250
#: One transaction delays or cancels at most this many records. This is a replicated rule, and never changes.
MAX_DELAY_CHANGES = 4_096


@dataclass(frozen=True, slots=True)
class BatchLimits:
    """Holds a broker's limits, in bytes except for ``max_headers``. Holdfast's own headers do not count.

    Attributes:
        max_record_bytes: key, value, header names and header values of one
            record together. Topics may set a lower or higher one.
        max_batch_bytes: a batch as sent, and its records once decompressed.
        max_key_bytes: one key. 4 KiB: keys are identifiers, and every reader
            that groups by key keeps them in memory.
        max_headers: headers of one record.
        max_header_bytes: names and values of one record's headers together;
            a single name is at most 256 bytes.
    """

    max_record_bytes: int = 1 << 20
    max_batch_bytes: int = 16 << 20
    max_key_bytes: int = 4096
    max_headers: int = 64
    max_header_bytes: int = 16 << 10


DEFAULT_LIMITS = BatchLimits()
