"""Leaves a broker alone that fails, for a while: it may recover, and calls do not wait for it in vain."""

from __future__ import annotations

from collections.abc import Callable

#: The first pause, and the longest: each failure after one doubles it. Seconds.
_FIRST = 0.5
_LONGEST = 10.0


class CircuitBreaker:
    """That of one broker.

    After ``failures`` in a row it is open, and the broker is left alone. When the pause is over one call is
    let through: its answer closes the breaker, its failure opens it for twice as long.

    Args:
        failures: 0: it never opens.
        now: seconds of any clock.
        jitter: 0 to 1; clients of one broker do not come back together.
    """

    __slots__ = ("_failed", "_failures", "_jitter", "_now", "_pause", "_trying", "_until", "openings")

    def __init__(self, failures: int, now: Callable[[], float], jitter: Callable[[], float]) -> None:
        self._failures = failures
        self._now = now
        self._jitter = jitter
        self._failed = 0
        self._pause = _FIRST
        self._until = float("-inf")
        #: One call was let through after a pause.
        self._trying = False
        #: How often the broker was left alone.
        self.openings = 0

    @property
    def until(self) -> float:
        """When the next call may go to the broker."""
        return self._until

    def admits(self) -> bool:
        """Whether a call may go to the broker now; after a pause one may, and the next one after another."""
        if not self._failures or self._failed < self._failures:
            return True
        now = self._now()
        if now < self._until:
            return False
        self._until = now + self._pause
        self._trying = True
        return True

    def answered(self) -> None:
        """The broker has done what it was asked for, or said why not."""
        if self._failed:
            self._failed, self._pause, self._until, self._trying = 0, _FIRST, float("-inf"), False

    def failed(self) -> None:
        """A call to the broker has failed."""
        self._failed += 1
        if not self._failures or self._failed < self._failures:
            return
        now = self._now()
        if self._trying:
            self._pause = min(2 * self._pause, _LONGEST)
        elif now < self._until:
            return  # it was under way before the broker was left alone
        self._trying = False
        self.openings += 1
        self._until = now + self._pause * (0.5 + self._jitter() / 2)
