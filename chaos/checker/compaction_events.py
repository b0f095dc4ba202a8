"""Holds what a history says of a compacted partition. Times are microseconds since the Unix epoch.

Every record is written, in one transaction, to the compacted topic and to a twin that keeps everything. So
the twin says what was appended at each offset.
"""

from __future__ import annotations

import msgspec


class Keyed(msgspec.Struct, array_like=True, gc=False):
    """Describes a record. An empty key means none, and an empty value is a tombstone."""

    offset: int
    key: str
    value: str
    appended_us: int


class ValueWritten(msgspec.Struct, tag=True, gc=False):
    """Notes a value whose transaction was confirmed. No value is written twice."""

    value: str


class CompactedRead(msgspec.Struct, tag=True, gc=False):
    """Holds what a replay, or a group over its life, has read of the compacted partition.

    Attributes:
        end: it has read up to this offset; 0: it did not come to an end.
        compacted_us: a pass that was begun at this time had ended before the read; 0: none had.
        compacted_end: the records below this offset were acknowledged before that pass began.
    """

    reader: str
    records: list[Keyed]
    end: int
    began_us: int
    ended_us: int
    compacted_us: int = 0
    compacted_end: int = 0


class CompactedLag(msgspec.Struct, tag=True, gc=False):
    """Notes the lag of the group when it has had time to finish."""

    records: int


class TwinAtRest(msgspec.Struct, tag=True, gc=False):
    """Holds the twin's records, and the settings of the compacted topic.

    Attributes:
        skew_us: how far a broker's clock was from the true time at most; None: a clock has jumped.
    """

    records: list[Keyed]
    compact_after_us: int
    tombstone_ttl_us: int
    skew_us: int | None


CompactionEvent = ValueWritten | CompactedRead | CompactedLag | TwinAtRest
