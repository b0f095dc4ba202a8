"""Connects the partitions of one group to the limiter of its tenants, which a named replay shares.

The group's leader applies the limits when it hands out records, so no member has to know of them.
"""

from __future__ import annotations

import math

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.limiter import LONGEST_STOP, Claimant, Limiter
from holdfast.cluster.delivery.partition.rates import Rate
from holdfast.cluster.group_definition import Definition

#: A suspect's turn lasts at least this many seconds while a member finishes its calls to run it alone.
_DRAIN_SECONDS = 10.0


class TenantLimits:
    """Holds what the gates of a group share.

    Attributes:
        freed: partitions in which tenants may go on; the group clears it when it wakes their members.
    """

    def __init__(self, limiter: Limiter, *, is_replay: bool = False) -> None:
        self.limiter = limiter
        self.claimant = Claimant(is_replay)
        self.freed: dict[PartitionKey, None] = {}
        self._kept: tuple[int, Gate] | None = None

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

    def holds_back(self, tenant: int) -> bool:
        """Tell whether a tenant is at a limit, even if no fetch has asked for its records since."""
        return self.limiter.holds_back(tenant)

    @property
    def waiting(self) -> list[int]:
        """Return the tenants whose records wait because of their limits."""
        return list(self.limiter.awaited_by(self.claimant))

    @property
    def has_waiting(self) -> bool:
        """Tell whether any record waits for a limit of its tenant."""
        return next(self.limiter.awaited_by(self.claimant), None) is not None

    def keep_turn(self, tenant: int, gate: Gate, needed: float) -> None:
        """Keep a tenant's turn for the suspect for which a member is reserved.

        Args:
            needed: the seconds in which that member should become empty. No turn is long enough for a member
                whose call hangs, so only a finite time justifies a longer stop of the tenant.
        """
        if self._kept != (tenant, gate):
            self.end_kept_turn()
        self._kept = tenant, gate
        gate.longest_turn = needed if LONGEST_STOP < needed < math.inf else LONGEST_STOP
        self.limiter.keep_turn(tenant, gate, _DRAIN_SECONDS)

    def end_kept_turn(self) -> None:
        """Let a tenant go on, because no member is reserved for its suspect any more."""
        if self._kept is not None:
            self.limiter.give_up(*self._kept)
            self._kept = None


class Gate(Claimant):
    """Admits one kind of a partition's records: first attempts, retries or suspects.

    Each gate stands in a tenant's line for itself. So the order in which a tenant's records get its limit
    depends neither on the member that asks first, nor on the order of that member's search.
    """

    def __init__(self, key: PartitionKey, limits: TenantLimits, *, is_retry: bool = False) -> None:
        self.key, self._limits, self._limiter = key, limits, limits.limiter
        self.is_replay, self.is_retry = limits.claimant.is_replay, is_retry
        self.is_patient = not self.is_replay  # Live records go first, so nothing waits long for a replay.

    @property
    def side(self) -> Claimant:
        return self._limits.claimant

    def allows(self, tenant: int) -> bool:
        """Tell whether a tenant's record may pass now."""
        return not self._limiter.is_on or self._limiter.room(tenant, self) > 0

    def admits(self, tenant: int) -> bool:
        """Tell whether a tenant's record may pass now, and join the tenant's line if it may not."""
        if self.allows(tenant):
            return True
        self._limiter.wait(tenant, self)
        return False

    def spend(self, tenant: int) -> None:
        """Count a record that has passed."""
        self._limiter.spend(tenant, self, not self.is_retry, self.is_retry)

    def resume(self, account: int) -> int:
        self._limits.freed[self.key] = None
        return 1


class SuspectsGate(Gate):
    """Admits a partition's suspects. Those of a replay are patient too, as they may need an empty member."""

    def __init__(self, key: PartitionKey, limits: TenantLimits) -> None:
        super().__init__(key, limits, is_retry=True)
        self.is_patient, self.longest_turn = True, LONGEST_STOP
