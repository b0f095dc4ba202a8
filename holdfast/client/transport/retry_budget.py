"""How many tries again the calls of a client may make together.

When brokers fail under load, clients that all repeat their calls multiply it and keep the brokers down. So
tries again are paid for out of a budget, as in Finagle's ``RetryBudget`` and gRPC's retry throttling (gRFC
A6): each answer earns a part of one, and time earns a few for clients that are answered seldom. Nothing is
given up for want of budget: the next try waits until it is earned, or for 5 seconds. Without that bound,
calls that gave up during an outage would leave a debt, and streams would begin again minutes after it.
"""

from __future__ import annotations

from collections.abc import Callable

#: Tries again that a client earns each second, answered or not, and how many of those it saves up.
PER_SECOND = 10.0
_SAVED = 100.0
#: How many it saves up from answers: enough for all calls under way when a leader is lost.
_EARNED = 10_000.0
#: The longest that a try again waits, in seconds.
_LONGEST_S = 5.0


class RetryBudget:
    """Tokens, each for one try again.

    Args:
        share: what each answer earns; 0: time alone does.
        now: seconds of any clock.
    """

    __slots__ = ("_now", "_seen", "_share", "_tokens", "taken")

    def __init__(self, share: float, now: Callable[[], float]) -> None:
        self._share = share
        self._now = now
        self._tokens = _SAVED
        self._seen: float | None = None
        #: How many tries again there were.
        self.taken = 0

    def answered(self) -> None:
        """A broker has answered a call or a request."""
        if self._tokens < _EARNED:
            self._tokens += self._share

    def take(self) -> float:
        """Take one; the seconds to wait until it is earned."""
        now = self._now()
        if self._seen is not None and self._tokens < _SAVED:
            self._tokens = min(_SAVED, self._tokens + (now - self._seen) * PER_SECOND)
        self._seen = now
        self._tokens = max(self._tokens - 1, -_LONGEST_S * PER_SECOND)
        self.taken += 1
        return max(0.0, -self._tokens / PER_SECOND)
