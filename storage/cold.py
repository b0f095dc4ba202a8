"""Keeps a reader that must not wait away from *cold* rows, which are on the disk but not in memory.

``partitions`` and ``journal`` call ``Reader.on_cold`` before they read a cold batch, index row or log entry.
On a broker's event loop, that function raises ``NotLoadedError``, and a thread loads the rows. The caller
then repeats its step, as it does for a chunk of the archive. Any other thread goes on, and waits.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class Need(Enum):
    """Says what a reader lacks, and so how far to read ahead of it."""

    INDEX_ROW = auto()
    INDEX_SCAN = auto()
    BATCH = auto()
    ENTRY = auto()


class ColdRead(NamedTuple):
    """Describes a read that would wait for the disk. Only an entry has a log index."""

    need: Need
    topic_id: int = 0
    partition: int = 0
    base_offset: int = 0
    next_offset: int = 0
    log_index: int = 0
