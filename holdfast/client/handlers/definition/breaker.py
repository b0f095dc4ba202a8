"""Implements the circuit breaker, which pauses a handler that keeps failing.

No clock: callers hand in ``now``, monotonic seconds.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass
from enum import Enum

from holdfast.client.model.times import Duration, seconds_of
from holdfast.common.backoff import doubled
from holdfast.errors import InvalidArgumentError

#: The longest pause of a handler in seconds, however often the handler goes on failing.
MAX_REST = 300.0
#: The breaker stays open at least this many seconds after it has released a retried record, because brokers
#: charge a record with a failure if it is released too often.
_MIN_DEFERRAL = 5.0


@dataclass(frozen=True, slots=True, init=False)
class Breaker:
    """Sets when a failing handler is paused, and for how long.

    Attributes:
        failures: the number of consecutive failed calls that opens the breaker. Rejected records do not
            count. A failed retry does not count if later records have succeeded.
        within: the seconds within which these failures must occur. By default, they may take any time.
        rest: the seconds until the handler gets one trial record. Each failed trial doubles the pause, up to
            five minutes. If the trial record was a retry, only the pause for retries doubles, and a new
            record again waits only ``rest``.

    Raises:
        InvalidArgumentError: a number is out of range.
    """

    failures: int
    within: float
    rest: float

    def __init__(self, failures: int = 10, within: Duration | None = None, rest: Duration = 15.0) -> None:
        object.__setattr__(self, "failures", failures)
        window = math.inf if within is None or within == math.inf else seconds_of(within, "breaker.within")
        object.__setattr__(self, "within", window)
        object.__setattr__(self, "rest", seconds_of(rest, "breaker.rest"))
        if isinstance(self.failures, bool) or not isinstance(self.failures, int) or self.failures < 1:
            raise _invalid("failures", "must be a whole number, at least 1")
        if not self.within > 0:
            raise _invalid("within", "must be more than 0 seconds")
        if not 0 < self.rest <= MAX_REST:
            raise _invalid("rest", f"must be more than 0 seconds and at most {MAX_REST:.0f}")


class CircuitState(Enum):
    """Names the states of a circuit: records flow, none does, or one is on trial."""

    CLOSED = "closed"
    OPEN = "open"
    HALF_OPEN = "half-open"


class Circuit:
    """Tracks the state of one circuit breaker."""

    def __init__(self, settings: Breaker) -> None:
        self._settings = settings
        self._failed: deque[float] = deque(maxlen=settings.failures)
        self._rest = self._retry_rest = settings.rest
        self._until = self._retries_from = 0.0
        self.state = CircuitState.CLOSED

    def failed(self, now: float, *, is_retry: bool = False) -> bool:
        """Count a failed record; return True if that opened the breaker.

        While it is open only records begun before can end: they say nothing new.
        """
        if self.state is CircuitState.OPEN:
            return False
        if self.state is CircuitState.HALF_OPEN:
            self._retry_rest = doubled(self._retry_rest, MAX_REST)
            # A retry is on trial only if no new record waits, so the series of failing new records is over.
            self._rest = self._settings.rest if is_retry else doubled(self._rest, MAX_REST)
            self._open(now)
            return True
        self._failed.append(now)
        if len(self._failed) < self._settings.failures or now - self._failed[0] > self._settings.within:
            return False
        self._open(now)
        return True

    def succeeded(self) -> bool:
        """Count a handled record; return True if that closed the breaker."""
        self._failed.clear()
        if self.state is not CircuitState.HALF_OPEN:
            return False
        self.state = CircuitState.CLOSED
        self._rest = self._retry_rest = self._settings.rest
        return True

    def tick(self, now: float) -> bool:
        """Half-open the breaker once its rest is over; return True if it did so now."""
        if self.state is not CircuitState.OPEN or now < self._until:
            return False
        self.state = CircuitState.HALF_OPEN
        return True

    def end_rest(self, now: float) -> None:
        """Let the next ``tick`` half-open the breaker, for a retry as well as for a new record."""
        self._until = self._retries_from = now

    def defer_retry(self, now: float) -> bool:
        """Open the breaker again if it is too early to put a retry on trial; return True if it was."""
        if self.state is not CircuitState.HALF_OPEN or now >= self._retries_from:
            return False
        self.state = CircuitState.OPEN
        self._until = min(now + max(self._rest, _MIN_DEFERRAL), self._retries_from)
        return True

    @property
    def rest(self) -> float:
        """Return the seconds of the current rest, or of the next one."""
        return self._rest

    def _open(self, now: float) -> None:
        self.state = CircuitState.OPEN
        self._until, self._retries_from = now + self._rest, now + self._retry_rest
        self._failed.clear()


def _invalid(field: str, what: str) -> InvalidArgumentError:
    return InvalidArgumentError(f"breaker: {field} {what}", metadata={"field": f"breaker.{field}"})
