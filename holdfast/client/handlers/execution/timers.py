"""Defines the clock and the timers that the runner needs."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class Timer(Protocol):
    """Stands for a scheduled callback."""

    def cancel(self) -> None:
        """Cancel the callback."""


class Timers(Protocol):
    """Provides monotonic time and scheduled callbacks, as an event loop does."""

    def time(self) -> float:
        """Return the current time, in monotonic seconds."""

    def call_later(self, delay: float, callback: Callable[[], object], /) -> Timer:
        """Schedule a callback to run once, after ``delay`` seconds."""
