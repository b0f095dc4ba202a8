"""Provides the real clock for all layers below ``rpc``."""

from __future__ import annotations

import time


class SystemClock:
    """Implements ``cluster.ports.Clock`` with the machine's clocks."""

    __slots__ = ()

    #: One publish reads this clock thirty times, so the function has no wrapper.
    monotonic = staticmethod(time.monotonic)

    def wall_us(self) -> int:
        """Return the microseconds since the Unix epoch."""
        return time.time_ns() // 1000
