"""Computes the delays between retries, which grow with each failure and differ between clients."""

from __future__ import annotations

import random
from collections.abc import Callable

from holdfast.common.backoff import doubled
from holdfast.errors import (
    DeadlineExceededError,
    HoldfastError,
    OverloadedError,
    StorageFullError,
    UnavailableError,
)

#: A broker's requested wait is capped at this many seconds, in case the broker asks for far too much.
_LONGEST_HINT = 30.0


class Backoff:
    """Produces jittered delays in seconds that double from ``first`` up to ``longest``.

    The first retries come quickly, because an election usually ends within half a second. An overloaded or
    full broker is not called again before the time that it names, and neither is a broker that has given up
    shortly before the call's deadline.

    Args:
        budget: charges a retry to the client's budget, and returns the seconds to wait for it.
        answered: called when an attempt succeeds.
    """

    def __init__(
        self,
        first: float = 0.01,
        longest: float = 0.5,
        jitter: Callable[[], float] = random.random,
        budget: Callable[[], float] = lambda: 0.0,
        answered: Callable[[], None] = lambda: None,
    ) -> None:
        self._first = first
        self._longest = longest
        self._jitter = jitter
        self._budget = budget
        self._answered = answered
        self._next = first

    def reset(self) -> None:
        """Return to the first delay after a success."""
        self._next = self._first
        self._answered()

    def after(self, error: HoldfastError) -> float:
        """Return the delay after an error. A first ``UnavailableError`` waits only for the retry budget."""
        if isinstance(error, UnavailableError) and self._next == self._first:
            self._next = doubled(self._first, self._longest)
            return self._budget()
        return self.delay(error)

    def delay(self, error: HoldfastError | None = None) -> float:
        """Return the next delay."""
        hint_ms = error.retry_after_ms if error is not None and error.retriable else 0
        spread = self._jitter() / 2
        if isinstance(error, OverloadedError | StorageFullError | DeadlineExceededError):
            delay = max(self._next * (0.5 + spread), longest_wait(hint_ms) * (1 + spread))
        else:
            # Any other error's hint only estimates the length of an election, so a shorter delay is allowed.
            delay = max(self._next, min(hint_ms / 1000, self._longest)) * (0.5 + spread)
        self._next = doubled(self._next, self._longest)
        return max(delay, self._budget())


def longest_wait(hint_ms: int) -> float:
    """Convert a broker's requested wait to seconds, and cap it."""
    return min(hint_ms / 1000, _LONGEST_HINT)
