"""Leases of a group with tenants: each counts for its tenant as long as it lasts."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.cluster.delivery.log.keys import NOBODY, tenant_of_queue
from holdfast.cluster.delivery.partition.leases import Holder, Lease, RecordLeases
from holdfast.cluster.delivery.partition.tenant_limits import TenantLimits


class TenantLeases(RecordLeases):
    """``RecordLeases`` that know whose records they are of.

    Args:
        limits: of the group.

    Attributes:
        met: tenants of records that are about to be held, and have no queue that says it.
    """

    __slots__ = ("_tenants", "limits", "met")

    def __init__(self, limits: TenantLimits) -> None:
        super().__init__()
        self.limits = limits
        self._tenants: dict[int, int] = {}
        self.met: dict[int, int] = {}

    def add(self, holder: Holder, offset: int, lease: int, queue_id: int) -> None:
        """See ``RecordLeases``."""
        self.add_of(
            self.met.pop(offset, 0) or tenant_of_queue(queue_id) or NOBODY, holder, offset, lease, queue_id
        )

    def add_of(self, tenant: int, holder: Holder, offset: int, lease: int, queue_id: int) -> None:
        """Hand out a record of a tenant that nobody holds."""
        super().add(holder, offset, lease, queue_id)
        self._tenants[offset] = tenant
        self.limits.begin(tenant)

    def take(self, holder: Holder, lease: int, first: int, end: int) -> list[Lease]:
        """See ``Leases``."""
        return [self.count_ended(it) for it in super().take(holder, lease, first, end)]

    def drop(self, holder: Holder) -> list[Lease]:
        """See ``Leases``."""
        return [self.count_ended(it) for it in super().drop(holder)]

    def restore(self, lease: Lease) -> None:
        """See ``Leases``."""
        if lease.tenant:
            self.add_of(lease.tenant, lease.holder, lease.first, lease.lease, lease.queue_id)
        else:
            super().restore(lease)

    def __iter__(self) -> Iterator[Lease]:
        for lease in super().__iter__():
            yield lease._replace(tenant=self._tenants[lease.first])

    def count_ended(self, lease: Lease) -> Lease:
        """Take an ended lease off its tenant's count, and return it with the tenant filled in."""
        tenant = self._tenants.pop(lease.first)
        self.limits.end(tenant)
        return lease._replace(tenant=tenant)
