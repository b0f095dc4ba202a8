"""The time along the log."""

from __future__ import annotations

from holdfast.cluster.ports import Clock

#: Of a second, while wall time is behind; in millionths. Slower, so that wall time catches up.
_SLOWER_US = 900_000

#: Clocks that differ by so many microseconds are not merely imprecise: one of them is wrong.
LARGE_JUMP_US = 300_000_000


class LogClock:
    """Wall time, as long as that is ahead of what entries have been stamped with.

    Otherwise it goes on from there by the monotonic clock, slower, until wall time has caught up: it
    never goes back, whoever leads and however clocks are set, and never stands still. Due times are
    so long after an entry's stamp, and are compared with this: standing still, it would put off every
    retry until wall time is there. Only an operator sets it back, with ``rewind``.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: The last stamp, in microseconds, and when it was noted. Replaced as a whole: other threads
        #: read it.
        self._last = (0, 0.0)
        self._rewinds = False

    @property
    def last_us(self) -> int:
        """Return the newest stamp that this node made or met; 0: none. From any thread."""
        return self._last[0]

    def rewind(self) -> None:
        """Make the next stamp the wall time, unless another leader stamps first; from any thread."""
        self._rewinds = True

    def now_us(self) -> int:
        """Microseconds since the Unix epoch; from any thread."""
        return self.read(self._clock.wall_us(), self._clock.monotonic())

    def read(self, wall_us: int, now: float) -> int:
        """The same, of a reading of both clocks."""
        stamp, at = self._last
        return max(wall_us, stamp + int(max(0.0, now - at) * _SLOWER_US))

    def stamp(self, wall_us: int, now: float) -> int:
        """The time of an entry that is made now; what comes later is no earlier."""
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
