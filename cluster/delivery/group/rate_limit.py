"""Holds a group's deliveries to its ``rate_limit``. Records wait in the log, so waiting costs no attempt."""

from __future__ import annotations

import math

from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.partition.rates import Rate
from holdfast.cluster.names import live_group


class RateLimit:
    """Decides how many records a member may be sent under the group's rate.

    The leader keeps the history under the live group's name. So a named replay shares the rate, and neither a
    seek nor a restart of all members renews it.

    Attributes:
        wake_at: when the waiting members may go on. Until then no other member overtakes them.
        waiting: the members that the rate has refused, the longest-waiting first.
    """

    def __init__(self, state: GroupState) -> None:
        self.wake_at: float | None = None
        self.waiting: dict[Session, None] = {}
        self._state = state
        self._name = live_group(state.name)
        self._history = state.context.rates

    @property
    def _rate(self) -> Rate:
        return Rate.of(self._state.definition.rate_limit, self._state.definition.rate_limit_seconds)

    def available(self, now: float) -> int:
        """Return how many records the rate allows now. The group must have a rate."""
        rate, due = self._rate, self._history.due
        # Cap the wait at the time that one burst takes. The stored wait can exceed that time after the rate
        # was raised, or after the clock was set back.
        if due.get(self._name, now) > (latest := now + rate.burst * rate.interval):
            due[self._name] = latest
        if self.wake_at is not None:
            self.wake_at = min(self.wake_at, latest)
            return 0
        # The small margin prevents a loop in which a rounding error makes the timer fire just too early.
        spare = (now - self._history.time_of(self._name, rate, now) + 1e-7) / rate.interval
        return min(math.floor(spare) + 1, rate.burst)

    def is_used_up(self, now: float) -> bool:
        """Tell whether the group has a rate that holds records back now; safe from any thread."""
        return self.wake_at is not None or self._history.time_of(self._name, self._rate, now) > now

    def allowance(self, session: Session, now: float) -> int:
        """Return how many records a member may be sent now. A member that the rate refuses is woken later."""
        rate, holder = self._rate, session.holder
        slots = holder.credits
        # Limit the prefetch, because prefetched records would all start at once after a slow call. Exempt a
        # member that handles several ordered partitions in parallel: the records behind one slow call would
        # use up its limit, and leave its other slots idle.
        if holder.share.is_handler and (holder.concurrency == 1 or not self._state.owned):
            slots = min(slots, holder.concurrency + rate.burst - 1 - holder.in_flight)
        if slots > 0 and (available := self.available(now)) > 0:
            self.waiting.pop(session, None)
            return min(slots, available)
        if slots > 0:
            self.waiting[session] = None
            if self.wake_at is None:
                # Wake up when half a burst is available. That needs few wake-ups, and a late timer still does
                # not lower the rate.
                self.wake_at = self._history.time_of(self._name, rate, now, max(1, rate.burst // 2))
        return 0

    def sent(self, records: int, now: float) -> None:
        """Count delivered records against the rate."""
        self._history.spend(self._name, self._rate, now, records)

    def tick(self, now: float) -> None:
        """Wake the waiting members, in their order, if their time has come or the limit is gone."""
        if self.wake_at is not None and (self.wake_at <= now or not self._state.definition.rate_limit):
            self.wake_at = None
            for session in list(self.waiting):
                session.notify()
