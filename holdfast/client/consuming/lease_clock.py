"""Tells whether a member can still rely on its leases."""

from __future__ import annotations

import math
from collections.abc import Callable

#: The number of a *probe*: an empty Settle, which the leader answers at once. No other Settle reaches it.
PROBE = 1 << 62
#: Whatever the ack timeout is, a broker's keepalive ends the stream of a frozen process soon after this time.
MAX_TRUST_SECONDS = 15.0


class LeaseClock:
    """Counts from the sending of the last answered probe, because a buffered answer may be of any age.

    Args:
        wall_us: the wall clock. A loop's clock stands still in a suspended machine, and in a turn of uvloop.
    """

    def __init__(self, wall_us: Callable[[], int]) -> None:
        self._wall_us = wall_us
        #: The seconds of silence after which the leader takes records back. With 0, nothing is checked.
        self.timeout = 0.0
        #: A probe or the stream's first message has not been answered yet.
        self.is_asking = False
        self._asked_us = self._confirmed_us = 0
        self._until_us = math.inf

    def is_valid(self) -> bool:
        """Tell whether a record may be begun. Safe to call from any thread."""
        return self._wall_us() < self._until_us

    def may_have_expired(self) -> bool:
        """Tell whether the leader may have taken records back without ending the stream."""
        return self._wall_us() - self._confirmed_us >= self.timeout * 1e6

    def ask(self) -> None:
        """Note that a probe, or a stream's first message, is about to be sent."""
        self.is_asking, self._asked_us = True, self._wall_us()

    def confirm(self) -> None:
        """Note the leader's answer."""
        self.is_asking, self._confirmed_us = False, self._asked_us
        self.set_timeout(self.timeout)

    def set_timeout(self, seconds: float) -> None:
        """Adopt the group's ack timeout."""
        self.timeout = seconds
        self._until_us = self._confirmed_us + min(seconds, MAX_TRUST_SECONDS) * 1e6 if seconds else math.inf
