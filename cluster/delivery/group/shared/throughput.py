"""Measures how many records the members of a group settle per second."""

from __future__ import annotations

#: A counting window lasts this many seconds. The rate covers the current window and the previous window.
_SPAN = 15.0


class Throughput:
    """Counts records over the last half minute or so, at the cost of an addition for each message."""

    __slots__ = ("_before", "_records", "_since")

    def __init__(self) -> None:
        self._since: float | None = None
        self._records = 0
        self._before = (0.0, 0)  # This holds the previous window's seconds and record count.

    def note(self, records: int, now: float) -> None:
        """Count records that members have settled."""
        if self._since is None:
            self._since = now
        elif now - self._since >= _SPAN:
            passed = now - self._since
            # The count restarts after a pause, because idle time says nothing about the members' speed.
            self._before = (passed, self._records) if passed < 2 * _SPAN else (0.0, 0)
            self._since, self._records = now, 0
        self._records += records

    def per_second(self, now: float) -> float:
        """Return the records settled per second, or 0.0 if there is too little recent data."""
        if self._since is None or now - self._since >= 2 * _SPAN:
            return 0.0
        seconds, records = self._before
        seconds += now - self._since
        return (records + self._records) / seconds if seconds >= 1 else 0.0
