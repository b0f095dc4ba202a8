"""Fits time limits and requests to a slow link. No I/O, no clock of its own.

An attempt's limit allows for its message's size. A fixed limit would cut off a message that is still
travelling, and each retry would fill the link with the same bytes again.
"""

from __future__ import annotations

from holdfast.text.sizes import human_bytes

#: Time limits assume that a link carries at least this much, which is about 0.26 Mbit/s.
_BYTES_PER_SECOND = 32 << 10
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

_REMEDY = "a slow link needs a longer timeout, or less data at once (for publishes, lower batch_bytes)"


def travel_seconds(size: int, timeouts: int = 0) -> float:
    """Return the seconds to add to the fixed limit of an attempt. For example, 1 MiB gets 31 s more.

    Args:
        size: the bytes of the request.
        timeouts: how many earlier attempts got no answer in time. Pass it only after the broker has answered
            a status call, or the attempt could wait this long for a frozen broker.
    """
    return (max(0, size - _SMALL_BYTES) + timeouts * _UNSEEN_BYTES) / _BYTES_PER_SECOND


def with_size(message: str, size: int) -> str:
    """Add the size of the unanswered requests to a timeout's message, if that size may be the cause."""
    if size <= _SMALL_BYTES or _REMEDY in message:
        return message
    return f"{message}; {human_bytes(size)} got no answer: {_REMEDY}"


class RequestLimit:
    """Makes a client's new requests small after a timeout, and doubles them again while answers are quick.

    Attributes:
        bytes: the size at which a request is full. What must stay together, such as a transaction or a
            numbered batch, is still sent whole.
    """

    def __init__(self) -> None:
        self.bytes = _FULL_BYTES

    def timed_out(self, size: int) -> None:
        """Note that a request got no answer in time. A small request says nothing about the link's speed."""
        if size > _SMALL_BYTES:
            self.bytes = _SMALL_BYTES

    def answered(self, size: int, seconds: float) -> None:
        """Note how long the answer to a request took."""
        if seconds < SLOW_SECONDS:
            self.bytes = max(self.bytes, min(2 * size + _MARGIN_BYTES, _FULL_BYTES))
