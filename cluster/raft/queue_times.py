"""Measures how long operations wait before they are appended to the log, and how fast the disk is."""

from __future__ import annotations

from holdfast.cluster.results import QueueTimes

#: ``Fastest`` keeps the minimum of the current and the previous period. A period lasts this many seconds.
_REMEMBERED_S = 30.0


class Fastest:
    """Tracks the minimum of recent durations."""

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
        """Return the shortest recent duration, or 0 if there is none."""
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
        """Record how long the oldest operation of a new entry waited."""
        self._waited_s += max(0.0, waited_s)
        self._entries += 1

    def passed_on(self, took_s: float, now: float) -> None:
        """Record the waiting time of a forwarded operation that the leader has answered.

        Args:
            took_s: the round trip, minus the time that the leader took to store the operation. Any excess
                over the fastest recent answer counts as waiting: here, on the link or at the leader.
        """
        self._answer.add(took_s, now)
        self.appended(took_s - self._answer.read())

    def flushed(self, took_s: float, now: float) -> None:
        """Record the duration of a flush of the log."""
        self._flush.add(took_s, now)

    def read(self) -> QueueTimes:
        return QueueTimes(self._waited_s, self._entries, self._flush.read())
