"""Tracks how many bytes a member has prefetched, for members that limit them."""

from __future__ import annotations

from collections import deque


class Load:
    """Estimates how many bytes of unsettled records one member holds.

    The estimate assumes that the records in flight are the newest deliveries. That is exact as long as
    records are settled in the order of their delivery, and costs nothing for a single record.

    Args:
        most: the limit in stored bytes, or 0 for no limit.
        at_work: the member's concurrency. It is always sent that many records, however large they are.
    """

    __slots__ = ("_at_work", "_bytes", "_most", "_records", "_sent")

    def __init__(self, most: int = 0, at_work: int = 1) -> None:
        self._most = most
        self._at_work = at_work
        #: This holds the records and bytes of each delivery, oldest first. The next fields hold their sums.
        self._sent: deque[tuple[int, int]] = deque()
        self._records = 0
        self._bytes = 0

    def sent(self, records: int, size: int) -> None:
        """Note a delivery."""
        if self._most:
            self._sent.append((records, size))
            self._records += records
            self._bytes += size

    def taken(self) -> None:
        """Stop counting the sent records as prefetched, because the application has taken them all."""
        self._sent.clear()
        self._records = self._bytes = 0

    def full(self, in_flight: int) -> bool:
        """Tell whether the member takes no more, given how many of its records are in flight."""
        if not self._most:
            return False
        while self._sent and self._records - self._sent[0][0] >= in_flight:
            records, size = self._sent.popleft()
            self._records -= records
            self._bytes -= size
        return in_flight >= self._at_work and self._bytes >= self._most

    def room(self, wanted: int) -> int:
        """Return how many of ``wanted`` bytes may be sent, at least 1; call ``full`` first."""
        return min(wanted, max(1, self._most - self._bytes)) if self._most else wanted
