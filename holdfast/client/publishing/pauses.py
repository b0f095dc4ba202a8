"""Tracks the pauses in publishing that brokers have asked for. No I/O, no clock of its own."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.client.transport.backoff import longest_wait
from holdfast.common.backoff import doubled
from holdfast.errors import OverloadedError

#: A topic's pause doubles with each refusal, from twice ``_FIRST`` up to ``_LONGEST``, even if the broker
#: asks for less. Refusals are costly, because each one also fails the later requests of the stream.
_FIRST = 0.05
_LONGEST = 2.0
#: If a broker asks for a pause longer than this, a quota is exceeded. With ``when_refused="fail"``, the
#: client treats such a pause as a refusal.
_LONG_HINT_MS = 1_000
#: An event loop's timer may fire this many seconds early.
_EARLY = 0.002


class Pauses:
    """Tracks the pauses and refusals of each topic.

    Args:
        now: returns the time in seconds.
        jitter: returns a number from 0 to 1, so that refused producers do not all retry together.
    """

    def __init__(self, now: Callable[[], float], jitter: Callable[[], float]) -> None:
        self._now = now
        self._jitter = jitter
        #: The end of each topic's pause. The empty name stands for all topics.
        self._until: dict[str, float] = {}
        self._refusals: dict[str, tuple[float, OverloadedError]] = {}
        #: The number of consecutive refusals of each topic.
        self.rows: dict[str, int] = {}
        #: The topics whose last answer from a broker was a refusal or asked for a pause.
        self.throttled: set[str] = set()
        #: The number of refusals, and the total seconds of all pauses.
        self.refused_count = 0
        self.seconds = 0.0

    def hint(self, topic: str, pause_ms: int) -> float:
        """Pause a topic because the broker is near a limit, and return the seconds to wait."""
        wait = self._pause(topic, longest_wait(pause_ms))
        if pause_ms > _LONG_HINT_MS:
            asked = f"the broker has asked for a pause of {pause_ms} ms in publishes to topic {topic}"
            self._refusals[topic] = (self._until[topic], OverloadedError(asked, metadata={"topic": topic}))
        return wait

    def refused(self, error: OverloadedError) -> float:
        """Pause the refused topic, or all topics, and return the seconds to wait."""
        self.refused_count += 1
        topic = scope(error)
        wait = longest_wait(error.retry_after_ms)
        if topic:
            row = self.rows[topic] = self.rows.get(topic, 0) + 1
            wait = max(wait, doubled(_FIRST, _LONGEST, times=row))
        wait = self._pause(topic, wait * (1 + self._jitter() / 2))
        self._refusals[topic] = (self._until[topic], error)
        return wait

    def prolong(self, error: OverloadedError, seconds: float) -> None:
        """Make the pause after a refusal last at least ``seconds`` from now."""
        topic = scope(error)
        self._pause(topic, seconds)
        self._refusals[topic] = (self._until[topic], error)

    def served(self, topic: str) -> None:
        """Note that the broker has accepted records of the topic."""
        self.rows.pop(topic, None)
        self.throttled.discard(topic)

    def left(self, topic: str) -> float:
        """Return the seconds until the topic's records may be sent, or 0 if it is not paused."""
        if not self._until:
            return 0.0
        now = self._now()
        for name in [name for name, until in self._until.items() if until <= now + _EARLY]:
            del self._until[name]
            self._refusals.pop(name, None)
        return max(self._until.get(topic, now), self._until.get("", now)) - now

    def refusal(self, topic: str) -> OverloadedError | None:
        """Return the refusal that still applies to a topic, with the remaining wait, or None."""
        if not self._refusals or not self.left(topic):
            return None
        now = self._now()
        for name in (topic, ""):
            if name in self._refusals:
                until, error = self._refusals[name]
                left_ms = max(1, round((until - now) * 1000))
                return type(error)(error.message, metadata=error.metadata, retry_after_ms=left_ms)
        return None

    def _pause(self, topic: str, seconds: float) -> float:
        if topic:
            self.throttled.add(topic)
        now = self._now()
        before = max(self._until.get(topic, now), now)
        self._until[topic] = until = max(now + seconds, before)
        self.seconds += until - before
        return until - now


def scope(error: OverloadedError) -> str:
    """Return the topic that a refusal concerns, or an empty string if it concerns all topics."""
    return error.metadata.get("topic", "")
