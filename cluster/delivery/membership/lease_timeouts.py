"""Times out the leases of silent streams, with one lazily checked deadline per stream.

Heartbeats are messages of the stream, not pings of HTTP/2: they prove that the program's event loop runs,
and the simulator sees them.
"""

from __future__ import annotations

from heapq import heappop, heappush
from itertools import count

from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.group_definition import Definition

#: The leader rechecks a silent stream this many times per ack timeout, because the stream may hold extended
#: leases that expire later.
_AGAIN = 8


class LeaseTimeouts:
    """Orders the streams of one group by the earliest time at which their leases may expire.

    A message renews all leases of its stream by setting ``Session.renewed``, without touching the heap. An
    entry that comes up too early is pushed back with its true deadline.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Session]] = []
        self._count = count()

    def add(self, session: Session, definition: Definition) -> None:
        """Start timing a stream, unless it is a plain member's, whose leases last as long as it does."""
        if not session.hello.plain:
            self._push(session.renewed + definition.ack_timeout_ms / 1_000, session)

    def redefined(self, now: float, definition: Definition) -> None:
        """Restart all deadlines with the new timeout, so that members have time to adapt their heartbeats."""
        sessions = [session for _, _, session in self._heap]
        self._heap.clear()
        for session in sessions:
            self._push(now + definition.ack_timeout_ms / 1_000, session)

    def over(self, now: float, definition: Definition) -> list[Session]:
        """Return the streams that have been silent for the group's ack timeout."""
        timeout = definition.ack_timeout_ms / 1_000
        found: list[Session] = []
        while self._heap and self._heap[0][0] <= now:
            _, _, session = heappop(self._heap)
            if session.holder.gone:
                continue
            at = session.renewed + timeout
            if at <= now:
                found.append(session)
                at = now + timeout / _AGAIN
            self._push(at, session)
        return found

    def next_time(self) -> float | None:
        """Return when to call ``over`` next; None if no stream is timed."""
        while self._heap and self._heap[0][2].holder.gone:
            heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def _push(self, at: float, session: Session) -> None:
        heappush(self._heap, (at, next(self._count), session))
