"""Provides one reading of the state of a broker."""

from __future__ import annotations

from holdfast.rpc.telemetry import gauges
from holdfast.rpc.telemetry.gauges import BrokerGauges, GroupMembers, GroupsMoment, TopicSize, TopicsMoment

NOW = BrokerGauges(
    is_leader=True, term=4, commit_index=17, applied_index=16, log_end_index=18, pending_proposals=0,
    inflight_bytes=0, data_bytes=1000, quota_bytes=2000, disk_free_bytes=3000, has_room=True, has_leader=True,
    groups=GroupsMoment(members=(GroupMembers("billing", 0),), dead=(gauges.DeadLetters("orders.dead", 4),)),
    topics=TopicsMoment((TopicSize("orders", 100),)),
)  # fmt: skip
