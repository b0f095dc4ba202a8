"""Chooses when a leader stores the acks for which nobody waits.

One log entry costs three brokers as much as delivering a few hundred records in batches. So all groups store
such acks at common *ticks*, and share an entry. With the default ``settle_delay``, a tick comes every 0.1 s::

    time  ack      stored at
    1.00  group A  at once, because the leader has been idle
    1.12  group B  1.5
    1.14  group C  1.5, in the same entry
    1.30  group B  1.5, in the same operation
    1.30  group A  1.7
"""

from __future__ import annotations

import math

#: A group with at least this many queued acks stores them at the next tick. They must not wait longer,
#: because they would show as lag, and a crash would redeliver their records.
FEW_RECORDS = 256

#: The following times are multiples of ``settle_delay``. This one lies between two ticks.
_TICK = 10
#: Few acks are stored at the first tick after this time. The write then has half a tick left to keep the
#: promise of ``_PROMISED``.
_WAIT = 35
_PROMISED = 50


class Spacing:
    """Spaces the operations of all groups of a leader. ``delay`` is the ``settle_delay``."""

    def __init__(self, delay: float) -> None:
        self._delay = delay
        self._idle_from = -math.inf

    def for_few(self, now: float) -> float:
        """Return when to store a group's few acks, of which the first has just come."""
        return now if now >= self._idle_from else self._tick_after(now + _WAIT * self._delay)

    def note_operation(self, now: float) -> float:
        """Note that a group stores its acks, and return when it may store many acks again."""
        self._idle_from = now + _PROMISED * self._delay
        return self._tick_after(now)

    def _tick_after(self, at: float) -> float:
        period = _TICK * self._delay
        # The small addend keeps a time that is itself a tick from being rounded down.
        return (int(at / period + 1e-6) + 1) * period if period else at
