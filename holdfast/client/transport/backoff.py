"""Waiting between tries: short at first, longer with every failure, never in step with other clients."""

from __future__ import annotations

import random
from collections.abc import Callable

from holdfast.errors import HoldfastError, OverloadedError, StorageFullError, UnavailableError

#: What a broker may ask a client to wait for, in seconds; it may be wrong, or be asked by an older client.
_LONGEST_HINT = 30.0


class Backoff:
    """Delays in seconds: jittered, doubling from ``first`` up to ``longest``.

    The first tries come quickly because a new leader is usually there within
    half a second, and every further millisecond is one more without service.
    A broker without room is different: it is not asked before the time that it names.

    Args:
        budget: takes a try from what all calls of the client may make; returns the seconds to wait for it.
        answered: told when a try went well.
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
        """The last try went well."""
        self._next = self._first
        self._answered()

    def after(self, error: HoldfastError) -> float:
        """The delay after this error: none at all when a broker that did well so far is suddenly gone."""
        if isinstance(error, UnavailableError) and self._next == self._first:
            self._next = self._first * 2
            return self._budget()
        return self.delay(error)

    def delay(self, error: HoldfastError | None = None) -> float:
        """The next delay."""
        hint_ms = error.retry_after_ms if error is not None and error.retriable else 0
        spread = self._jitter() / 2
        if isinstance(error, OverloadedError | StorageFullError):
            delay = max(self._next * (0.5 + spread), longest_wait(hint_ms) * (1 + spread))
        else:
            # A hint of this kind is a guess how long an election takes.
            delay = max(self._next, min(hint_ms / 1000, self._longest)) * (0.5 + spread)
        self._next = min(self._next * 2, self._longest)
        return max(delay, self._budget())


def longest_wait(hint_ms: int) -> float:
    """The seconds that a broker asks for, within reason."""
    return min(hint_ms / 1000, _LONGEST_HINT)
