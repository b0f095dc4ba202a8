"""Enforces each tenant's concurrency and rate limits across all members and partitions of a group.

The group's leader applies the limits when it hands out records, so no member has to know of them.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Protocol

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.rates import MOST_RATED, Rate, RateHistory
from holdfast.cluster.group_definition import Definition

#: If the time goes back by more than this many seconds, the clock counts as reset.
_CLOCK_SET_BACK = 1.0
#: After a retry, a tenant's first attempts have priority for at most this many seconds.
_MAX_YIELD = 60.0


class Waits(Protocol):
    """Describes a partition's queue that waits for a tenant to come under its limits."""

    key: PartitionKey

    def resume(self, tenant: int) -> None:
        """Resume delivering the records of a tenant."""
        ...


class TenantLimits:
    """Counts each tenant's leased records, and decides whether it may have another.

    Attributes:
        now: monotonic seconds, see ``set_time``.
        out: records that each tenant has with members and transactions.
        freed: partitions in which tenants may go on; the group clears it when it wakes their members.
    """

    def __init__(self, definition: Definition) -> None:
        self.now = 0.0
        self.out: dict[int, int] = {}
        self.freed: dict[PartitionKey, None] = {}
        self._history = RateHistory()
        self._waits: dict[int, dict[Waits, None]] = {}
        self._times: list[tuple[float, int]] = []
        #: This maps each tenant to the start of its last retry, and to the time until which its new records
        #: go before retries.
        self._retried: dict[int, tuple[float, float | None]] = {}
        self._served = 0.0  # The last record was delivered at this time.
        self.redefine(definition)

    def redefine(self, definition: Definition) -> None:
        """Apply the limits of a definition, and have waiting tenants checked again."""
        #: How many records a tenant may have leased at once, or 0 for no limit.
        self.concurrency = definition.tenant_concurrency
        self._rate = Rate.of(definition.tenant_rate, definition.tenant_rate_seconds)
        for tenant in list(self._waits):
            self.wake(tenant)
        if not definition.tenant_rate:
            self._history.due.clear()

    def set_time(self, now: float) -> None:
        """Set the current time; if the clock was set back, forget the rate history, which would be wrong."""
        if now < self.now - _CLOCK_SET_BACK:
            self._history.due.clear()
            for tenant in list(self._waits):
                self.wake(tenant)
        self.now = now

    # -- who may have a record ------------------------------------------------

    def allows(self, tenant: int) -> bool:
        """Tell whether a tenant may have another record now."""
        return self.has_slot(tenant) and (not self._rate.interval or self._time_of(tenant) <= self.now)

    def has_slot(self, tenant: int) -> bool:
        """Tell whether a tenant is below its concurrency limit."""
        return not self.concurrency or self.out.get(tenant, 0) < self.concurrency

    def spend(self, tenant: int) -> None:
        """Count a delivered record against its tenant's rate."""
        if self._rate.interval:
            self._served = self.now
            self._history.spend(tenant, self._rate, self.now)

    def spend_on_retry(self, tenant: int) -> None:
        """Count a delivered retry against its tenant's rate, and against its share of the tenant's limits."""
        self.spend(tenant)
        if len(self._retried) >= MOST_RATED:
            self._retried.clear()
        if self.concurrency or self._rate.interval:
            self._retried[tenant] = self.now, None

    def holds_retries(self, tenant: int) -> bool:
        """Tell whether a tenant's waiting first attempts go first: for as long as its last retry took."""
        began, until = self._retried.get(tenant, (0.0, 0.0))
        if until is None:
            until = self.now + min(self.now - began, _MAX_YIELD)
            self._retried[tenant] = began, until
        return self.now < until

    def begin(self, tenant: int) -> None:
        """Count one more leased record for a tenant."""
        self.out[tenant] = self.out.get(tenant, 0) + 1

    def end(self, tenant: int) -> None:
        """Count one leased record less for a tenant, and wake it if it waited for that."""
        left = self.out[tenant] - 1
        if left:
            self.out[tenant] = left
        else:
            del self.out[tenant]
        if tenant in self._waits and self.has_slot(tenant):
            self.wake(tenant)

    # -- who waits --------------------------------------------------------------

    def wait(self, tenant: int, queue: Waits) -> None:
        """Register a queue to be resumed when a tenant that is at its limit may go on."""
        known = self._waits.setdefault(tenant, {})
        if self.has_slot(tenant) and not known:
            heappush(self._times, (self._time_of(tenant), tenant))
        known[queue] = None

    @property
    def waiting(self) -> list[int]:
        """Return the tenants whose records wait because of their limits."""
        return list(self._waits)

    def tick(self, now: float) -> None:
        """Wake the tenants whose rate allows another record by now."""
        self.set_time(now)
        while self._times and self._times[0][0] <= now:
            tenant = heappop(self._times)[1]
            if tenant in self._waits and self.has_slot(tenant):
                self.wake(tenant)

    def next_time(self) -> float | None:
        """Return when to call ``tick`` next; None if no tenant waits for its rate."""
        while self._times and self._times[0][1] not in self._waits:
            heappop(self._times)
        return self._times[0][0] if self._times else None

    def lasts_until(self) -> float:
        """Return the time until which the rate history has to be kept."""
        return self._served + self._rate.burst * self._rate.interval if self._history.due else 0.0

    def _time_of(self, tenant: int) -> float:
        """Return the time at which a tenant's rate allows its next record."""
        return self._history.time_of(tenant, self._rate, self.now)

    def wake(self, tenant: int) -> None:
        """Resume every queue that waits for a tenant."""
        for queue in self._waits.pop(tenant):
            queue.resume(tenant)
            self.freed[queue.key] = None
