"""How long operations wait before they are appended to the log, and how fast the disk is."""

from __future__ import annotations

from holdfast.cluster.results import QueueTimes

#: The fastest one counts for so long, and up to as long again, in seconds.
_REMEMBERED_S = 30.0


class Fastest:
    """The shortest of some times lately."""

    __slots__ = ("_before", "_next", "_now")

    def __init__(self) -> None:
        self._now = self._before = float("inf")
        self._next = float("-inf")

    def add(self, seconds: float, now: float) -> None:
        if now >= self._next:
            self._next = now + _REMEMBERED_S
            self._before, self._now = self._now, seconds
        elif seconds < self._now:
            self._now = seconds

    def read(self) -> float:
        """The shortest one; 0: there is none."""
        found = min(self._now, self._before)
        return 0.0 if found == float("inf") else found


class QueueClock:
    """Adds up waiting times; written by the engine's thread, read by any."""

    __slots__ = ("_answer", "_entries", "_flush", "_waited_s")

    def __init__(self) -> None:
        self._waited_s = 0.0
        self._entries = 0
        self._flush = Fastest()
        self._answer = Fastest()

    def appended(self, waited_s: float) -> None:
        """An entry was appended, whose oldest operation had waited so long."""
        self._waited_s += max(0.0, waited_s)
        self._entries += 1

    def passed_on(self, took_s: float, now: float) -> None:
        """The leader has answered an operation.

        Args:
            took_s: without the time in which the log stored it. What is beyond the fastest answer, it had
                waited: here, for the link, or at the leader.
        """
        self._answer.add(took_s, now)
        self.appended(took_s - self._answer.read())

    def flushed(self, took_s: float, now: float) -> None:
        """The log was written to the disk."""
        self._flush.add(took_s, now)

    def read(self) -> QueueTimes:
        return QueueTimes(self._waited_s, self._entries, self._flush.read())
