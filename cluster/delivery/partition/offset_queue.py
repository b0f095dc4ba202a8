"""Stores a long queue of offsets in little memory: 16 bytes for each run of neighbours."""

from __future__ import annotations

from array import array


class OffsetQueue:
    """Holds ascending offsets, which are added at the end and removed at the front."""

    __slots__ = ("_head", "_runs")

    def __init__(self) -> None:
        #: The first offset and the end of each run alternate in this array. Items before ``_head`` have been
        #: removed.
        self._runs = array("q")
        self._head = 0

    def __bool__(self) -> bool:
        return self._head < len(self._runs)

    def __len__(self) -> int:
        """Count the offsets, run by run."""
        return sum(self._runs[self._head + 1 :: 2]) - sum(self._runs[self._head :: 2])

    @property
    def first(self) -> int:
        """Return the first offset; the queue must not be empty."""
        return self._runs[self._head]

    def add(self, first: int, end: int) -> None:
        """Add the offsets from ``first`` up to, not including, ``end``; all others are smaller."""
        runs = self._runs
        if runs and runs[-1] == first and self:
            runs[-1] = end
        else:
            runs.append(first)
            runs.append(end)

    def pop(self) -> int:
        """Remove and return the first offset."""
        runs, head = self._runs, self._head
        offset = runs[head]
        if offset + 1 < runs[head + 1]:
            runs[head] = offset + 1
        else:
            self._leave(head + 2)
        return offset

    def drop_below(self, floor: int) -> None:
        """Remove all offsets below ``floor``."""
        runs, head = self._runs, self._head
        while head < len(runs) and runs[head + 1] <= floor:
            head += 2
        if head < len(runs) and runs[head] < floor:
            runs[head] = floor
        self._leave(head)

    def _leave(self, head: int) -> None:
        if head >= len(self._runs):
            del self._runs[:]
            head = 0
        elif head >= 64 and 2 * head >= len(self._runs):
            del self._runs[:head]
            head = 0
        self._head = head
