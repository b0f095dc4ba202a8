"""Lists a request for every call of every service, and makes any of these calls."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import grpc
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

import holdfast.v1
from holdfast.certificates import Issued
from holdfast.client.transport.failures import failure_of, from_rpc
from holdfast.common import tokens
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.process.reflection import Descriptors
from holdfast.rpc.services.consume.receive_tokens import Token
from holdfast.v1 import (
    access_pb2,
    access_pb2_grpc,
    archive_pb2,
    bus_pb2,
    changes_pb2,
    cluster_pb2,
    erasures_pb2,
    groups_pb2,
    monitoring_pb2,
    quotas_pb2,
    replays_pb2,
    routes_pb2,
    schemas_pb2,
    timers_pb2,
    topics_pb2,
)
from tests.support.brokers import Client, error_of
from tests.support.secure import client

REFUSED = ("PERMISSION_DENIED", "UNAUTHENTICATED")


class Call(NamedTuple):
    """A call, and the grants that it takes: all of them, such as `consume group:g`."""

    request: Message
    grants: tuple[str, ...] = ()
    #: Without any grant: who is let in.
    free: str = ""


def record(topic: str) -> bus_pb2.PublishRequest:
    request = bus_pb2.PublishRequest(topic=topic)
    request.records.add(value=b"1")
    return request


def transaction() -> bus_pb2.TransactRequest:
    request = bus_pb2.TransactRequest(transaction_id=b"0123456789abcdef")
    request.appends.add(topic="out").records.add(value=b"1")
    request.consume.add(group="h").places.add(topic="in", runs=(0, 1))
    return request


START = bus_pb2.SubscribeStart(group="g", protocol=2, member_id="m", credits=1)
DEFINITION = bus_pb2.GroupDefinition(
    topics=["in"], patterns=["orders.*"], dead_letter_topic="dead", retry=bus_pb2.RetryPolicy(max_attempts=2)
)
OTHER = bus_pb2.GroupDefinition()
OTHER.CopyFrom(DEFINITION)
OTHER.dead_letter_topic = "spare"
SETTLED = Token("g", "s", 1, 1, 1, 0, 0, 1, 1).encode()
QUOTA = quotas_pb2.Quota(identity="x", requests_per_second=1)
ROUTE = routes_pb2.RouteDefinition(
    topics=["in"], patterns=["orders.*"], target="routed", dead_letter_topic="failed"
)
GRANT = access_pb2.Grant(identity="x", action=access_pb2.ACTION_CONSUME, pattern="x")
MADE = tokens.parse(tokens.make())
assert MADE is not None
DELAY = bus_pb2.TransactRequest(transaction_id=b"fedcba9876543210", delays=[{"topic": "out", "delay_us": 1}])
SCHEDULE = timers_pb2.Schedule(name="s", topic="out", cron="0 0 1 1 *")
ADMINISTER = ("manage *",)

LIST_SERVICES = reflection_pb2.ServerReflectionRequest(list_services="")
REFLECTION_V1 = "v1.ServerReflection/ServerReflectionInfo"
CALLS: dict[str, Call] = {
    "EventBus/Publish": Call(record("out"), ("publish out",)),
    "EventBus/PublishStream": Call(record("out"), ("publish out",)),
    "EventBus/Replay": Call(bus_pb2.ReplayRequest(topic="in"), ("consume in",)),
    "EventBus/ReplayMerged": Call(
        bus_pb2.ReplayMergedRequest(topics=["in", "orders.*"]), ("consume in", "consume orders.*")
    ),
    "EventBus/GetCut": Call(bus_pb2.GetCutRequest(), free="known"),
    "EventBus/Subscribe": Call(
        bus_pb2.SubscribeRequest(start=START), ("consume group:g", "consume in", "consume orders.*")
    ),
    "EventBus/Receive": Call(
        bus_pb2.ReceiveRequest(group="g"), ("consume group:g", "consume topic:in", "consume orders.*")
    ),
    "EventBus/Settle": Call(bus_pb2.SettleRequest(acks=[SETTLED]), ("consume g",)),
    "EventBus/TransactMany": Call(
        bus_pb2.TransactManyRequest(transactions=[{"request": transaction()}]),
        ("publish out", "consume h", "consume in"),
    ),
    "EventBus/Transact": Call(transaction(), ("publish out", "consume h", "consume in")),
    "Topics/CreateTopic": Call(topics_pb2.CreateTopicRequest(name="new"), ("manage new",)),
    "Topics/GetTopic": Call(topics_pb2.GetTopicRequest(name="in"), ("publish in",)),
    "Topics/ListTopics": Call(topics_pb2.ListTopicsRequest(), free="everybody"),
    "Topics/UpdateTopic": Call(topics_pb2.UpdateTopicRequest(name="in"), ("manage topic:in",)),
    "Topics/CompactTopic": Call(
        topics_pb2.CompactTopicRequest(name="in", pass_id=b"1"), ("manage topic:in",)
    ),
    "Topics/DeleteTopic": Call(topics_pb2.DeleteTopicRequest(name="none"), ("manage none",)),
    "Groups/PutGroup": Call(
        groups_pb2.PutGroupRequest(name="made", definition=OTHER),
        ("manage made", "consume in", "consume orders.*", "publish spare"),
    ),
    "Groups/GetGroup": Call(groups_pb2.GetGroupRequest(name="g"), ("consume g",)),
    "Groups/ListGroups": Call(groups_pb2.ListGroupsRequest(), free="everybody"),
    "Groups/SeekGroup": Call(groups_pb2.SeekGroupRequest(name="g", topic="in"), ("manage g",)),
    "Groups/PreviewSeek": Call(groups_pb2.PreviewSeekRequest(name="g"), ("manage g",)),
    "Groups/PauseGroup": Call(groups_pb2.PauseGroupRequest(name="g"), ("manage g",)),
    "Groups/GetInFlight": Call(groups_pb2.GetInFlightRequest(group="g"), ("consume g",)),
    "Groups/DeleteGroup": Call(groups_pb2.DeleteGroupRequest(name="none"), ("manage none",)),
    "Monitoring/GetActivity": Call(monitoring_pb2.GetActivityRequest(), free="known"),
    "Monitoring/ReportBackup": Call(monitoring_pb2.ReportBackupRequest(), ADMINISTER),
    "Monitoring/ReportOutbox": Call(monitoring_pb2.ReportOutboxRequest(topic="in"), ("publish in",)),
    "Monitoring/GetSummary": Call(monitoring_pb2.GetSummaryRequest(), free="everybody"),
    "Monitoring/ListStuckRecords": Call(monitoring_pb2.ListStuckRecordsRequest(group="g"), ("view g",)),
    "Groups/DiagnoseGroup": Call(groups_pb2.DiagnoseGroupRequest(name="g"), ("view g",)),
    "Groups/GetLag": Call(groups_pb2.GetLagRequest(group="g"), ("consume g",)),
    "Groups/ListRetries": Call(groups_pb2.ListRetriesRequest(group="g"), ("view g",)),
    "Groups/Restore": Call(groups_pb2.RestoreRequest(group="g"), ("manage g",)),
    "Groups/ResolveRecord": Call(groups_pb2.ResolveRecordRequest(group="g"), ("manage g",)),
    "Groups/FindRecord": Call(groups_pb2.FindRecordRequest(topic="in"), ("consume in",)),
    "Groups/ListDeadLetters": Call(groups_pb2.ListDeadLettersRequest(topic="dead"), ("consume group:g",)),
    "Groups/RedriveDeadLetters": Call(
        groups_pb2.RedriveRequest(topic="dead", to="out"), ("manage group:g", "publish out")
    ),
    "Groups/DiscardDeadLetters": Call(groups_pb2.DiscardRequest(topic="dead"), ("manage g",)),
    "Cluster/GetStatus": Call(cluster_pb2.GetStatusRequest(), free="everybody"),
    "Cluster/GetDigest": Call(cluster_pb2.GetDigestRequest(), ADMINISTER),
    "Cluster/Backup": Call(cluster_pb2.BackupRequest(), ADMINISTER),
    "Cluster/AddBrokers": Call(cluster_pb2.AddBrokersRequest(), ADMINISTER),
    "Cluster/RemoveBroker": Call(cluster_pb2.RemoveBrokerRequest(node_id="n9"), ADMINISTER),
    "Cluster/SwitchSite": Call(cluster_pb2.SwitchSiteRequest(site="west"), ADMINISTER),
    "Cluster/TransferLeadership": Call(cluster_pb2.TransferLeadershipRequest(node_id="n9"), ADMINISTER),
    "Cluster/FoundCluster": Call(cluster_pb2.FoundClusterRequest(), ADMINISTER),
    "Cluster/RaiseLevel": Call(cluster_pb2.RaiseLevelRequest(), ADMINISTER),
    "Cluster/RewindClock": Call(cluster_pb2.RewindClockRequest(), ADMINISTER),
    "Access/Allow": Call(access_pb2.AllowRequest(grants=[GRANT]), ADMINISTER),
    "Access/Disallow": Call(access_pb2.DisallowRequest(grants=[GRANT]), ADMINISTER),
    "Access/ListGrants": Call(access_pb2.ListGrantsRequest(), ADMINISTER),
    "Access/CheckAccess": Call(access_pb2.CheckAccessRequest(identity="x"), ADMINISTER),
    "Access/AddToken": Call(
        access_pb2.AddTokenRequest(id=MADE.id, secret_hash=MADE.secret_hash, identity="x"), ADMINISTER
    ),
    "Access/ListTokens": Call(access_pb2.ListTokensRequest(), ADMINISTER),
    "Access/RevokeToken": Call(access_pb2.RevokeTokenRequest(id=MADE.id), ADMINISTER),
    "Changes/ListChanges": Call(changes_pb2.ListChangesRequest(), ("consume topic:holdfast.audit",)),
    "Quotas/SetQuota": Call(quotas_pb2.SetQuotaRequest(quota=QUOTA), ADMINISTER),
    "Quotas/RemoveQuota": Call(quotas_pb2.RemoveQuotaRequest(identity="x"), ADMINISTER),
    "Quotas/ListQuotas": Call(quotas_pb2.ListQuotasRequest(), ADMINISTER),
    "Archive/SetArchive": Call(archive_pb2.SetArchiveRequest(), ADMINISTER),
    "Archive/ListUnknownObjects": Call(archive_pb2.ListUnknownObjectsRequest(), ADMINISTER),
    "Archive/DeleteUnknownObjects": Call(archive_pb2.DeleteUnknownObjectsRequest(), ADMINISTER),
    "Archive/GetArchiveStatus": Call(archive_pb2.GetArchiveStatusRequest(), free="known"),
    "Archive/VerifyArchive": Call(archive_pb2.VerifyArchiveRequest(topic="out"), ("manage out",)),
    "Archive/RepairObject": Call(archive_pb2.RepairObjectRequest(), ADMINISTER),
    "Archive/ForgetRecords": Call(archive_pb2.ForgetRecordsRequest(topic="out"), ("manage out",)),
    "Schemas/SetSchema": Call(
        schemas_pb2.SetSchemaRequest(topic="out", document="{}", warn_only=True), ("manage out",)
    ),
    "Schemas/GetSchema": Call(schemas_pb2.GetSchemaRequest(topic="out"), ("consume out",)),
    "Schemas/DeleteSchema": Call(schemas_pb2.DeleteSchemaRequest(topic="out"), ("manage out",)),
    "Delays/Transact": Call(DELAY, ("publish out",)),
    "Delays/ListDelayed": Call(timers_pb2.ListDelayedRequest(topic="out"), ("consume out",)),
    "Schedules/SetSchedule": Call(timers_pb2.SetScheduleRequest(schedule=SCHEDULE), ("manage out",)),
    "Schedules/GetSchedule": Call(timers_pb2.GetScheduleRequest(name="s"), ("publish out",)),
    "Schedules/ListSchedules": Call(timers_pb2.ListSchedulesRequest(), free="everybody"),
    "Schedules/PauseSchedule": Call(timers_pb2.PauseScheduleRequest(name="s", paused=True), ("manage out",)),
    "Schedules/RunSchedule": Call(
        timers_pb2.RunScheduleRequest(name="s", transaction_id=b"r" * 16), ("manage out",)
    ),
    "Schedules/DeleteSchedule": Call(timers_pb2.DeleteScheduleRequest(name="s"), ("manage out",)),
    # A route must not deliver where its author may not (nats-server#8274).
    "Routes/SetRoute": Call(
        routes_pb2.SetRouteRequest(name="r", definition=ROUTE),
        ("consume topic:in", "consume topic:orders.*", "manage topic:routed", "manage topic:failed"),
    ),
    "Routes/GetRoute": Call(routes_pb2.GetRouteRequest(name="r"), ("consume topic:routed",)),
    "Routes/ListRoutes": Call(routes_pb2.ListRoutesRequest(), free="known"),
    "Routes/ExplainRoutes": Call(routes_pb2.ExplainRoutesRequest(topic="in"), ("consume topic:in",)),
    "Routes/TestRoute": Call(routes_pb2.TestRouteRequest(topic="in"), ("consume topic:in",)),
    "Routes/SeekRoute": Call(
        routes_pb2.SeekRouteRequest(name="r", to={"latest": True}),
        ("consume topic:in", "consume topic:orders.*", "manage topic:routed", "manage topic:failed"),
    ),
    "Routes/RepairRoute": Call(
        routes_pb2.RepairRouteRequest(name="r", start={"latest": True}, repair_id=1),
        ("consume topic:in", "consume topic:orders.*", "manage topic:routed", "manage topic:failed"),
    ),
    "Routes/DeleteRoute": Call(routes_pb2.DeleteRouteRequest(name="r"), ("manage topic:routed",)),
    "Replays/StartReplay": Call(
        replays_pb2.StartReplayRequest(name="fix", definition={"group": "g", "start": {"earliest": True}}),
        ("manage group:g",),
    ),
    "Replays/GetReplay": Call(replays_pb2.GetReplayRequest(name="fix"), ("consume group:g",)),
    "Replays/ListReplays": Call(replays_pb2.ListReplaysRequest(), free="known"),
    "Replays/PauseReplay": Call(replays_pb2.PauseReplayRequest(name="fix"), ("manage group:g",)),
    "Replays/ResumeReplay": Call(replays_pb2.ResumeReplayRequest(name="fix"), ("manage group:g",)),
    "Replays/CancelReplay": Call(replays_pb2.CancelReplayRequest(name="fix"), ("manage group:g",)),
    "Erasures/Erase": Call(
        erasures_pb2.EraseRequest(topics=["in"], patterns=["orders.*"], keys=[b"ada"]),
        ("manage topic:in", "manage topic:orders.*"),
    ),
    "Erasures/PreviewErase": Call(
        erasures_pb2.EraseRequest(topics=["in"], patterns=["orders.*"], keys=[b"ada"]),
        ("manage topic:in", "manage topic:orders.*"),
    ),
    "Erasures/GetWithdrawalScope": Call(
        erasures_pb2.GetWithdrawalScopeRequest(topic="apart"), ("manage topic:apart", "consume topic:apart")
    ),
    "Erasures/Withdraw": Call(
        erasures_pb2.WithdrawRequest(withdrawal={"topics": [{"name": "in"}, {"name": "dead"}]}),
        ("manage topic:in", "consume topic:in", "manage topic:dead", "consume topic:dead"),
    ),
    "Health/Check": Call(health_pb2.HealthCheckRequest(), free="everybody"),
    "Health/List": Call(health_pb2.HealthListRequest(), free="everybody"),
    "Health/Watch": Call(health_pb2.HealthCheckRequest(), free="everybody"),
    "ServerReflection/ServerReflectionInfo": Call(LIST_SERVICES, free="known"),
    REFLECTION_V1: Call(LIST_SERVICES, free="known"),
}


@cache
def methods() -> dict[str, Any]:
    """The descriptors of all methods that a broker may serve."""
    folder = (
        Path(holdfast.v1.__file__).parent if holdfast.v1.__file__ else Path(next(iter(holdfast.v1.__path__)))
    )
    modules = [import_module(f"holdfast.v1.{file.stem}") for file in sorted(folder.glob("*_pb2.py"))]
    found = {}
    for module in (*modules, health_pb2, reflection_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                found[f"{service.name}/{method.name}"] = method
    found[REFLECTION_V1] = Descriptors().FindMethodByName(
        f"grpc.reflection.{REFLECTION_V1}".replace("/", ".")
    )
    return found


class Answer(NamedTuple):
    code: str
    message: str
    facts: dict[str, str]
    #: The response, or else the other trailers of the error.
    content: Any = None


class Caller:
    """Makes any call, and tells what it was refused with."""

    def __init__(self, broker: Broker, port: Port, of: Issued | None = None) -> None:
        self.client = client(broker, port, of)
        self.access = access_pb2_grpc.AccessStub(self.client.channel)

    async def answer(self, name: str, request: Message) -> Answer:
        """Make a call, and return its error or its first response."""
        method = methods()[name]
        path = f"/{method.containing_service.full_name}/{method.name}"
        many = ("stream" if method.client_streaming else "unary") + (
            "_stream" if method.server_streaming else "_unary"
        )
        raw = request.SerializeToString()
        call = getattr(self.client.channel, many)(path)(
            *([] if method.client_streaming else [raw]), timeout=20
        )
        try:
            if method.client_streaming:
                await call.write(raw)
            raw = await call.read() if method.server_streaming else await call
        except grpc.aio.AioRpcError as error:
            if "SendMessageOperation" in (error.debug_error_string() or ""):
                # gRPC loses the broker's status if the stream ends before the first write.
                return await self.answer(name, request)
            if error.code() in (grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL):
                raise
            facts = error_of(error)[2] if error.code() is not grpc.StatusCode.UNIMPLEMENTED else {}
            trailers = [pair for pair in error.trailing_metadata() if pair[0] != "grpc-status-details-bin"]
            return Answer(error.code().name, error.details(), facts, trailers)
        finally:
            call.cancel()
        response = GetMessageClass(method.output_type).FromString(b"" if raw is grpc.aio.EOF else raw)
        if name == "EventBus/TransactMany" and response.results and response.results[0].status:
            failure = failure_of(response.results[0].status)
            return Answer(failure.code().name, failure.details(), from_rpc(failure, "").metadata)
        if name == "EventBus/PublishStream" and response.results[0].error.reason:
            error = response.results[0].error
            return Answer(error.reason, error.message, dict(error.metadata))
        return Answer("OK", "", {}, response)

    async def refusal(self, name: str, request: Message) -> tuple[str, dict[str, str]] | None:
        """Code and facts with which the call was refused; None: the caller may make it."""
        answer = await self.answer(name, request)
        return (answer.code, answer.facts) if answer.code in REFUSED else None


async def prepare(admin: Client) -> None:
    for name in ("in", "out", "dead", "spare", "routed", "failed", "orders.eu", "apart"):
        await admin.create_topic(name)
    schedule = timers_pb2.SetScheduleRequest(schedule=SCHEDULE).SerializeToString()
    await admin.channel.unary_unary("/holdfast.v1.Schedules/SetSchedule")(schedule, timeout=10)
    groups = [("g", DEFINITION), ("h", bus_pb2.GroupDefinition(topics=["in"]))]
    for name, definition in groups:
        path = "/holdfast.v1.Groups/PutGroup"
        request = groups_pb2.PutGroupRequest(name=name, definition=definition)
        await admin.channel.unary_unary(path)(request.SerializeToString(), timeout=10)
