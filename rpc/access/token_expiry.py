"""Counts the identities that are about to lose their last token."""

from __future__ import annotations

import math

from holdfast.cluster.ports import Clock
from holdfast.cluster.state.access_view import read_tokens
from holdfast.storage import access
from holdfast.storage.port import Reader, Store

#: A token is about to expire in the last tenth of its life, but for at most this long.
_LONGEST_US = 14 * 86_400 * 1_000_000
#: Up to this many tokens are read again for each count. More are cached for ``_CACHE_S``.
_FEW = 1_000
_CACHE_S = 60.0


class ExpiringTokens:
    """Reads the stored tokens for a scrape. Only one thread at a time may call it."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._periods: list[tuple[int, int]] = []
        self._read_at = -math.inf

    def count(self) -> int:
        """Count the identities whose longest-lasting token is about to expire.

        Raises:
            HoldfastError: the store is closing, or damaged.
        """
        now, now_us = self._clock.monotonic(), self._clock.wall_us()
        with self._store.read() as reader:
            if access.count_tokens(reader) <= _FEW or now - self._read_at > _CACHE_S:
                self._periods, self._read_at = _last_periods(reader), now
        return sum(begin_us <= now_us < end_us for begin_us, end_us in self._periods)


def _last_periods(reader: Reader) -> list[tuple[int, int]]:
    """Return the begin and the end of the time in which each identity's last token is about to expire."""
    tokens = sorted(read_tokens(reader), key=lambda it: it.expires_at_us or math.inf)
    return [
        (it.expires_at_us - min((it.expires_at_us - it.created_at_us) // 10, _LONGEST_US), it.expires_at_us)
        for it in {it.identity: it for it in tokens}.values()
        if it.expires_at_us
    ]
