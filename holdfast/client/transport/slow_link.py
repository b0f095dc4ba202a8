"""Fits time limits and requests to a slow link. No I/O, no clock of its own.

An attempt's limit allows for its message's size. A fixed limit would cut off a message that is still
travelling, and each retry would fill the link with the same bytes again.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from holdfast.text.sizes import human_bytes

#: Time limits assume that a link carries at least this much, which is about 0.26 Mbit/s.
LEAST_BYTES_PER_SECOND = 32 << 10
#: Every fixed limit has room for a message of this size, so a small call leaves a frozen broker soon.
_SMALL_BYTES = 32 << 10
#: After a timeout, the client allows for this many bytes that it cannot count: the answer, and other traffic.
_UNSEEN_BYTES = 1 << 20
#: No request is built larger than this, so a higher limit would change nothing.
_FULL_BYTES = 4 << 20
#: A record counts for a little more in a queue than on the wire. Without this margin, twice a request of one
#: 20 KB record would have no room for a second record, and requests would never grow again.
_MARGIN_BYTES = 1 << 10
#: A request that takes this long, whether it succeeds or not, may have been held up by the link.
SLOW_SECONDS = 1.5
#: At a backlog limit, brokers hold a transaction that consumes records for up to 5 s, and then commit it.
_HELD_SECONDS = 6.0
#: Requests take turns for this long after the last sign of a slow link.
_TURNS_SECONDS = 120.0

#: The silence of one request cannot tell a slow link from a frozen broker, so the advice names both.
SLOW_LINK_ADVICE = "unless the brokers are down, a slow link needs a longer timeout"
_REMEDY = f"{SLOW_LINK_ADVICE}, or less data at once (for publishes, lower batch_bytes)"


def is_large(size: int) -> bool:
    """Tell whether a slow link could be why so many bytes get no answer in time."""
    return size > _SMALL_BYTES


def with_size(message: str, size: int) -> str:
    """Add the size of the unanswered requests to a timeout's message, if that size may be the cause."""
    if not is_large(size) or _REMEDY in message:
        return message
    return f"{message}; {human_bytes(size)} got no answer: {_REMEDY}"


class LinkState:
    """Makes a client's new requests small after a timeout, and doubles them again while answers are quick.

    Attributes:
        request_bytes: the size at which a request is full. What must stay together, such as a transaction or
            a numbered batch, is still sent whole.
        is_outage: since the last answer, an attempt has failed in a way that no slow link explains. For
            example, a broker has refused the connection, has no leader, or has ignored a status call.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._turns_until = -math.inf
        #: While requests take turns, this many bytes may be in flight.
        self._room = _SMALL_BYTES
        self.request_bytes = _FULL_BYTES
        self.is_outage = False

    def has_room(self, size: int) -> bool:
        """Tell whether so many bytes may be on their way at once. Only a timeout puts a limit on them."""
        return size <= self._room or not self._has_turns()

    def timed_out(self, size: int) -> None:
        """Note that a request got no answer in time. A small request says nothing about the link's speed."""
        self.shrink(size)
        if is_large(size):
            self._room, self._turns_until = _SMALL_BYTES, self._now() + _TURNS_SECONDS

    def shrink(self, size: int) -> None:
        """Note a late request that brokers may have held back. New ones get small, but take no turns."""
        if is_large(size):
            self.request_bytes = _SMALL_BYTES

    def answered(self, load: int, seconds: float, size: int = 0) -> None:
        """Note how long the answer to a request of ``size`` bytes took, with ``load`` bytes in flight."""
        self.is_outage = False
        doubled = 2 * load + _MARGIN_BYTES
        if seconds < SLOW_SECONDS:
            self.request_bytes = max(self.request_bytes, min(doubled, _FULL_BYTES))
        # Brokers hold a transaction for half of its attempt's limit, which grows with its size. If that
        # counted as slow, a fast link would carry few requests at a time for as long as the backlog lasts.
        if seconds < min(SLOW_SECONDS + Timeouts().travel_seconds(size) / 2, _HELD_SECONDS):
            self._room = max(self._room, doubled)
        elif is_large(load) and self._has_turns():
            self._turns_until = self._now() + _TURNS_SECONDS

    def explain(self, message: str, size: int) -> str:
        """Do what ``with_size`` does, unless an outage is known to be the cause."""
        return message if self.is_outage else with_size(message, size)

    def _has_turns(self) -> bool:
        return self._now() < self._turns_until


@dataclass(slots=True)
class Timeouts:
    """Counts the attempts of one call or stream that got no answer in time, and allows more for the next."""

    count: int = 0

    def note(self, link: LinkState, size: int, seconds: float) -> None:
        """Note that a request got no answer for so long, while ``size`` bytes were in flight with it.

        An attempt that its caller's deadline has cut short says nothing about the link, and does not count.
        """
        if seconds >= SLOW_SECONDS:
            self.count += 1
            link.timed_out(size)

    def reset(self) -> None:
        """Forget the timeouts of a stream that has recovered."""
        self.count = 0

    def travel_seconds(self, size: int) -> float:
        """Return the seconds to add to the fixed limit of an attempt. For example, 1 MiB gets 31 s more.

        After a timeout, first check that the broker answers a status call. Otherwise the attempt could wait
        this long for a frozen broker.
        """
        return (max(0, size - _SMALL_BYTES) + self.count * _UNSEEN_BYTES) / LEAST_BYTES_PER_SECOND
