"""Lets large requests take turns on a slow link.

Side by side, they share the link, time out together, and start again together. For example, six requests of
900 KB need 43 s at 1 Mbit/s, so none arrives within 30 s, although each needs only 7 s.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from holdfast.client.transport.slow_link import LEAST_BYTES_PER_SECOND, LinkState
from holdfast.errors import DeadlineExceededError

#: A request up to this size never waits, so that events, acks and lookups do not queue behind a backlog.
_PASSING_BYTES = 8 << 10
#: Requests with this much time left go in the order of their arrival, and the others only after them. If the
#: oldest always went first, each request of a long queue would get its turn just before its deadline.
_ENOUGH_SECONDS = 15.0
#: A waiting request with less time left is not sent, because its bytes would only delay the next requests.
_LEAST_SECONDS = 0.1
#: The speed of the latest answer counts for this long, because the link may have become slow since.
_MEASURED_SECONDS = 30.0


def takes_turns(size: int) -> bool:
    """Tell whether a request of this size needs a turn."""
    return size > _PASSING_BYTES


@dataclass(eq=False, slots=True)
class _Turn:
    size: int
    deadline: float
    #: The result is the bytes in flight when the turn began, including its own.
    begun: asyncio.Future[int]
    has_ended: bool = False


class Turns:
    """Keeps the requests in flight within what the link has room for. One request may always be in flight.

    A turn ends with its attempt, or when its bytes must have arrived. Brokers hold a transaction back at a
    topic's limit, which looks like a slow link, and such a transaction must not delay other topics for long.
    """

    def __init__(self, link: LinkState) -> None:
        self._link = link
        self._in_flight = 0
        #: The bytes per second that the latest answer has proved, and the time of that answer.
        self._speed, self._measured_at = 0.0, -math.inf
        #: This dict is an ordered set. Each turn has a caller that waits, and leaves at its deadline.
        self._waiting: dict[_Turn, None] = {}

    @asynccontextmanager
    async def take(self, size: int, timeout: float) -> AsyncIterator[int]:
        """Wait for the turn of one attempt, and give the bytes that are in flight with it.

        Raises:
            DeadlineExceededError: the turn did not come within ``timeout``, so nothing was sent.
        """
        loop = asyncio.get_running_loop()
        turn = _Turn(size, loop.time() + timeout, loop.create_future())
        self._waiting[turn] = None
        try:
            if not self._in_flight or (len(self._waiting) == 1 and self._has_room(turn)):
                self._begin(turn)
            else:
                await asyncio.wait([turn.begun], timeout=timeout)
            if not turn.begun.done():
                text = "the request has waited for its turn behind other large requests"
                text += ", which the brokers have not served" if self._link.is_outage else ""
                raise DeadlineExceededError(self._link.explain(text, self._in_flight))
            load, began = turn.begun.result(), loop.time()
            arrival = loop.call_later(self._longest_travel(load, began), self._end, turn)
            try:
                yield load
            finally:
                arrival.cancel()
            self._measured_at = loop.time()
            self._speed = load / max(self._measured_at - began, 0.001)
        finally:
            if turn.begun.done():
                self._end(turn)
            else:
                del self._waiting[turn]

    def _longest_travel(self, size: int, now: float) -> float:
        """Return the seconds that so many bytes need at half the measured speed, or else at the least one."""
        speed = self._speed / 2 if now < self._measured_at + _MEASURED_SECONDS else 0.0
        return size / max(speed, LEAST_BYTES_PER_SECOND)

    def _end(self, turn: _Turn) -> None:
        if not turn.has_ended:
            turn.has_ended = True
            self._in_flight -= turn.size
            self._admit()

    def _admit(self) -> None:
        """Begin the turns for which there is room now."""
        now = asyncio.get_running_loop().time()
        for turn in sorted(self._waiting, key=lambda each: -min(each.deadline, now + _ENOUGH_SECONDS)):
            if turn.deadline < now + _LEAST_SECONDS or not self._has_room(turn):
                return
            self._begin(turn)

    def _has_room(self, turn: _Turn) -> bool:
        return not self._in_flight or self._link.has_room(self._in_flight + turn.size)

    def _begin(self, turn: _Turn) -> None:
        del self._waiting[turn]
        self._in_flight += turn.size
        turn.begun.set_result(self._in_flight)
