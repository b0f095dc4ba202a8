"""What each call of each service takes. A method that is not in this table is refused."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Any, NamedTuple

from google.protobuf.message import Message
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from holdfast.rpc.access.policy import ADMINISTER, Action, Need
from holdfast.v1 import access_pb2, bus_pb2, cluster_pb2, groups_pb2, quotas_pb2, timers_pb2, topics_pb2


class Free(Enum):
    """Calls whose request does not decide."""

    #: Health, for load balancers, and status, by which clients find the leader.
    EVERYBODY = "everybody"
    #: Whoever has proved who it is, or has any grant.
    KNOWN = "known"
    #: The service asks, once it knows the names: the hot paths, and what needs the state.
    SERVICE = "service"


class Rule(NamedTuple):
    """What a call takes, by its request.

    Args:
        request: the type of its message.
    """

    request: type[Message]
    needs: Callable[[Any], Iterable[Need]]


def _topic(action: Action | None, field: str = "topic") -> Callable[[Any], Iterable[Need]]:
    return lambda request: (Need(action, "topic", getattr(request, field)),)


def _group(action: Action | None, field: str = "group") -> Callable[[Any], Iterable[Need]]:
    return lambda request: (Need(action, "group", getattr(request, field)),)


def _administer(request: Any) -> Iterable[Need]:
    return (ADMINISTER,)


def _look_at_topic(request: topics_pb2.GetTopicRequest) -> Iterable[Need]:
    return (Need("publish" if request.to_publish else None, "topic", request.name),)


def _digest(request: cluster_pb2.GetDigestRequest) -> Iterable[Need]:
    return (Need("consume", "topic", request.topic) if request.topic else ADMINISTER,)


def _lag(request: groups_pb2.GetLagRequest) -> Iterable[Need]:
    # Of all groups those are shown that the caller may see.
    return (Need(None, "group", request.group),) if request.group else ()


_RULES: Mapping[Any, Mapping[str, Rule | Free]] = {
    bus_pb2.DESCRIPTOR.services_by_name["EventBus"]: {
        "Publish": Free.SERVICE,
        "PublishStream": Free.SERVICE,
        "Replay": Rule(bus_pb2.ReplayRequest, _topic("consume")),
        "Subscribe": Free.SERVICE,
        "Receive": Free.SERVICE,
        "Settle": Free.SERVICE,
        "Transact": Free.SERVICE,
    },
    topics_pb2.DESCRIPTOR.services_by_name["Topics"]: {
        "CreateTopic": Rule(topics_pb2.CreateTopicRequest, _topic("manage", "name")),
        "GetTopic": Rule(topics_pb2.GetTopicRequest, _look_at_topic),
        "ListTopics": Free.SERVICE,
        "UpdateTopic": Rule(topics_pb2.UpdateTopicRequest, _topic("manage", "name")),
        "DeleteTopic": Rule(topics_pb2.DeleteTopicRequest, _topic("manage", "name")),
    },
    groups_pb2.DESCRIPTOR.services_by_name["Groups"]: {
        "PutGroup": Free.SERVICE,
        "GetGroup": Rule(groups_pb2.GetGroupRequest, _group(None, "name")),
        "ListGroups": Free.SERVICE,
        "SeekGroup": Rule(groups_pb2.SeekGroupRequest, _group("manage", "name")),
        "DeleteGroup": Rule(groups_pb2.DeleteGroupRequest, _group("manage", "name")),
        "GetLag": Rule(groups_pb2.GetLagRequest, _lag),
        "ListRetries": Rule(groups_pb2.ListRetriesRequest, _group("consume")),
        "Restore": Rule(groups_pb2.RestoreRequest, _group("manage")),
        "DiagnoseGroup": Rule(groups_pb2.DiagnoseGroupRequest, _group("consume", "name")),
        "FindRecord": Rule(groups_pb2.FindRecordRequest, _topic("consume")),
        "ListDeadLetters": Free.SERVICE,
        "RedriveDeadLetters": Free.SERVICE,
        "DiscardDeadLetters": Free.SERVICE,
    },
    cluster_pb2.DESCRIPTOR.services_by_name["Cluster"]: {
        "GetStatus": Free.EVERYBODY,
        "GetDigest": Rule(cluster_pb2.GetDigestRequest, _digest),
        "Backup": Rule(cluster_pb2.BackupRequest, _administer),
        "FoundCluster": Rule(cluster_pb2.FoundClusterRequest, _administer),
        "AddBrokers": Rule(cluster_pb2.AddBrokersRequest, _administer),
        "RemoveBroker": Rule(cluster_pb2.RemoveBrokerRequest, _administer),
        "TransferLeadership": Rule(cluster_pb2.TransferLeadershipRequest, _administer),
        "RaiseLevel": Rule(cluster_pb2.RaiseLevelRequest, _administer),
        "RewindClock": Rule(cluster_pb2.RewindClockRequest, _administer),
    },
    access_pb2.DESCRIPTOR.services_by_name["Access"]: {
        "Allow": Rule(access_pb2.AllowRequest, _administer),
        "Disallow": Rule(access_pb2.DisallowRequest, _administer),
        "ListGrants": Free.SERVICE,
        "CheckAccess": Free.SERVICE,
        "AddToken": Rule(access_pb2.AddTokenRequest, _administer),
        "ListTokens": Free.SERVICE,
        "RevokeToken": Rule(access_pb2.RevokeTokenRequest, _administer),
    },
    quotas_pb2.DESCRIPTOR.services_by_name["Quotas"]: {
        "SetQuota": Rule(quotas_pb2.SetQuotaRequest, _administer),
        "RemoveQuota": Rule(quotas_pb2.RemoveQuotaRequest, _administer),
        "ListQuotas": Rule(quotas_pb2.ListQuotasRequest, _administer),
    },
    timers_pb2.DESCRIPTOR.services_by_name["Delays"]: {
        "Transact": Free.SERVICE,
        "ListDelayed": Rule(timers_pb2.ListDelayedRequest, _topic("consume")),
    },
    timers_pb2.DESCRIPTOR.services_by_name["Schedules"]: {
        "SetSchedule": Rule(
            timers_pb2.SetScheduleRequest, lambda request: (Need("manage", "topic", request.schedule.topic),)
        ),
        "GetSchedule": Free.SERVICE,
        "ListSchedules": Free.SERVICE,
        "DeleteSchedule": Free.SERVICE,
    },
    health_pb2.DESCRIPTOR.services_by_name["Health"]: {
        "Check": Free.EVERYBODY,
        "List": Free.EVERYBODY,
        "Watch": Free.EVERYBODY,
    },
    reflection_pb2.DESCRIPTOR.services_by_name["ServerReflection"]: {"ServerReflectionInfo": Free.KNOWN},
}

#: By path, such as /holdfast.v1.EventBus/Publish.
RULES: Mapping[str, Rule | Free] = {
    f"/{service.full_name}/{method}": rule
    for service, methods in _RULES.items()
    for method, rule in methods.items()
}
