"""Holdfast: a fault-tolerant event bus.

::

    import asyncio, holdfast

    async def main():
        async with holdfast.connect("127.0.0.1:7450") as bus:
            await bus.create_topic("orders", partitions=3, if_not_exists=True)
            await bus.publish("orders", b"paid 12.30", key="customer-7")
            async for record in bus.replay("orders"):
                print(record.offset, record.key, record.value)

    asyncio.run(main())
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from holdfast import errors as errors
    from holdfast.client.appender import Appender, NewRecord
    from holdfast.client.blocking.client import SyncClient, SyncSubscription, connect_sync
    from holdfast.client.blocking.membership import SyncMembership
    from holdfast.client.blocking.table import SyncTable
    from holdfast.client.blocking.timed import TimedIterator
    from holdfast.client.blocking.transaction import SyncTransaction
    from holdfast.client.calls.dead_letter_requests import (
        DeadLetter,
        DeadLetterFilter,
        DiscardResult,
        RedriveResult,
    )
    from holdfast.client.calls.lag import PartitionLag
    from holdfast.client.calls.quotas import Quota
    from holdfast.client.client import Client, connect
    from holdfast.client.consuming.consumer import Subscription
    from holdfast.client.consuming.membership import Membership
    from holdfast.client.handlers.definition.breaker import Breaker
    from holdfast.client.handlers.definition.context import Context
    from holdfast.client.handlers.definition.subscriber import Handler, subscriber
    from holdfast.client.model.access import AccessCheck, Grant, TokenInfo
    from holdfast.client.model.archive import (
        ArchiveDamage,
        ArchivedTopic,
        ArchiveGap,
        ArchiveReport,
        ArchiveStatus,
        DamagedObject,
    )
    from holdfast.client.model.backlog import BacklogLimit, GroupBacklog
    from holdfast.client.model.bookmark import Bookmark
    from holdfast.client.model.changes import Change
    from holdfast.client.model.cluster_health import BrokerHealth, ClusterHealth
    from holdfast.client.model.compaction import CompactionProgress
    from holdfast.client.model.cut import Cut
    from holdfast.client.model.erasure import Erased
    from holdfast.client.model.events import (
        AckRefused,
        Assigned,
        Committed,
        Disconnected,
        Lost,
        Paused,
        Recalled,
        Revoking,
        SubscriptionEvent,
        TopicMissing,
        Welcomed,
    )
    from holdfast.client.model.failed_counts import ResolvedRecords, RestoredCount
    from holdfast.client.model.failed_places import FailedPlaces
    from holdfast.client.model.group_diagnosis import GroupDiagnosis, PartitionStop
    from holdfast.client.model.groups import (
        FoundRecord,
        GroupDefinition,
        GroupInfo,
        GroupMember,
        GroupPartition,
        RecordInGroup,
        Resolved,
        RetryingRecord,
    )
    from holdfast.client.model.handler_errors import ParkRecord, PayloadError, RejectRecord, RetryLater
    from holdfast.client.model.health import ClientHealth
    from holdfast.client.model.monitoring import (
        Activity,
        ActivitySample,
        Election,
        GroupSummary,
        StuckRecord,
        Summary,
        TopicSummary,
    )
    from holdfast.client.model.payloads import decoder_for
    from holdfast.client.model.received import Nack, Received, ReceivedList
    from holdfast.client.model.replays import ReplayInfo
    from holdfast.client.model.retry import Retry
    from holdfast.client.model.routes import RecordInRoute, RouteInfo, RouteRepair, RouteTrial, RouteVerdict
    from holdfast.client.model.schemas import SchemaInfo, SchemaProblem, SchemaReport
    from holdfast.client.model.timers import Delayed, ScheduleInfo
    from holdfast.client.model.types import (
        Ack,
        Batch,
        BatchAck,
        ClusterInfo,
        MemberInfo,
        PartitionDigest,
        PartitionInfo,
        PublishSummary,
        Record,
        TopicInfo,
    )
    from holdfast.client.model.verdict import Outcome, Verdict
    from holdfast.client.model.withdrawal import Withdrawal
    from holdfast.client.options import ClientOptions
    from holdfast.client.publishing.commit import TransactionResult
    from holdfast.client.publishing.transaction import Transaction
    from holdfast.client.tables.table import Table
    from holdfast.common.group_position import GroupPosition
    from holdfast.common.worker_states import WorkerState, WorkerStatus
    from holdfast.conditions import Condition
    from holdfast.errors import *  # noqa: F403
    from holdfast.errors import HoldfastError

#: Maps the public names to their modules. Each name is imported on first use, so that brokers and commands do
#: not spend time on imports that they do not need.
_HOMES = {
    "client.appender": ("Appender", "NewRecord"),
    "client.model.access": ("AccessCheck", "Grant", "TokenInfo"),
    "client.model.backlog": ("BacklogLimit", "GroupBacklog"),
    "client.model.changes": ("Change",),
    "client.model.compaction": ("CompactionProgress",),
    "client.model.bookmark": ("Bookmark",),
    "client.model.cut": ("Cut",),
    "common.group_position": ("GroupPosition",),
    "client.tables.table": ("Table",),
    "client.blocking.table": ("SyncTable",),
    "client.blocking.timed": ("TimedIterator",),
    "client.client": ("Client", "connect"),
    "client.consuming.consumer": ("Subscription",),
    "client.calls.dead_letter_requests": ("DeadLetter", "DeadLetterFilter", "DiscardResult", "RedriveResult"),
    "client.model.events": (
        "AckRefused",
        "Assigned",
        "Committed",
        "Disconnected",
        "Lost",
        "Paused",
        "Recalled",
        "Revoking",
        "SubscriptionEvent",
        "TopicMissing",
        "Welcomed",
    ),
    "client.model.cluster_health": ("BrokerHealth", "ClusterHealth"),
    "client.model.monitoring": (
        "Activity",
        "ActivitySample",
        "Election",
        "GroupSummary",
        "StuckRecord",
        "Summary",
        "TopicSummary",
    ),
    "client.model.failed_counts": ("ResolvedRecords", "RestoredCount"),
    "client.model.failed_places": ("FailedPlaces",),
    "client.model.group_diagnosis": ("GroupDiagnosis", "PartitionStop"),
    "client.model.groups": (
        "GroupDefinition",
        "GroupInfo",
        "GroupMember",
        "GroupPartition",
        "FoundRecord",
        "RecordInGroup",
        "Resolved",
        "RetryingRecord",
    ),
    "client.calls.lag": ("PartitionLag",),
    "client.handlers.definition.breaker": ("Breaker",),
    "client.model.verdict": ("Outcome", "Verdict"),
    "client.handlers.definition.context": ("Context",),
    "client.model.handler_errors": (
        "ParkRecord",
        "PayloadError",
        "RejectRecord",
        "RetryLater",
    ),
    "client.handlers.definition.subscriber": (
        "Handler",
        "subscriber",
    ),
    "client.consuming.membership": ("Membership",),
    "client.model.health": ("ClientHealth",),
    "common.worker_states": ("WorkerState", "WorkerStatus"),
    "client.options": ("ClientOptions",),
    "client.calls.quotas": ("Quota",),
    "client.model.timers": ("Delayed", "ScheduleInfo"),
    "client.model.received": ("Nack", "Received", "ReceivedList"),
    "client.model.retry": ("Retry",),
    "client.model.replays": ("ReplayInfo",),
    "client.model.erasure": ("Erased",),
    "client.model.withdrawal": ("Withdrawal",),
    "client.model.routes": ("RecordInRoute", "RouteInfo", "RouteRepair", "RouteTrial", "RouteVerdict"),
    "client.model.archive": (
        "ArchiveDamage",
        "ArchiveGap",
        "ArchiveReport",
        "ArchiveStatus",
        "ArchivedTopic",
        "DamagedObject",
    ),
    "client.model.payloads": ("decoder_for",),
    "client.model.schemas": ("SchemaInfo", "SchemaProblem", "SchemaReport"),
    "client.blocking.client": ("SyncClient", "SyncSubscription", "connect_sync"),
    "client.blocking.transaction": ("SyncTransaction",),
    "client.publishing.commit": ("TransactionResult",),
    "client.publishing.transaction": ("Transaction",),
    "client.blocking.membership": ("SyncMembership",),
    "client.model.types": (
        "Ack",
        "Batch",
        "BatchAck",
        "ClusterInfo",
        "MemberInfo",
        "PartitionDigest",
        "PartitionInfo",
        "PublishSummary",
        "Record",
        "TopicInfo",
    ),
    "conditions": ("Condition",),
    "errors": ("HoldfastError",),
}
_HOME_OF = {name: home for home, names in _HOMES.items() for name in names}
_MODULES = ("backup", "errors", "testing")

__all__ = [
    "AccessCheck",
    "Ack",
    "AckRefused",
    "Activity",
    "ActivitySample",
    "Appender",
    "ArchiveDamage",
    "ArchiveGap",
    "ArchiveReport",
    "ArchiveStatus",
    "ArchivedTopic",
    "Assigned",
    "BacklogLimit",
    "Batch",
    "BatchAck",
    "Bookmark",
    "Breaker",
    "BrokerHealth",
    "Change",
    "Client",
    "ClientHealth",
    "ClientOptions",
    "ClusterHealth",
    "ClusterInfo",
    "Committed",
    "CompactionProgress",
    "Condition",
    "Context",
    "Cut",
    "DamagedObject",
    "DeadLetter",
    "DeadLetterFilter",
    "Delayed",
    "DiscardResult",
    "Disconnected",
    "Election",
    "Erased",
    "FailedPlaces",
    "FoundRecord",
    "Grant",
    "GroupBacklog",
    "GroupDefinition",
    "GroupDiagnosis",
    "GroupInfo",
    "GroupMember",
    "GroupPartition",
    "GroupPosition",
    "GroupSummary",
    "Handler",
    "HoldfastError",
    "Lost",
    "MemberInfo",
    "Membership",
    "Nack",
    "NewRecord",
    "Outcome",
    "ParkRecord",
    "PartitionDigest",
    "PartitionInfo",
    "PartitionLag",
    "PartitionStop",
    "Paused",
    "PayloadError",
    "PublishSummary",
    "Quota",
    "Recalled",
    "Received",
    "ReceivedList",
    "Record",
    "RecordInGroup",
    "RecordInRoute",
    "RedriveResult",
    "RejectRecord",
    "ReplayInfo",
    "Resolved",
    "ResolvedRecords",
    "RestoredCount",
    "Retry",
    "RetryLater",
    "RetryingRecord",
    "Revoking",
    "RouteInfo",
    "RouteRepair",
    "RouteTrial",
    "RouteVerdict",
    "ScheduleInfo",
    "SchemaInfo",
    "SchemaProblem",
    "SchemaReport",
    "StuckRecord",
    "Subscription",
    "SubscriptionEvent",
    "Summary",
    "SyncClient",
    "SyncMembership",
    "SyncSubscription",
    "SyncTable",
    "SyncTransaction",
    "Table",
    "TimedIterator",
    "TokenInfo",
    "TopicInfo",
    "TopicMissing",
    "TopicSummary",
    "Transaction",
    "TransactionResult",
    "Verdict",
    "Welcomed",
    "Withdrawal",
    "WorkerState",
    "WorkerStatus",
    "connect",
    "connect_sync",
    "decoder_for",
    "subscriber",
]


def _load(name: str) -> Any:
    if name in _MODULES:
        return import_module(f"holdfast.{name}")
    home = _HOME_OF.get(name)
    if home is None and name.endswith("Error") and hasattr(import_module("holdfast.errors"), name):
        home = "errors"
    if home is None:
        raise AttributeError(f"module 'holdfast' has no attribute {name!r}")
    value = getattr(import_module(f"holdfast.{home}"), name)
    globals()[name] = value
    return value


# A type checker that sees `__getattr__` accepts every name, even a misspelt one.
if not TYPE_CHECKING:
    __getattr__ = _load


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__, *_MODULES})
