"""For how long topics send nothing, because a broker has asked for it. No I/O, no clock of its own."""

from __future__ import annotations

from collections.abc import Callable

from holdfast.client.transport.backoff import longest_wait
from holdfast.errors import OverloadedError

#: A topic that is refused several times in a row is tried less and less often, whatever the hint: each
#: refusal also ends the stream for the requests behind it. Seconds.
_FIRST = 0.05
_LONGEST = 2.0
#: A longer hint counts as a refusal for callers that chose to fail at once: their quota is overdrawn.
_LONG_HINT_MS = 1_000
#: Timers of event loops may fire so much early, in seconds.
_EARLY = 0.002


class Pauses:
    """What brokers have asked a producer for.

    Args:
        now: seconds of any clock.
        jitter: 0 to 1; producers that are refused together do not come back together.
    """

    def __init__(self, now: Callable[[], float], jitter: Callable[[], float]) -> None:
        self._now = now
        self._jitter = jitter
        #: By topic; an empty name stands for all.
        self._until: dict[str, float] = {}
        self._refusals: dict[str, tuple[float, OverloadedError]] = {}
        #: How often in a row a topic was refused.
        self.rows: dict[str, int] = {}
        #: Topics whose last answer from a broker was a refusal, or asked for a pause.
        self.throttled: set[str] = set()
        #: How many refusals there were, and the seconds that all pauses together were to last.
        self.refused_count = 0
        self.seconds = 0.0

    def hint(self, topic: str, pause_ms: int) -> float:
        """The broker is near a bound: nothing more of the topic leaves for so long; seconds."""
        wait = self._pause(topic, longest_wait(pause_ms))
        if pause_ms > _LONG_HINT_MS:
            asked = f"the broker has asked for a pause of {pause_ms} ms in publishes to topic {topic}"
            self._refusals[topic] = (self._until[topic], OverloadedError(asked, metadata={"topic": topic}))
        return wait

    def refused(self, error: OverloadedError) -> float:
        """The broker has refused records of a topic, or of all; the seconds until it may be asked again."""
        self.refused_count += 1
        topic = scope(error)
        wait = longest_wait(error.retry_after_ms)
        if topic:
            row = self.rows[topic] = self.rows.get(topic, 0) + 1
            wait = max(wait, min(_FIRST * 2 ** min(row, 16), _LONGEST))
        wait = self._pause(topic, wait * (1 + self._jitter() / 2))
        self._refusals[topic] = (self._until[topic], error)
        return wait

    def prolong(self, error: OverloadedError, seconds: float) -> None:
        """Make the pause after a refusal last at least so many seconds from now."""
        topic = scope(error)
        self._pause(topic, seconds)
        self._refusals[topic] = (self._until[topic], error)

    def served(self, topic: str) -> None:
        """The broker has taken records of the topic."""
        self.rows.pop(topic, None)
        self.throttled.discard(topic)

    def left(self, topic: str) -> float:
        """Seconds until records of the topic may leave; 0: they may now."""
        if not self._until:
            return 0.0
        now = self._now()
        for name in [name for name, until in self._until.items() if until <= now + _EARLY]:
            del self._until[name]
            self._refusals.pop(name, None)
        return max(self._until.get(topic, now), self._until.get("", now)) - now

    def refusal(self, topic: str) -> OverloadedError | None:
        """Why records of the topic would be refused now, with the time that is left."""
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
    """The topic that a refusal is about; empty: the broker has no room for any."""
    return error.metadata.get("topic", "")
