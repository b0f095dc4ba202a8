"""Limits the retries of all calls of a client.

When brokers fail under load, retries multiply the load and keep the brokers down. So each retry costs a
token, as in Finagle's ``RetryBudget`` and gRPC's retry throttling (gRFC A6). Each answer earns part of a
token, and time earns tokens too. A retry without a token does not fail, but waits for at most 5 seconds.
Without that bound, calls that gave up during an outage would leave a debt that delays streams for minutes.
"""

from __future__ import annotations

from collections.abc import Callable

#: A client earns ``PER_SECOND`` tokens per second, and can save up to ``_SAVED`` tokens in this way.
PER_SECOND = 10.0
_SAVED = 100.0
#: Successful calls earn up to this many tokens, enough to retry all calls in flight after a failover.
_EARNED = 10_000.0
#: A retry waits at most this many seconds for its token.
_LONGEST_S = 5.0


class RetryBudget:
    """Counts tokens, each of which pays for one retry.

    Args:
        share: the tokens that each answer earns. With 0, only time earns tokens.
        now: returns the time in seconds.
    """

    __slots__ = ("_now", "_seen", "_share", "_tokens", "taken")

    def __init__(self, share: float, now: Callable[[], float]) -> None:
        self._share = share
        self._now = now
        self._tokens = _SAVED
        self._seen: float | None = None
        #: The number of retries so far.
        self.taken = 0

    def answered(self) -> None:
        """Earn the share of a token for a broker's answer."""
        if self._tokens < _EARNED:
            self._tokens += self._share

    def take(self) -> float:
        """Take a token, and return the seconds to wait until it is earned."""
        now = self._now()
        if self._seen is not None and self._tokens < _SAVED:
            self._tokens = min(_SAVED, self._tokens + (now - self._seen) * PER_SECOND)
        self._seen = now
        self._tokens = max(self._tokens - 1, -_LONGEST_S * PER_SECOND)
        self.taken += 1
        return max(0.0, -self._tokens / PER_SECOND)
