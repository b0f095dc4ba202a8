"""Suspends calls to a failing broker, so that it can recover and callers do not wait for it in vain."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.common.backoff import doubled

#: The first and the longest pause, in seconds. Each failed trial call doubles the pause.
_FIRST = 0.5
_LONGEST = 10.0


class CircuitBreaker:
    """Tracks the failures of one broker.

    The breaker opens after ``failures`` in a row. After a pause it admits one trial call. A success closes
    the breaker, and a failure opens it for twice as long.

    Args:
        failures: with 0, the breaker never opens.
        now: returns the time in seconds.
        jitter: returns a number from 0 to 1, so that clients do not all retry together.
    """

    __slots__ = ("_failed", "_failures", "_jitter", "_now", "_pause", "_trying", "_until", "openings")

    def __init__(self, failures: int, now: Callable[[], float], jitter: Callable[[], float]) -> None:
        self._failures = failures
        self._now = now
        self._jitter = jitter
        self._failed = 0
        self._pause = _FIRST
        self._until = float("-inf")
        #: The breaker has let one trial call through after a pause.
        self._trying = False
        self.openings = 0

    @property
    def until(self) -> float:
        """Return the time at which the next call may go to the broker."""
        return self._until

    def admits(self) -> bool:
        """Tell whether a call may go to the broker now. An open breaker admits one call per pause."""
        if not self._failures or self._failed < self._failures:
            return True
        now = self._now()
        if now < self._until:
            return False
        self._until = now + self._pause
        self._trying = True
        return True

    def answered(self) -> None:
        """Close the breaker, because the broker has answered, if only with a refusal."""
        if self._failed:
            self._failed, self._pause, self._until, self._trying = 0, _FIRST, float("-inf"), False

    def failed(self) -> None:
        """Count a failed call, and open the breaker at the limit."""
        self._failed += 1
        if not self._failures or self._failed < self._failures:
            return
        now = self._now()
        if self._trying:
            self._pause = doubled(self._pause, _LONGEST)
        elif now < self._until:
            return  # The call began before the breaker opened.
        self._trying = False
        self.openings += 1
        self._until = now + self._pause * (0.5 + self._jitter() / 2)
