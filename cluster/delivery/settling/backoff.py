"""Times the pause of a group after a failed operation."""

from __future__ import annotations

from holdfast.common.backoff import doubled

#: The pause after a failure starts at the first value and doubles up to the second, in seconds.
FIRST_PAUSE = 0.02
LONGEST_PAUSE = 1.0


class Backoff:
    """Times the pause after a failed operation, which doubles with each further failure.

    Attributes:
        until: the end of the pause, or None if there is no pause.
    """

    def __init__(self) -> None:
        self.until: float | None = None
        self._next = FIRST_PAUSE

    def begin(self, now: float) -> float:
        """Begin a pause, and return the time at which it ends."""
        self.until = now + self._next
        self._next = doubled(self._next, LONGEST_PAUSE)
        return self.until

    def tick(self, now: float) -> None:
        """End the pause if its time is over."""
        if self.until is not None and now >= self.until:
            self.until = None

    def reset(self) -> None:
        """End the pause after a success, and make the next one short again."""
        self.until, self._next = None, FIRST_PAUSE
