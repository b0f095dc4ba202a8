"""Models how long a rented volume needs for a flush, given its limits for requests and bytes."""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass

from holdfast.chaos.disk.content import PAGE

#: One request writes neighbouring pages up to this size, as on Amazon's EBS.
_REQUEST_PAGES = (256 << 10) // PAGE
#: An idle volume saves up the work of this many seconds, which it can then do at once.
_BURST_SECONDS = 0.1


@dataclass(slots=True)
class Volume:
    """Serves the flushes of all files one after the other, so a small one waits behind a large one.

    Attributes:
        requests: the number of write requests so far.
        longest_wait: the most seconds that the limits have added to a flush.
    """

    iops: float = math.inf
    bytes_per_s: float = math.inf
    requests: int = 0
    longest_wait: float = 0.0
    _busy_until: float = -math.inf

    def write(self, pages: Iterable[int], now: float) -> float:
        """Queue the pages of one flush, and return the seconds until they are written."""
        ordered = sorted(pages)
        requests = _count_requests(ordered)
        work = max(requests / self.iops, len(ordered) * PAGE / self.bytes_per_s)
        self._busy_until = max(self._busy_until, now - _BURST_SECONDS) + work
        wait = max(0.0, self._busy_until - now)
        self.requests += requests
        self.longest_wait = max(self.longest_wait, wait)
        return wait


def _count_requests(ordered: Iterable[int]) -> int:
    """Count the requests for sorted pages. For example, the pages 4, 5, 6 and 9 need two."""
    requests, first, following = 0, 0, None
    for page in ordered:
        if page != following or page - first == _REQUEST_PAGES:
            requests, first = requests + 1, page
        following = page + 1
    return requests
