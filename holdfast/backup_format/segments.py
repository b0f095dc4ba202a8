"""Writes and reads a backup's files, which hold log entries or pieces of tables, compressed with zstd.

A file of log entries holds one after the other::

    u64 log index
    i64 time of the entry, microseconds since the Unix epoch; 0: it has none
    u32 length of the entry
    the entry as a broker stores it, which begins with its CRC-32C

all integers big-endian. Tables are pieces of the stream that a broker sends (``storage/snapshot.py``).
"""

from __future__ import annotations

import hashlib
import heapq
import io
import struct
from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import google_crc32c
import zstandard

from holdfast.backup_format.catalog import DamagedFileError, File, Segment
from holdfast.errors import CorruptBatchError, StorageError
from holdfast.file_stores.layout import LOG_NAME
from holdfast.file_stores.port import Target

#: A file holds about this many bytes before compression. A larger entry makes a larger file.
FILE_BYTES = 16 << 20
_LEVEL = 1
_READ_BYTES = 1 << 20

_ENTRY = struct.Struct(">QqI")
#: The header of an entry holds its CRC-32C, term and kind, as in ``storage/journal.py``. The CRC covers the
#: command, and then the index, the term and the kind.
_HEADER = struct.Struct(">IQB")
_SEAL = struct.Struct(">QQB")
#: This kind marks an entry that a vacuum has stripped. Such an entry still holds record batches, but it
#: cannot be applied or compared.
_STRIPPED = 5
#: The first frame of a stream of tables holds the log index of their state, as in ``storage/snapshot.py``.
_TABLES_HEAD = struct.Struct(">21xQ")


class Entry(NamedTuple):
    """Holds a log entry as it is stored. ``time_us`` is 0 if the entry has no time."""

    log_index: int
    time_us: int
    value: bytes


def check_entry(entry: Entry) -> None:
    """
    Raises:
        CorruptBatchError: the entry is not what a broker has stored.
    """
    value = entry.value
    if len(value) >= _HEADER.size:
        crc, term, kind = _HEADER.unpack_from(value)
        found = google_crc32c.value(value[_HEADER.size :])
        if google_crc32c.extend(found, _SEAL.pack(entry.log_index, term, kind)) == crc:
            return
    raise CorruptBatchError(f"log entry {entry.log_index} was damaged in transit; retry the backup")


class _Compressed:
    """Collects the content of a file in memory, compressed."""

    def __init__(self) -> None:
        self._compressor = zstandard.ZstdCompressor(level=_LEVEL, write_checksum=True).compressobj()
        self._parts: list[bytes] = []
        self.size = 0

    def add(self, data: bytes) -> None:
        self.size += len(data)
        self._parts.append(self._compressor.compress(data))

    def finish(self) -> bytes:
        self._parts.append(self._compressor.flush())
        return b"".join(self._parts)


class LogWriter:
    """Writes log entries in files of bounded size.

    Args:
        target: where to.
        file_bytes: content of a file, about.
    """

    def __init__(self, target: Target, file_bytes: int = FILE_BYTES) -> None:
        self._target = target
        self._file_bytes = file_bytes
        self.segments: list[Segment] = []
        self._file: _Compressed | None = None
        self._facts = _Facts()

    def add(self, entries: Sequence[Entry]) -> None:
        """Take entries in the order of the log; a full file is written."""
        for index, time_us, value in entries:
            if self._file is None:
                self._file = _Compressed()
                self._facts = _Facts()
            self._facts.note(index, time_us, value)
            self._file.add(_ENTRY.pack(index, time_us, len(value)))
            self._file.add(value)
            if self._file.size >= self._file_bytes:
                self.flush()

    def flush(self) -> None:
        """Write the buffered data to a file.

        Raises:
            StorageFullError, StorageError: as ``Target.write``.
        """
        file, self._file = self._file, None
        if file is not None:
            data = file.finish()
            segment = self._facts.segment(data)
            self._target.write(segment.name, data)
            self.segments.append(segment)


class _Facts:
    """Collects the indexes, times and checksum that describe a file of log entries."""

    def __init__(self) -> None:
        self.first = self.last = self.unbroken = self.entries = 0
        self.first_time_us = self.last_time_us = self.crc32c = 0

    def note(self, index: int, time_us: int, value: bytes) -> None:
        crc32c, _, kind = _HEADER.unpack_from(value)
        if not self.entries:
            self.first, self.unbroken = index, index - 1
        if index == self.unbroken + 1 and kind != _STRIPPED:
            self.unbroken = index
        self.last = index
        self.entries += 1
        if time_us:
            self.first_time_us = min(self.first_time_us or time_us, time_us)
            self.last_time_us = time_us
        self.crc32c = 0 if kind == _STRIPPED else crc32c

    def segment(self, data: bytes) -> Segment:
        sha256 = hashlib.sha256(data).hexdigest()
        return Segment(
            name=f"log/{self.first:020d}-{self.last:020d}-{sha256[:16]}.zst",
            bytes=len(data),
            sha256=sha256,
            first=self.first,
            last=self.last,
            unbroken=self.unbroken,
            entries=self.entries,
            first_time_us=self.first_time_us,
            last_time_us=self.last_time_us,
            crc32c=self.crc32c,
        )


class TableWriter:
    """Writes the stream of a point's tables in files of bounded size.

    The names hold the log index, so no two points share a file, and a listing shows which points have tables.

    Attributes:
        index: the log index of the tables; None before the first piece.
    """

    def __init__(self, target: Target, file_bytes: int = FILE_BYTES) -> None:
        self._target = target
        self._file_bytes = file_bytes
        self._file: _Compressed | None = None
        self.files: list[File] = []
        self.index: int | None = None

    def add(self, data: bytes) -> None:
        """Take the next piece of the stream; a full file is written."""
        if self.index is None:
            (self.index,) = _TABLES_HEAD.unpack_from(data)
        self._file = self._file or _Compressed()
        self._file.add(data)
        if self._file.size >= self._file_bytes:
            self.flush()

    def flush(self) -> None:
        """Write the buffered data to a file.

        Raises:
            StorageFullError, StorageError: as ``Target.write``.
        """
        file, self._file = self._file, None
        if file is not None:
            data = file.finish()
            sha256 = hashlib.sha256(data).hexdigest()
            name = f"tables/{self.index:020d}{sha256[:12]}.zst"
            self._target.write(name, data)
            self.files.append(File(name=name, bytes=len(data), sha256=sha256))


def find_segment(target: Target, name: str) -> Segment | None:
    """Describe a log file that no point names. Return None if it is damaged or is no log file.

    Raises:
        StorageError: the target cannot be read.
    """
    match = LOG_NAME.fullmatch(name)
    if match is None:
        return None
    data = target.read(name)
    if not hashlib.sha256(data).hexdigest().startswith(match[3]):
        return None
    facts = _Facts()
    for entry in _entries(data, name):
        facts.note(*entry)
    return facts.segment(data)


def first_of(name: str) -> int:
    """Return the first log index that a log file's name states, or 0 for another name."""
    match = LOG_NAME.fullmatch(name)
    return 0 if match is None else int(match[1])


def read_log(target: Target, segments: Sequence[Segment], first: int, last: int) -> Iterator[Entry]:
    """Yield the entries from ``first`` to ``last`` that the files hold, each once and in order.

    The files are ordered. They may overlap, and one may hold entries that lie in a gap of another.

    Raises:
        StorageError: a file is missing or damaged.
    """
    waiting = deque(enumerate(segment for segment in segments if segment.first <= last))
    # The heap holds the next entry of each open file. Of two equal indexes, that of the earlier file counts.
    heap: list[tuple[int, int, Entry, Iterator[Entry]]] = []
    reached = first - 1
    while waiting or heap:
        # Open another file only if it may fill a gap, so that few files are in memory at once.
        if waiting and (not heap or heap[0][0] > max(reached + 1, waiting[0][1].first)):
            order, segment = waiting.popleft()
            if segment.last <= reached:
                continue
            rest = _entries(read_file(target, segment), segment.name)
        else:
            index, order, entry, rest = heapq.heappop(heap)
            if index > last:
                return
            if index > reached:
                reached = index
                yield entry
        if (following := next(rest, None)) is not None:
            heapq.heappush(heap, (following.log_index, order, following, rest))


def read_tables(target: Target, files: Sequence[File]) -> Iterator[bytes]:
    """Yield the decompressed content of a point's table files, in pieces.

    Raises:
        StorageError: a file is missing or damaged.
    """
    for file in files:
        yield from _pieces(read_file(target, file), file.name)


def read_file(target: Target, file: File) -> bytes:
    """Read a file, and check its size and checksum.

    Raises:
        StorageError: the file is missing or damaged.
    """
    data = target.read(file.name)
    if len(data) != file.bytes or hashlib.sha256(data).hexdigest() != file.sha256:
        raise DamagedFileError(
            f"{file.name} of the backup at {target} is damaged; delete that file, and the next backup "
            "copies the data that the brokers still have"
        )
    return data


def _entries(data: bytes, name: str) -> Iterator[Entry]:
    held = b""
    for piece in _pieces(data, name):
        held = held + piece if held else piece
        at = 0
        while len(held) - at >= _ENTRY.size:
            index, time_us, length = _ENTRY.unpack_from(held, at)
            end = at + _ENTRY.size + length
            if end > len(held):
                break
            yield Entry(index, time_us, held[at + _ENTRY.size : end])
            at = end
        held = held[at:]
    if held:
        raise StorageError(f"{name} ends within a log entry")


def _pieces(data: bytes, name: str) -> Iterator[bytes]:
    reader = zstandard.ZstdDecompressor().stream_reader(io.BytesIO(data), read_across_frames=True)
    try:
        while piece := reader.read(_READ_BYTES):
            yield piece
    except zstandard.ZstdError as error:
        raise StorageError(f"{name} cannot be decompressed: {error}") from error
