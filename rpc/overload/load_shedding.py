"""Load shedding: publishes that would wait too long are refused before anything is spent on them.

Two published methods work together. How much may be on its way into the log at once follows from the time
that requests wait in the queue: with more than 20 ms on average the broker is overloaded, as in WeChat's
DAGOR (Zhou et al., "Overload Control for Scaling WeChat Microservices", 2018), until they wait much less.
Whoever finds no room waits in a line that controlled delay keeps short, in the form that Facebook gave to
CoDel (Maurer, "Fail at Scale", 2015): up to 100 ms in a line that was empty a moment ago; up to 20 ms, or one
turn of the log, in one that never empties, and in any line of an overloaded broker.

Large requests take their time, which is no overload: there is room for what the log stores in 70 ms, and no
producer waits for requests of its own.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from holdfast.cluster.ports import EventSink
from holdfast.cluster.results import QueueTimes
from holdfast.common.priorities import Priority
from holdfast.errors import OverloadedError, UnavailableError
from holdfast.rpc.node.events import PublishShed

#: The part of the room that publishes of each priority may fill.
SHARES = {Priority.CRITICAL: 1.0, Priority.NORMAL: 0.8, Priority.BULK: 0.4}
#: The part that is left to critical ones, even while large requests of others fill more than their own.
_KEPT = SHARES[Priority.CRITICAL] - SHARES[Priority.NORMAL]
#: The least room, as a part of the configured bounds: 128 calls and 1.5 MiB by default. With less under way a
#: broker refuses nothing, however slow it is: entries of few operations would only make it slower.
LEAST_ROOM = 1 / 32
#: The part of the bytes that may be used before the log has shown how fast it is. All at once would delay
#: whatever comes after them, critical records too.
UNPROVEN_ROOM = 1 / 4
#: A line that has not been empty for so long stands; who finds one that does not waits so long, in seconds.
STANDING_S = 0.1

_SAMPLE_S = 0.02
_SAMPLES = 5
#: How fast the room changes, each 100 ms. Once nobody waits for room any more, the overload is over.
_MOST_CUT = 0.5
_GROWTH = 1.1
_CAREFUL_GROWTH = 1.01
_RECOVERY = 2.0
#: Once there is less room than usual, requests are to wait less than it takes to call a broker
#: overloaded: at the bound itself, those that are let in would take several times as long as usual.
_RELIEF = 0.7
#: What is left each time of the highest speed of the log.
_FORGOTTEN = 0.9
#: Normal publishes may always have in flight what the log stores in 70 ms. With less, each turn of the log
#: stores so little that its fixed cost lowers the throughput.
_BUSY_S = 0.07 / SHARES[Priority.NORMAL]
#: A broker whose requests wait for less than this part of the allowed time has capacity to spare.
_IDLE_WAIT_SHARE = 0.25
#: At most they have under way what the log stores in this time, or ``UNPROVEN_ROOM`` where that is more.
_PROVEN_S = 0.5
#: How long refused callers are told to stay away, in seconds.
_FIRST_PAUSE_S = 0.1
_LONGEST_PAUSE_S = 4.0
#: In a slow broker at least so many times what requests wait.
_WAITS = 10
#: Refused callers that may come back for each publish that is served. Refusals must not cost what they save:
#: a request without a reservation is read before it is refused.
_AFFORDABLE = 0.1
#: Refused callers are back after so many times the pause that they were asked for, at the latest.
_BACK = 1.5
#: Spreads the pauses of those who are refused together.
_GOLDEN = 0.618034


@dataclass(slots=True)
class Usage:
    """What one producer has on its way into the log, or all of a priority."""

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
    #: Its caller takes no refusals, and waits for as long as it takes.
    patient: bool
    turn: asyncio.Future[None]


class _Line:
    """Those of one priority that wait for room.

    Patient ones have a row of their own, and both rows take turns, each first come first served. In a common
    row a few hundred patient ones would keep out all others: these give up before they are in front.
    """

    __slots__ = ("_patients_turn", "_rows", "pause_s", "refused", "refused_until", "since")

    def __init__(self) -> None:
        #: The patient ones come second.
        self._rows: tuple[OrderedDict[_Waiter, None], OrderedDict[_Waiter, None]] = (
            OrderedDict(),
            OrderedDict(),
        )
        self._patients_turn = False
        #: When the log could have stored all requests of this priority that were refused.
        self.refused_until = 0.0
        #: When nobody waited last who gives up soon.
        self.since = 0.0
        #: How long those are told to stay away who waited too long, and how many that were lately.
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
        """Whoever is next."""
        return next(iter(self._rows[self._patients_turn] or self._rows[not self._patients_turn]))

    def served(self, waiter: _Waiter) -> None:
        """It has got room: now it is the other row's turn."""
        self._patients_turn = not waiter.patient


class LoadShedder:
    """Decides which publishes go on into the log; event loop only.

    Args:
        max_calls, max_bytes: on their way into the log at once, when the broker keeps up.
        max_wait_s: how long they may wait in a queue, on average.
        queue: tells how long operations waited for the log.
        emit: hears of refusals; None: nobody does.

    Attributes:
        calls, bytes: on their way into the log.
        room: part of the bounds that may be used now, ``LEAST_ROOM`` to 1.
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
        #: What critical publishes use of it.
        self._critical = Usage()
        self._lines = {priority: _Line() for priority in Priority}
        self._waiting = 0
        self._timer: asyncio.TimerHandle | None = None
        self._seen = QueueTimes()
        #: When there was nothing to do any more.
        self._idle_since = 0.0
        self._samples = 0
        self._late_s = 0.0
        #: How long requests waited lately.
        self._waited_s = 0.0
        #: They waited too long at the last look.
        self._was_slow = False
        #: When everybody who was refused is back.
        self._all_back = 0.0
        #: Somebody found no room since the last look.
        self._lacked = False
        self._used = 0.0
        self._next_pause = 0.0
        self._served = 0
        self._spread = 0.0
        #: Bytes that left since the last look, which was then, and what the log stores in a second.
        self._left = 0
        self._looked = 0.0
        self._bytes_per_s = 0.0
        self._resize(1.0)

    @property
    def waiting(self) -> int:
        """Publishes that wait for room."""
        return self._waiting

    @property
    def overloaded(self) -> bool:
        """Tell whether the limits are lowered, or publishes wait for capacity."""
        return self.room < 1.0 or self._lacked

    def enter(self, size: int, priority: Priority, own: Usage | None = None) -> bool:
        """Let a publish go on, which takes a ``leave``; False: there is no room, see ``wait``.

        Args:
            own: of its producer; None: not known.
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
        """``enter`` that waits for room.

        Args:
            own: as for ``enter``.
            timeout: seconds after which it is given up.
            refuse: the caller understands early refusals; others wait for as long as it takes.

        Raises:
            OverloadedError: it would wait too long; nothing was done.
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
            stands = now - line.since > STANDING_S
            # A room that has just shrunk must not cost critical records a pause.
            stands = stands or (self.room < 1.0 and priority is not Priority.CRITICAL)
            # Room comes once a turn of the log: who waits for less finds none, and others keep theirs.
            turn = min(STANDING_S, max(self._max_wait_s, self._waited_s))
            timeout = min(timeout, turn if stands else STANDING_S)
        timer = loop.call_later(timeout, self._give_up, waiter, priority)
        try:
            await waiter.turn
        except asyncio.CancelledError:
            if waiter in line:
                self._remove(waiter, priority)
                self._hand_out()
            elif not waiter.turn.cancelled() and waiter.turn.exception() is None:
                self.leave(size, priority, waiter.own)  # the turn had been given
            raise
        finally:
            timer.cancel()

    def leave(self, size: int, priority: Priority, own: Usage | None = None) -> None:
        """A publish is in the log, or was given up; the arguments are those of ``enter``."""
        self.calls -= 1
        self.bytes -= size
        if priority is Priority.CRITICAL:
            self._critical.remove(size)
        if own is not None:
            own.remove(size)
        self._left += size
        self._served += 1
        if self._waiting:
            self._hand_out()

    def cancel(self, size: int, priority: Priority, own: Usage | None = None) -> None:
        """Free capacity that was never used. Unlike ``leave``, this says nothing about the log's speed."""
        self.leave(size, priority, own)
        self._left -= size
        self._served -= 1

    def close(self) -> None:
        """Keep nobody waiting any more: the broker stops."""
        for line in self._lines.values():
            while line:
                waiter = line.first()
                line.remove(waiter)
                self._waiting -= 1
                if not waiter.turn.done():
                    waiter.turn.set_exception(UnavailableError("the broker is stopping; use another one"))

    # -- the line -----------------------------------------------------------------

    def _is_behind(self, priority: Priority) -> bool:
        """Whether others of this priority or a higher one wait already."""
        return any(self._lines[other] for other in Priority if other <= priority)

    def _let_in(self, size: int, priority: Priority, own: Usage) -> None:
        self.calls += 1
        self.bytes += size
        if priority is Priority.CRITICAL:
            self._critical.add(size)
        own.add(size)

    def _has_room(self, priority: Priority, own: Usage) -> bool:
        """Whether one more may go on, however large it is, beside what others have under way.

        Were large ones to wait until they fit, small ones would always be there before them.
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

    def _hand_out(self) -> None:
        for priority, line in self._lines.items():
            while line:
                waiter = line.first()
                if not self._has_room(priority, waiter.own):
                    return  # nor may lower ones pass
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
        self._hand_out()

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
            # It goes on growing while there is nothing to do.
            steps = (now - self._idle_since) / (_SAMPLES * _SAMPLE_S)
            self._resize(self.room * _RECOVERY ** min(steps, 100.0))
        self._timer = loop.call_later(_SAMPLE_S, self._sample, loop, now + _SAMPLE_S)

    def _sample(self, loop: asyncio.AbstractEventLoop, due: float) -> None:
        """Whatever has come in waits for the loop as long as this call has."""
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
        # An operation always waits for the write before its own.
        bound = self._max_wait_s * (_RELIEF if self.room < 1.0 else 1.0) + queue.flush_s
        used = self._used / _SAMPLES
        # A moment without answers does not mean that the log has become slower.
        self._bytes_per_s = max(self._left / (now - self._looked), self._bytes_per_s * _FORGOTTEN)
        self._left, self._looked = 0, now
        slow, was_slow = waited > bound, self._was_slow
        self._was_slow = slow
        room = self.room
        if not slow:
            # That nobody waits says little while many stay away: they come back together.
            contended = self._lacked or now < self._all_back
            room *= self._growth(waited - queue.flush_s) if contended else _RECOVERY
        elif was_slow and used > LEAST_ROOM:
            # A single slow moment is a pause of the disk or of the machine. And with little under way, it is
            # not what was let in that makes others wait: less room would refuse some, and help nobody.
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
        """Keep those who come back few."""
        affordable = max(1.0, self._served * _AFFORDABLE)
        for line in self._lines.values():
            change = min(8.0, max(0.5, line.refused / affordable))
            line.pause_s = min(_LONGEST_PAUSE_S, max(_FIRST_PAUSE_S, line.pause_s * change))
            line.refused = 0
        self._served = 0
