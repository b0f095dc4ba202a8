"""Collects the ranges of the file that one question or one load needs."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice, pairwise

from holdfast.storage.hints.layout import LayoutError
from holdfast.storage.hints.page_cache import MAX_RANGE, PageCache

#: One load reads about this many bytes, which a cloud volume does in 4 ms. Other reads queue behind them.
LOAD_BYTES = 512 << 10
#: A separate read counts as at least this many bytes, because disks limit their operations too.
READ_BYTES = 32 << 10
#: Ranges with a smaller gap are read as one. The gap often holds what the reader needs next, such as the
#: records of the topic's other partitions.
_GAP_BYTES = 80 << 10
#: A load looks no further ahead than this many bytes, even if they are all cached.
_SIGHT_BYTES = 1 << 20


class NotCachedError(Exception):
    """Ends a question at the first range that is not cached."""


class Ranges:
    """Reads the missing ranges if ``loads`` is set, and otherwise raises ``NotCachedError`` at the first.

    Args:
        pages: the number of pages in use. No range goes beyond them.
    """

    __slots__ = ("_cost", "_end", "_file", "_missing", "_page_size", "_seen", "gap", "loads")

    def __init__(self, file: PageCache, page_size: int, pages: int, *, loads: bool) -> None:
        self.loads, self.gap = loads, _GAP_BYTES
        self._file, self._page_size, self._end = file, page_size, pages * page_size
        self._missing: list[tuple[int, int]] = []
        self._cost = self._seen = 0

    @property
    def is_full(self) -> bool:
        return self._cost >= LOAD_BYTES or self._seen >= _SIGHT_BYTES

    @property
    def has_missing(self) -> bool:
        return bool(self._missing)

    def page(self, number: int) -> bytes:
        """Return a copy of a page."""
        if self.need(number):
            self.read_missing()
        return self._file.read(number * self._page_size, self._page_size)

    def need(self, page: int, length: int = 0) -> bool:
        """Note a page, or a longer range that begins with it, and tell whether it is missing."""
        start, length = page * self._page_size, min(length or self._page_size, MAX_RANGE)
        if start + length > self._end:
            raise LayoutError
        self._seen += length
        if self._file.holds(start, length):
            return False
        if not self.loads:
            raise NotCachedError
        gap = start - self._missing[-1][1] if self._missing else -1
        self._cost += length + gap if 0 <= gap <= self.gap else max(length, READ_BYTES)
        self._missing.append((start, start + length))
        return True

    def read_missing(self) -> None:
        """Wait until the ranges that were noted are cached."""
        joined: list[tuple[int, int]] = []
        for start, end in sorted(self._missing):
            if joined and start - joined[-1][1] <= self.gap:
                joined[-1] = joined[-1][0], max(end, joined[-1][1])
            else:
                joined.append((start, end))
        self._missing = []
        if joined:
            self._file.fill(joined)

    def read_if_close(self, pages: Iterable[int], batches: int) -> int:
        """Read pages side by side, unless that costs more than one gap for each wanted batch in them.

        Returns:
            The cost in bytes, also of pages that were cached already, or 0 if the cost is too high.
        """
        size, most = self._page_size, batches * _GAP_BYTES
        # One more page than fits proves that the cost is too high.
        if not (numbers := sorted(islice(pages, most // size + 1))):
            return 0
        step = self.gap // size + 1
        cuts = [at for at, (before, page) in enumerate(pairwise(numbers), 1) if page - before > step]
        runs = [
            (numbers[first], (numbers[end - 1] + 1 - numbers[first]) * size)
            for first, end in pairwise((0, *cuts, len(numbers)))
        ]
        if (cost := sum(max(length, READ_BYTES) for _, length in runs)) > most:
            return 0
        for page, length in runs:
            self.need(page, length)
        self.read_missing()
        return cost
