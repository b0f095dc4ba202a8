"""Frees the memory of dropped flows in short steps, because a million retries take a third of a second."""

from __future__ import annotations

from collections import deque

#: One step frees flows until they have had this many retries.
_RETRIES_PER_STEP = 20_000


class Leftovers:
    """Keeps the last reference to each flow that has been dropped with retries."""

    def __init__(self) -> None:
        self._flows: deque[tuple[object, int]] = deque()

    def __bool__(self) -> bool:
        return bool(self._flows)

    def add(self, flow: object, retries: int) -> None:
        """Keep a flow that has so many retries until ``free`` reaches it."""
        if retries:
            self._flows.append((flow, retries))

    def free(self) -> None:
        """Drop the oldest flows."""
        left = _RETRIES_PER_STEP
        while self._flows and left > 0:
            left -= self._flows.popleft()[1]
