"""Makes the flow that fits a group's ordering."""

from __future__ import annotations

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.fair_flow import FairFlow
from holdfast.cluster.delivery.partition.flow import Flow
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.ordered_flow import OrderedFlow
from holdfast.cluster.delivery.partition.tenant_limits import TenantLimits
from holdfast.cluster.delivery.partition.unordered_flow import UnorderedFlow
from holdfast.cluster.group_definition import Definition, Ordering


def open_flow(
    key: PartitionKey, topic: str, definition: Definition, limits: TenantLimits | None = None
) -> Flow:
    """Make an empty flow of a group of this definition; ``load`` fills it.

    Args:
        limits: the tenant limits that the group's partitions share. With None, the flow gets its own.
    """
    if definition.fair_by:
        return FairFlow(key, topic, definition, limits or TenantLimits.of(definition))
    if definition.ordering == Ordering.KEY:
        return KeyedFlow(key, topic, definition)
    if definition.ordering == Ordering.NONE:
        return UnorderedFlow(key, topic, definition)
    return OrderedFlow(key, topic, definition)
