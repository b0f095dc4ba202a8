"""Connects the partitions of one group to the limiter of its tenants, which a named replay shares.

The group's leader applies the limits when it hands out records, so no member has to know of them.
"""

from __future__ import annotations

from typing import Protocol

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.limiter import UNLIMITED, Claimant, Limiter
from holdfast.cluster.delivery.partition.rates import Rate
from holdfast.cluster.group_definition import Definition


class Waits(Protocol):
    """Describes a partition's queue that waits for a tenant to come under its limits."""

    key: PartitionKey

    def resume(self, tenant: int) -> None:
        """Resume delivering the records of a tenant."""
        ...


class TenantLimits:
    """Asks the limiter for all partitions of a group, and resumes their queues when a tenant may go on.

    Attributes:
        freed: partitions in which tenants may go on; the group clears it when it wakes their members.
    """

    def __init__(self, limiter: Limiter, *, is_replay: bool = False) -> None:
        self.limiter = limiter
        self.claimant = Claimant(is_replay, self.resume)
        self.freed: dict[PartitionKey, None] = {}
        self._waits: dict[int, dict[Waits, None]] = {}

    @classmethod
    def of(cls, definition: Definition) -> TenantLimits:
        """Return the limits of a definition, with a limiter that no other group shares."""
        limits = cls(Limiter())
        limits.redefine(definition)
        return limits

    def redefine(self, definition: Definition) -> None:
        """Apply the limits of a definition."""
        rate = Rate.of(definition.tenant_rate, definition.tenant_rate_seconds)
        self.limiter.redefine(rate, definition.tenant_concurrency)

    def allows(self, tenant: int) -> bool:
        """Tell whether a tenant may have another record now."""
        return not self.limiter.is_on or self.limiter.room(tenant, self.claimant) > 0

    def holds_back(self, tenant: int) -> bool:
        """Tell whether a tenant is at a limit, even if no fetch has asked for its records since."""
        return tenant in self._waits or not self.allows(tenant)

    def wait(self, tenant: int, queue: Waits) -> None:
        """Register a queue to be resumed when a tenant that is at its limit may go on."""
        self._waits.setdefault(tenant, {})[queue] = None
        self.limiter.wait(tenant, self.claimant)

    @property
    def waiting(self) -> list[int]:
        """Return the tenants whose records wait because of their limits."""
        return list(self._waits)

    def resume(self, tenant: int) -> int:
        """Resume every queue that waits for a tenant; see ``Claimant``."""
        for queue in self._waits.pop(tenant, ()):
            queue.resume(tenant)
            self.freed[queue.key] = None
        return UNLIMITED
