"""Refuses publishes that would wait too long, before any work is spent on them.

Two published methods work together. The time that requests wait in the queue sets the *room*, which is how
much may be in flight to the log. As in WeChat's DAGOR (Zhou et al., "Overload Control for Scaling WeChat
Microservices", 2018), the broker is overloaded from an average wait of 20 ms until the wait is much shorter.
A request without room joins a *line*, which Facebook's form of CoDel keeps short (Maurer, "Fail at Scale",
2015). It waits up to 100 ms if the line was recently empty. It waits only 20 ms, or one turn of the log, if
the line never empties or the broker is overloaded.

Large requests are slow without any overload. So the room always covers the bytes that the log stores in 70
ms, and a producer's own requests do not count against it.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from holdfast.cluster.ports import EventSink
from holdfast.cluster.results import QueueTimes
from holdfast.common.leader_change import stopping_error
from holdfast.common.priorities import Priority
from holdfast.errors import OverloadedError
from holdfast.rpc.node.events import PublishShed

#: Publishes of each priority may fill this share of the room, which is the capacity that the shedder allows
#: now.
SHARES = {Priority.CRITICAL: 1.0, Priority.NORMAL: 0.8, Priority.BULK: 0.4}
#: Critical publishes keep this share even while large requests of other priorities exceed their own shares.
_KEPT = SHARES[Priority.CRITICAL] - SHARES[Priority.NORMAL]
#: The room never shrinks below this share of the configured limits (by default, 128 calls and 1.5 MiB
#: remain). With less room, each log entry would hold few operations, and a slow broker would get even slower.
LEAST_ROOM = 1 / 32
#: Until the log's speed is measured, only this share of ``max_bytes`` may be in flight. A burst of all
#: ``max_bytes`` would delay all later records, including critical ones.
UNPROVEN_ROOM = 1 / 4
#: A queue that has not been empty for this many seconds is a standing queue, which is a sign of overload.
#: A request that accepts early refusals also waits at most this long for room.
STANDING_QUEUE_S = 0.1

_SAMPLE_S = 0.02
_SAMPLES = 5
#: The room changes by these factors every 100 ms. ``_RECOVERY`` applies once no request waits for room.
_MOST_CUT = 0.5
_GROWTH = 1.1
_CAREFUL_GROWTH = 1.01
_RECOVERY = 2.0
#: While the room is reduced, the threshold for overload is only this share of ``max_wait_s``. With the full
#: threshold, admitted requests would take several times as long as usual.
_RELIEF = 0.7
#: The log's highest measured speed decays by this factor at each adjustment.
_FORGOTTEN = 0.9
#: Normal publishes may always have as many bytes in flight as the log stores in 70 ms. With fewer bytes, each
#: write of the log would be so small that its fixed cost would lower the throughput.
_BUSY_S = 0.07 / SHARES[Priority.NORMAL]
#: A broker whose requests wait for less than this part of the allowed time has capacity to spare.
_IDLE_WAIT_SHARE = 0.25
#: The bytes in flight are limited to what the log stores in this many seconds, or to ``UNPROVEN_ROOM`` if
#: that is more.
_PROVEN_S = 0.5
#: How long refused callers are told to stay away, in seconds.
_FIRST_PAUSE_S = 0.1
_LONGEST_PAUSE_S = 4.0
#: The pause is at least this many times the recent wait of requests.
_WAITS = 10
#: The target number of refusals per served publish. Refusals must stay rare, because a request without a
#: reservation is read in full before it is refused.
_AFFORDABLE = 0.1
#: A refused caller retries within this multiple of the pause that it was asked for.
_BACK = 1.5
#: Multiples of the golden ratio give evenly spread pauses to callers that are refused together.
_GOLDEN = 0.618034


@dataclass(slots=True)
class Usage:
    """Counts the calls and bytes that one producer, or one priority, has in flight to the log."""

    calls: int = 0
    bytes: int = 0

    def add(self, size: int) -> None:
        self.calls += 1
        self.bytes += size

    def remove(self, size: int) -> None:
        self.calls -= 1
        self.bytes -= size


@dataclass(eq=False, slots=True)
class _Waiter:
    size: int
    own: Usage
    #: If true, the caller does not understand early refusals, so the request waits until its deadline.
    patient: bool
    turn: asyncio.Future[None]


class _Line:
    """Holds the requests of one priority that wait for room.

    Patient requests have their own queue, and the two queues take turns. In a shared queue, a few hundred
    patient requests would starve the others, which time out before they reach the front.
    """

    __slots__ = ("_patients_turn", "_rows", "pause_s", "refused", "refused_until", "since")

    def __init__(self) -> None:
        #: The second queue holds the patient requests.
        self._rows: tuple[OrderedDict[_Waiter, None], OrderedDict[_Waiter, None]] = (
            OrderedDict(),
            OrderedDict(),
        )
        self._patients_turn = False
        #: The time by which the log could have stored all refused requests of this priority.
        self.refused_until = 0.0
        #: This is the last time at which the line was empty, not counting patient requests.
        self.since = 0.0
        #: The pause that refused callers are asked for, and the number of recent refusals.
        self.pause_s = _FIRST_PAUSE_S
        self.refused = 0

    def __len__(self) -> int:
        return len(self._rows[0]) + len(self._rows[1])

    def __contains__(self, waiter: _Waiter) -> bool:
        return waiter in self._rows[waiter.patient]

    def add(self, waiter: _Waiter, now: float) -> None:
        if not self._rows[0]:
            self.since = now
        self._rows[waiter.patient][waiter] = None

    def remove(self, waiter: _Waiter) -> None:
        del self._rows[waiter.patient][waiter]

    def first(self) -> _Waiter:
        """Return the waiter that is served next."""
        return next(iter(self._rows[self._patients_turn] or self._rows[not self._patients_turn]))

    def served(self, waiter: _Waiter) -> None:
        """Give the next turn to the other queue, because this waiter has been admitted."""
        self._patients_turn = not waiter.patient


class LoadShedder:
    """Decides which publishes are admitted to the log, on the event loop only.

    Args:
        max_calls, max_bytes: the limits for publishes in flight while the broker keeps up.
        max_wait_s: the longest average wait in the queue that is no overload.
        queue: tells how long operations waited for the log.
        emit: an optional sink for refusals.

    Attributes:
        calls, bytes: the publishes in flight to the log.
        room: the share of the limits that may be used now, from ``LEAST_ROOM`` to 1.
    """

    def __init__(
        self,
        max_calls: int,
        max_bytes: int,
        max_wait_s: float = 0.02,
        queue: Callable[[], QueueTimes] = QueueTimes,
        emit: EventSink | None = None,
    ) -> None:
        self._max_calls = max_calls
        self._max_bytes = max_bytes
        self._max_wait_s = max_wait_s
        self._queue = queue
        self._emit = emit
        self.calls = 0
        self.bytes = 0
        self.room = 1.0
        self._most: dict[Priority, tuple[float, float]] = {}
        #: The critical publishes in flight.
        self._critical = Usage()
        self._lines = {priority: _Line() for priority in Priority}
        self._waiting = 0
        self._timer: asyncio.TimerHandle | None = None
        self._seen = QueueTimes()
        #: The time at which the shedder last became idle.
        self._idle_since = 0.0
        self._samples = 0
        self._late_s = 0.0
        #: How long requests waited lately.
        self._waited_s = 0.0
        #: Requests were waiting too long at the last adjustment.
        self._was_slow = False
        #: The time by which all refused callers will have retried.
        self._all_back = 0.0
        #: A request has found no room since the last adjustment.
        self._lacked = False
        self._used = 0.0
        self._next_pause = 0.0
        self._served = 0
        self._spread = 0.0
        #: The bytes completed since the last adjustment, that adjustment's time, and the log's speed.
        self._left = 0
        self._looked = 0.0
        self._bytes_per_s = 0.0
        self._resize(1.0)

    @property
    def waiting(self) -> int:
        """Return the number of publishes that wait for room."""
        return self._waiting

    @property
    def overloaded(self) -> bool:
        """Tell whether the limits are lowered, or publishes wait for capacity."""
        return self.room < 1.0 or self._lacked

    def enter(self, size: int, priority: Priority, own: Usage | None = None) -> bool:
        """Admit a publish, which must ``leave`` later. Return False if it has to ``wait`` for room.

        Args:
            own: the usage of the publish's producer, if it is known.
        """
        if self._timer is None:
            self._watch()
        own = own or Usage()
        if (self._waiting and self._is_behind(priority)) or not self._has_room(priority, own):
            return False
        self._let_in(size, priority, own)
        return True

    async def wait(
        self, size: int, priority: Priority, timeout: float, *, refuse: bool, own: Usage | None = None
    ) -> None:
        """Wait for room, and then admit a publish as ``enter`` does.

        Args:
            own: as for ``enter``.
            timeout: the seconds after which the publish is refused.
            refuse: the caller understands early refusals; others wait for as long as it takes.

        Raises:
            OverloadedError: the publish would wait too long; nothing was done.
            UnavailableError: the broker stops.
        """
        loop = asyncio.get_running_loop()
        now = loop.time()
        line = self._lines[priority]
        waiter = _Waiter(size, own or Usage(), not refuse, loop.create_future())
        line.add(waiter, now)
        self._waiting += 1
        self._lacked = True
        if refuse:
            stands = now - line.since > STANDING_QUEUE_S
            # Requests in a standing queue time out sooner. Treat the queue as standing while the room is
            # reduced too, except for critical records, which reduced room alone must not cause to be refused.
            stands = stands or (self.room < 1.0 and priority is not Priority.CRITICAL)
            # Wait at least as long as requests have waited lately. Room is freed only once per write of the
            # log, so a request that gives up sooner would never get any.
            turn = min(STANDING_QUEUE_S, max(self._max_wait_s, self._waited_s))
            timeout = min(timeout, turn if stands else STANDING_QUEUE_S)
        timer = loop.call_later(timeout, self._give_up, waiter, priority)
        try:
            await waiter.turn
        except asyncio.CancelledError:
            if waiter in line:
                self._remove(waiter, priority)
                self._admit_waiters()
            elif not waiter.turn.cancelled() and waiter.turn.exception() is None:
                self.leave(size, priority, waiter.own)  # Admission came just before the cancellation.
            raise
        finally:
            timer.cancel()

    def leave(self, size: int, priority: Priority, own: Usage | None = None) -> None:
        """Free the room of a stored or failed publish. The arguments are those of ``enter``."""
        self.calls -= 1
        self.bytes -= size
        if priority is Priority.CRITICAL:
            self._critical.remove(size)
        if own is not None:
            own.remove(size)
        self._left += size
        self._served += 1
        if self._waiting:
            self._admit_waiters()

    def cancel(self, size: int, priority: Priority, own: Usage | None = None) -> None:
        """Free capacity that was never used. Unlike ``leave``, this says nothing about the log's speed."""
        self.leave(size, priority, own)
        self._left -= size
        self._served -= 1

    def close(self) -> None:
        """Fail all waiting publishes, because the broker stops."""
        for line in self._lines.values():
            while line:
                waiter = line.first()
                line.remove(waiter)
                self._waiting -= 1
                if not waiter.turn.done():
                    waiter.turn.set_exception(stopping_error())

    # -- the line -----------------------------------------------------------------

    def _is_behind(self, priority: Priority) -> bool:
        """Tell whether requests of this priority or a higher one are waiting."""
        return any(self._lines[other] for other in Priority if other <= priority)

    def _let_in(self, size: int, priority: Priority, own: Usage) -> None:
        self.calls += 1
        self.bytes += size
        if priority is Priority.CRITICAL:
            self._critical.add(size)
        own.add(size)

    def _has_room(self, priority: Priority, own: Usage) -> bool:
        """Tell whether the requests of other producers leave room for one more request of any size.

        If a large request had to wait until it fits, small requests would always take the room first.
        """
        calls, size_bound = self._most[priority]
        others = self.calls - own.calls
        if (others < calls and self.bytes - own.bytes < size_bound) or not others:
            return True
        used = self._critical
        return (
            priority is Priority.CRITICAL
            and used.calls - own.calls < calls * _KEPT
            and used.bytes - own.bytes < size_bound * _KEPT
        )

    def _admit_waiters(self) -> None:
        for priority, line in self._lines.items():
            while line:
                waiter = line.first()
                if not self._has_room(priority, waiter.own):
                    return  # Lower priorities must not overtake this waiter.
                self._remove(waiter, priority)
                if not waiter.turn.done():
                    line.served(waiter)
                    self._let_in(waiter.size, priority, waiter.own)
                    waiter.turn.set_result(None)

    def _remove(self, waiter: _Waiter, priority: Priority) -> None:
        self._lines[priority].remove(waiter)
        self._waiting -= 1

    def _give_up(self, waiter: _Waiter, priority: Priority) -> None:
        line = self._lines[priority]
        if waiter not in line:
            return
        self._remove(waiter, priority)
        line.refused += 1
        error = self._refusal(priority, waiter.size)
        if self._emit is not None:
            self._emit(PublishShed(priority.word, "load", error.message))
        if not waiter.turn.done():
            waiter.turn.set_exception(error)
        self._admit_waiters()

    def _refusal(self, priority: Priority, size: int) -> OverloadedError:
        now = asyncio.get_running_loop().time()
        self._spread = (self._spread + _GOLDEN) % 1.0
        pause_s = min(_LONGEST_PAUSE_S, max(self._lines[priority].pause_s, _WAITS * self._waited_s))
        if priority is not Priority.CRITICAL:
            pause_s = max(pause_s, self._queue_refused(self._lines[priority], size, now))
        pause_s *= 0.75 + self._spread / 2
        self._all_back = max(self._all_back, now + pause_s * _BACK)
        pause_ms = round(pause_s * 1000)
        return OverloadedError(
            f"this broker is overloaded; {priority.word} records have to wait for {pause_ms} ms",
            retry_after_ms=pause_ms,
            metadata={"cause": "load", "priority": priority.word},
        )

    def _queue_refused(self, line: _Line, size: int, now: float) -> float:
        """Add a refused request to the earlier ones, and return the seconds that the log needs for those.

        Refused bytes then return no faster than the log can store them. This works from the first refusal of
        a burst, while ``_adjust_pauses`` needs several seconds.
        """
        ahead_s = max(0.0, line.refused_until - now)
        bytes_per_s = max(self._bytes_per_s, self._max_bytes * UNPROVEN_ROOM / _PROVEN_S)
        line.refused_until = now + min(_LONGEST_PAUSE_S, ahead_s + size / bytes_per_s)
        return ahead_s

    # -- how much room there is --------------------------------------------------------

    def _watch(self) -> None:
        loop = asyncio.get_running_loop()
        now = loop.time()
        self._left, self._looked = 0, now
        if self.room < 1.0:
            # Apply the growth that the room has missed while the shedder was idle.
            steps = (now - self._idle_since) / (_SAMPLES * _SAMPLE_S)
            self._resize(self.room * _RECOVERY ** min(steps, 100.0))
        self._timer = loop.call_later(_SAMPLE_S, self._sample, loop, now + _SAMPLE_S)

    def _sample(self, loop: asyncio.AbstractEventLoop, due: float) -> None:
        """Sample the usage and this timer's lateness, which shows how long requests wait for the loop."""
        now = loop.time()
        self._late_s += max(0.0, now - due)
        self._used += max(self.calls / self._max_calls, self.bytes / self._max_bytes)
        self._samples += 1
        if self._samples == _SAMPLES:
            self._adjust(now)
        if self.calls or self._waiting:
            self._timer = loop.call_later(_SAMPLE_S, self._sample, loop, now + _SAMPLE_S)
        else:
            self._timer = None
            self._idle_since = now

    def _adjust(self, now: float) -> None:
        queue, seen = self._queue(), self._seen
        self._seen = queue
        waited = self._late_s / _SAMPLES
        if queue.entries > seen.entries:
            waited += (queue.waited_s - seen.waited_s) / (queue.entries - seen.entries)
        self._waited_s = waited
        # Add one flush to the threshold, because an operation always waits for the previous write.
        bound = self._max_wait_s * (_RELIEF if self.room < 1.0 else 1.0) + queue.flush_s
        used = self._used / _SAMPLES
        # Let the speed decay slowly, because a moment without answers does not mean that the log has slowed.
        self._bytes_per_s = max(self._left / (now - self._looked), self._bytes_per_s * _FORGOTTEN)
        self._left, self._looked = 0, now
        slow, was_slow = waited > bound, self._was_slow
        self._was_slow = slow
        room = self.room
        if not slow:
            # Grow slowly while refused callers pause, because the queue is empty only until they all return.
            contended = self._lacked or now < self._all_back
            room *= self._growth(waited - queue.flush_s) if contended else _RECOVERY
        elif was_slow and used > LEAST_ROOM:
            # One slow period may be a pause of the disk or the machine, so the room shrinks only after two.
            # If little is in flight, the admitted requests are not the cause, and less room would not help.
            room = min(room, used * max(_MOST_CUT, bound / waited))
        self._resize(room)
        self._lacked = self._waiting > 0
        self._samples = 0
        self._late_s = self._used = 0.0
        if now >= self._next_pause:
            self._next_pause = now + 1.0
            self._adjust_pauses()

    def _growth(self, waited_s: float) -> float:
        """Return how much the room grows while the queue is short enough, and callers want more.

        Large requests pass the queue quickly and then wait for the followers. Once they keep the log busy,
        more of them add to that wait long before the queue shows an overload.
        """
        requests_are_large = self.bytes / self._max_bytes > self.calls / self._max_calls
        log_is_busy = self._max_bytes * self.room >= self._bytes_per_s * _BUSY_S
        requests_wait = waited_s > self._max_wait_s * _IDLE_WAIT_SHARE
        return _CAREFUL_GROWTH if requests_are_large and log_is_busy and requests_wait else _GROWTH

    def _resize(self, room: float) -> None:
        self.room = room = min(1.0, max(LEAST_ROOM, room))
        most = max(self._max_bytes * UNPROVEN_ROOM, self._bytes_per_s * _PROVEN_S)
        least = self._bytes_per_s * _BUSY_S
        size_bound = min(self._max_bytes, max(least, min(self._max_bytes * room, most)))
        self._most = {
            priority: (self._max_calls * room * share, size_bound * share)
            for priority, share in SHARES.items()
        }

    def _adjust_pauses(self) -> None:
        """Scale the pauses, so that refusals stay a small share of the served publishes."""
        affordable = max(1.0, self._served * _AFFORDABLE)
        for line in self._lines.values():
            change = min(8.0, max(0.5, line.refused / affordable))
            line.pause_s = min(_LONGEST_PAUSE_S, max(_FIRST_PAUSE_S, line.pause_s * change))
            line.refused = 0
        self._served = 0
