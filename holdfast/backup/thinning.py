"""Reduces files of log entries to the entries that a state refers to."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from holdfast.backup_format.catalog import Segment
from holdfast.backup_format.segments import LogWriter, read_log
from holdfast.file_stores.port import Target

#: After reading this many bytes, the rewriting lets its caller delete the old files. This bounds the space
#: that a pruning needs, and the work that an interruption loses.
_STEP_BYTES = 256 << 20


class AbsentEntryError(Exception):
    """Says that no file holds a wanted log entry. The argument is the entry's index."""


@dataclass(slots=True)
class _Span:
    """Holds one file, or several that overlap, and the log indexes from their first to their last entry."""

    first: int
    last: int
    files: list[Segment]
    wanted: Sequence[int] = ()

    @property
    def is_exact(self) -> bool:
        return len(self.files) == 1 and self.files[0].entries == len(self.wanted)


class Thinning:
    """Plans and writes the files that hold only the wanted entries up to a log index.

    Args:
        segments: the files that begin at or before ``until``, in order. Those that reach past it stay.
        wanted: log indexes in ascending order.

    Attributes:
        unwanted: the files without a wanted entry.
        mixed: the files that ``rewrite`` replaces.

    Raises:
        AbsentEntryError: a wanted entry lies outside all files.
    """

    def __init__(self, segments: Sequence[Segment], wanted: Sequence[int], until: int) -> None:
        spans = _spans(segments)
        found = 0
        for span in spans:
            if bisect_left(wanted, span.first) > found:
                break
            end = bisect_right(wanted, span.last)
            span.wanted, found = wanted[found:end], end
        if found < len(wanted):
            raise AbsentEntryError(wanted[found])
        self.unwanted = [
            file for span in spans if span.last <= until and not span.wanted for file in span.files
        ]
        self._spans = [span for span in spans if span.last <= until and span.wanted]
        self.mixed = [file for span in self._spans if not span.is_exact for file in span.files]

    def rewrite(self, target: Target) -> Iterator[tuple[list[Segment], list[Segment]]]:
        """Write the new files in steps, and yield the old and the new files of each step.

        Neighbouring files are joined, so a few lasting records do not leave one small file for each backup.

        Raises:
            AbsentEntryError: a file lacks a wanted entry.
            StorageError: a file cannot be read or written.
        """
        writer, size = LogWriter(target), 0
        old: list[Segment] = []
        for span in self._spans:
            if span.is_exact:
                writer.flush()  # A new file must not overlap one that stays.
                continue
            entries = read_log(target, span.files, span.first, span.last)
            for index in span.wanted:
                entry = next((entry for entry in entries if entry.log_index >= index), None)
                if entry is None or entry.log_index != index:
                    raise AbsentEntryError(index)
                writer.add([entry])
            old += span.files
            size += sum(file.bytes for file in span.files)
            if size >= _STEP_BYTES:
                writer.flush()
                yield old, writer.segments
                writer, size, old = LogWriter(target), 0, []
        writer.flush()
        if old:
            yield old, writer.segments


def _spans(segments: Sequence[Segment]) -> list[_Span]:
    spans: list[_Span] = []
    for segment in segments:
        if not spans or spans[-1].last < segment.first:
            spans.append(_Span(segment.first, segment.last, []))
        spans[-1].last = max(spans[-1].last, segment.last)
        spans[-1].files.append(segment)
    return spans
