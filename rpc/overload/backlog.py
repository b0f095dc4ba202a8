"""Decides how long a publish is held up by the groups that are behind in its topic.

The lag of a group follows from replicated rows. So each broker judges by itself what it is asked to publish,
and a new leader knows as much as the old one. What a broker does not know holds nobody up.

Pauses grow by factors with the share of a limit that is used. Whatever the pace of producers and consumers
is, there is a share at which the one keeps to the other, and the backlog stays there.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import NamedTuple

from holdfast.cluster.delivery.log.backlog import BacklogReading
from holdfast.cluster.ports import Clock, EventSink
from holdfast.common.priorities import priority_of
from holdfast.errors import HoldfastError, OverloadedError
from holdfast.rpc.node.events import PublishShed
from holdfast.rpc.overload.backlog_watch import LONGEST_PAUSE_MS, SLOW_FROM, WatchedTopic
from holdfast.rpc.overload.waiting import WaitingRoom
from holdfast.storage import topics
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.port import Store
from holdfast.storage.topics import TopicRow

#: One step reads this many rows, in about 2 ms. Reading may take ``_SHARE`` of the event loop's time.
_ROWS = 100
_SHARE = 0.05
_ALL_ROWS = 1 << 62
#: A waiting publish checks at this interval whether it may continue.
_AGAIN_S = 0.25
#: A transaction that consumes records is delayed for at most this long.
LONGEST_HOLD_S = 5.0
#: The guard forgets a topic to which nobody has published for this long.
_FORGOTTEN_S = 600.0


class Pressure(NamedTuple):
    """Says whether a producer must pause, or is refused.

    Attributes:
        pause_ms: how long it is to wait before it sends more.
        refusal: the error for a producer that handles refusals, or None if its records are accepted.
        group: the group that has used most of its limit.
    """

    pause_ms: int
    refusal: OverloadedError | None = None
    group: str = ""


class Backlogs:
    """Holds up publishes to topics that limit the backlogs of groups; for one event loop.

    Args:
        store: read in short snapshots.
        max_calls, max_bytes: requests that wait here, of producers that do not take refusals. They share the
            room of all publishes with those to other topics, and must not fill it.
        emit: hears of refusals; None: nobody does.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        *,
        max_calls: int = 1_000,
        max_bytes: int = 16 << 20,
        emit: EventSink | None = None,
        sleep: Callable[[float], Awaitable[None]] | None = None,
    ) -> None:
        self._emit = emit
        self._store = store
        self.clock = clock
        self._room = WaitingRoom(max_calls, max_bytes)
        self._sleep = sleep or self._room.sleep
        #: This counts the delayed transactions by (consuming group, group whose backlog delays them).
        self._waits = Counter[tuple[str, str]]()
        #: The keys are topic ids.
        self._watched: dict[int, WatchedTopic] = {}

    def close(self) -> None:
        """Keep nobody waiting any more: the broker stops."""
        self._room.close()

    async def admit(self, topic: TopicRow, size: int, timeout: float, *, takes_refusals: bool) -> int:
        """Let a publish go on, now or later, and return the pause to ask its producer for, in milliseconds.

        Producers that do not take refusals know no pauses either: they are kept waiting instead.

        Args:
            size: of the request, in bytes.
            timeout: seconds that it may be kept waiting.

        Raises:
            OverloadedError: a group is as far behind as it may be; nothing was done.
            UnavailableError: the broker is stopping.
        """
        try:
            return await self._admit(topic, size, timeout, takes_refusals=takes_refusals)
        except OverloadedError as error:
            if self._emit is not None:
                self._emit(PublishShed(priority_of(topic.priority).word, "backlog", error.message))
            raise

    async def _admit(self, topic: TopicRow, size: int, timeout: float, *, takes_refusals: bool) -> int:
        pressure = self.ask(topic)
        if pressure is None:
            return 0
        if takes_refusals:
            if pressure.refusal is not None:
                raise pressure.refusal
            return pressure.pause_ms
        if self._room.fits(size):
            with self._room.hold(size):
                await self._hold(topic, pressure, timeout)
        elif pressure.refusal is not None:
            raise pressure.refusal
        return 0

    async def slow_down(self, topic: TopicRow, size: int, timeout: float, consumers: Collection[str]) -> None:
        """Hold a transaction that consumes for these groups, for a bounded time, and never refuse it.

        A refusal would cost its records an attempt. The limits of groups that depend on the transaction do
        not hold it: these are its own groups, and groups whose transactions are waiting for them.

        Raises:
            UnavailableError: the broker is stopping.
        """
        exempt = set(consumers)
        while more := {waiter for waiter, awaited in self._waits if awaited in exempt} - exempt:
            exempt |= more
        pressure = self.ask(topic, exempt)
        if pressure is None or not self._room.fits(size):
            return
        waits = Counter((group, pressure.group) for group in consumers)
        self._waits += waits
        try:
            with self._room.hold(size), suppress(OverloadedError):
                await self._hold(topic, pressure, min(timeout, LONGEST_HOLD_S), exempt)
        finally:
            self._waits -= waits

    async def _hold(
        self, topic: TopicRow, pressure: Pressure, timeout: float, exempt: Collection[str] = ()
    ) -> None:
        deadline = self.clock.monotonic() + timeout
        while pressure.refusal is not None:
            left = deadline - self.clock.monotonic()
            if left <= 0:
                raise pressure.refusal
            await self._sleep(min(_AGAIN_S, left))
            self._room.check_open()
            with self._store.read() as reader:
                # Read the topic again, because an operator may have raised its limits meanwhile.
                now = topics.read(reader, topic.id)
            again = None if now is None else self.ask(now, exempt)
            if again is None:
                return
            pressure = again
        # Pause for at most half of the remaining time, because the transaction still has to be stored.
        left = deadline - self.clock.monotonic()
        await self._sleep(min(pressure.pause_ms / 1_000, max(0.0, left / 2)))

    def add(self, topic: TopicRow, records: int) -> None:
        """Take note of records that are on their way: they count until they are stored and read."""
        watched = self._watched.get(topic.id)
        if watched is not None:
            watched.added += records

    def ask(self, topic: TopicRow, exempt: Collection[str] = ()) -> Pressure | None:
        """Judge a publish by the limits of all groups but the exempt ones; None: nothing holds it up."""
        if not topic.backlog:
            return None
        now = self.clock.monotonic()
        watched = self._watched.get(topic.id)
        if watched is None or watched.topic.backlog != topic.backlog:
            watched = self._watch(topic, now)
        watched.asked_at = now
        use = watched.use(now, exempt)
        if watched.is_stale(now, use):
            self._read(watched)
            use = watched.use(now, exempt)
        if use.group is None or use.expected < SLOW_FROM:
            return None
        refusal = watched.refusal(use.group, now) if use.share >= 1.0 else None
        return Pressure(pause_ms(use.expected), refusal, use.group.limit.group)

    def _watch(self, topic: TopicRow, now: float) -> WatchedTopic:
        old = [key for key, each in self._watched.items() if now - each.asked_at > _FORGOTTEN_S]
        for key in old:
            del self._watched[key]
        watched = self._watched[topic.id] = WatchedTopic(topic)
        return watched

    def _read(self, watched: WatchedTopic) -> None:
        """Read a bounded number of rows; of what has more the rest is read later, and counts then."""
        started = self.clock.monotonic()
        reading = watched.reading = watched.reading or BacklogReading(watched.topic)
        try:
            done = self._step(reading, _ROWS)
        except NotLoadedError:
            # The last reading stays in force while a thread waits for the disk.
            rest = asyncio.get_running_loop().run_in_executor(None, self._step, reading, _ALL_ROWS)
            rest.add_done_callback(lambda _: self._take(watched, reading))
            return
        now = self.clock.monotonic()
        watched.next_at = now + (now - started) / _SHARE
        if done:
            self._take(watched, reading)
        elif self._watched.get(watched.topic.id) is watched:
            # Continue on a timer, because refused producers may not come back soon to trigger the next step.
            asyncio.get_running_loop().call_later(watched.next_at - now, self._read, watched)

    def _step(self, reading: BacklogReading, rows: int) -> bool:
        try:
            with self._store.read() as reader:
                return reading.step(reader, rows)
        except NotLoadedError:
            raise
        except HoldfastError:
            # Assume no backlog. Either the store is closing, or a damaged row awaits repair by the scrub.
            reading.found = []
            return True

    def _take(self, watched: WatchedTopic, reading: BacklogReading) -> None:
        watched.reading = None
        watched.take(reading.found, self.clock.monotonic())


def pause_ms(used: float) -> int:
    """Return how long a producer is to pause: 1 ms when half of a limit is used, a second at its end."""
    if used < SLOW_FROM:
        return 0
    return round(math.pow(LONGEST_PAUSE_MS, min(1.0, (used - SLOW_FROM) / (1.0 - SLOW_FROM))))
