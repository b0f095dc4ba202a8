"""Time that passes when a test says so."""

from __future__ import annotations


class ManualClock:
    """Seconds; called for the time, as ``loop.time`` is."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now
