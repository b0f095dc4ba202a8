"""Tells whether a member can still rely on its leases."""

from __future__ import annotations

import math
from collections.abc import Callable

#: The highest Settle number. It marks a *probe*: an empty Settle that the leader answers at once.
PROBE = 1 << 62
#: Leases are trusted at most this long, because a broker's keepalive check ends the stream of a process that
#: is frozen for longer.
MAX_TRUST_SECONDS = 15.0
#: A longer pause or disconnection may lose the leases, because by default a leader waits only 1.5 s.
AWAY_SECONDS = 1.4


class LeaseClock:
    """Times the leases from when the last answered probe was sent, because an answer may be read late.

    A member that is paused, or has no stream, may miss an election or the end of its stream. It therefore
    also needs a new answer if ``pulse`` was not called for a while.

    Args:
        wall_us: the wall clock. A loop's clock stands still in a suspended machine, and in an iteration of
        uvloop.
    """

    def __init__(self, wall_us: Callable[[], int]) -> None:
        self.wall_us = wall_us
        #: The seconds of silence after which the leader takes records back. With 0, nothing is checked.
        self.timeout = 0.0
        #: A probe or the stream's first message has not been answered yet.
        self.is_asking = False
        self._asked_us = self._confirmed_us = 0
        self._until_us = math.inf
        self._present_until_us = self._last_gap_us = -math.inf
        self._was_away = False

    def is_valid(self) -> bool:
        """Tell whether a record may be begun. Safe to call from any thread."""
        return self.wall_us() < self._until_us

    def may_have_expired(self) -> bool:
        """Tell whether the leader may have taken records back without ending the stream."""
        return self.wall_us() - self._confirmed_us >= self.timeout * 1e6

    def sent_us(self) -> int:
        """Estimate when the leader sent a message that is read now, which may have waited in a buffer."""
        return self.wall_us() if self.is_valid() else self._confirmed_us

    def pulse(self, *, is_last: bool = False) -> None:
        """Note that the member runs and has a stream, or with ``is_last`` that it had one until now."""
        if (now := self.wall_us()) < self._present_until_us:
            self._present_until_us = max(now + AWAY_SECONDS * 1e6, 0 if is_last else self._present_until_us)
        self.set_timeout(self.timeout)

    def ask(self, *, is_probe: bool) -> None:
        """Note that a probe, or a stream's first message, is about to be sent."""
        self.is_asking = True
        self._asked_us = now = self.wall_us()
        if now >= self._present_until_us:
            self._was_away, self._present_until_us = True, now + AWAY_SECONDS * 1e6
            if is_probe:
                if now - self._last_gap_us < MAX_TRUST_SECONDS * 1e6:
                    # The member was absent for over `AWAY_SECONDS` twice in a short time. Ignore absences for
                    # a while, or a program that often blocks its event loop would never begin a record.
                    self._present_until_us = now + MAX_TRUST_SECONDS * 1e6
                self._last_gap_us = now

    def doubt(self) -> None:
        """Rely on the leases only after the leader's next answer."""
        self._was_away = True
        self.set_timeout(self.timeout)

    def confirm(self) -> None:
        """Note the leader's answer."""
        self.is_asking, self._was_away, self._confirmed_us = False, False, self._asked_us
        self.pulse()

    def set_timeout(self, seconds: float) -> None:
        """Adopt the group's ack timeout."""
        self.timeout = seconds
        trusted = 0 if self._was_away else self._confirmed_us + min(seconds, MAX_TRUST_SECONDS) * 1e6
        self._until_us = min(trusted, self._present_until_us) if seconds else math.inf
