"""Tells whether a limit keeps a handler's batch from filling, so that the batch must not wait ``max_wait``.

With ``batch=8`` and ``max_unacked=2``, the third record comes only after the call for the first two. With
``max_unacked=10``, the last two records do wait, because the end of the first call fills their batch.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from math import ceil

from holdfast.cluster.delivery.fetching.delivering import Delivering
from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.partition.fair_flow import FairFlow
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.leases import Holder


def cannot_fill(group: Delivering, holder: Holder, fetched: Fetched) -> bool:
    """Tell whether further records wait for the outcomes of a delivery that may not make a full batch."""
    size = holder.concurrency // holder.share.calls
    if size <= 1:
        return False
    flows = fetched.flows
    stopped = [flow for flow in flows if flow.awaits_outcomes]
    if not flows[0].is_serial:
        # The limit in bytes does not matter here, because it always admits a batch for each slot.
        return 0 < _held(holder, stopped) < size or _lacks_tenants(group, fetched, size)
    # A batch comes from one partition, but all partitions share the member's limit in bytes.
    is_crowded = holder.load.full(holder.in_flight) and _held(holder, flows[:1]) < holder.in_flight
    return is_crowded or any(_held(holder, [flow]) < size for flow in stopped)


def _held(holder: Holder, flows: Iterable[Flow]) -> int:
    """Return how many records of some flows a member holds."""
    return sum(it.end - it.first for flow in flows for it in flow.leases.of(holder))


def _lacks_tenants(group: Delivering, fetched: Fetched, size: int) -> bool:
    """Tell whether a delivery takes the last slot of a tenant with a backlog, and few other tenants wait.

    If the tenants that wait have enough slots to fill a batch in each member, their records will fill it.
    """
    if not (slots := group.definition.tenant_concurrency):
        return False
    at_limit = {
        tenant
        for picked in fetched.sparse
        if isinstance(flow := picked.flow, FairFlow)
        for tenant in map(flow.leases.tenant_at, picked.offsets)
        if not flow.limits.limiter.has_slot(tenant)
    }
    if not at_limit:
        return False
    enough, waiting = ceil(size * group.members / slots), set[int]()
    for queues in (it for f in group.busy_flows if isinstance(f, FairFlow) for it in (f.tenants, f.due)):
        waiting.update(islice(queues.waiting, enough))
        if len(waiting) >= enough:
            return False
    return not waiting.isdisjoint(at_limit)
