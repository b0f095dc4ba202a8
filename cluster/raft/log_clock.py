"""Provides the log clock, with which the leader timestamps entries."""

from __future__ import annotations

from holdfast.cluster.ports import Clock

#: While the log clock is ahead of the wall clock, it advances by only this many microseconds per second.
_SLOWER_US = 900_000

#: A difference of this many microseconds between two clocks is too large for drift: one clock is wrong.
LARGE_JUMP_US = 300_000_000


class LogClock:
    """Follows the wall clock, but never goes back and never stands still.

    If the wall clock is behind the last entry's stamp, this clock continues from that stamp by the
    monotonic clock, a little slower, until the wall clock has caught up. This holds across changes of
    leader. Due times are compared with this clock, so a clock that stood still would delay every retry.
    Only an operator sets it back, with ``rewind``.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: The last timestamp in microseconds, and the monotonic time at which it was noted. The pair is
        #: replaced as a whole, because other threads read it.
        self._last = (0, 0.0)
        self._rewinds = False

    @property
    def last_us(self) -> int:
        """Return the last timestamp that this node made or saw, or 0. Any thread may call this."""
        return self._last[0]

    def rewind(self) -> None:
        """Make the next stamp the wall time, unless another leader stamps first; from any thread."""
        self._rewinds = True

    def now_us(self) -> int:
        """Return the log time in microseconds since the Unix epoch; from any thread."""
        return self.read(self._clock.wall_us(), self._clock.monotonic())

    def read(self, wall_us: int, now: float) -> int:
        """Return the log time for the given readings of the wall clock and the monotonic clock."""
        stamp, at = self._last
        return max(wall_us, stamp + int(max(0.0, now - at) * _SLOWER_US))

    def stamp(self, wall_us: int, now: float) -> int:
        """Return the timestamp for a new entry, and make it the minimum for later ones."""
        if self._rewinds:
            self._rewinds, stamp = False, wall_us
        else:
            stamp = self.read(wall_us, now)
        self._last = (stamp, now)
        return stamp

    def met(self, stamp_us: int, now: float) -> None:
        """Go on from the stamp of the newest entry of another leader, who may have rewound the clock."""
        self._rewinds = False
        if stamp_us != self._last[0]:
            self._last = (stamp_us, now)
