"""The services of one node over its engine: the same in a broker process and in the simulator."""

from __future__ import annotations

from typing import Protocol

import grpc

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.ports import Clock, EventSink
from holdfast.rpc.access.audit import Auditor, Trail
from holdfast.rpc.access.policy import EVERYTHING, Permissions, Policy
from holdfast.rpc.access.refusals import Refusals
from holdfast.rpc.forwarding.broker_channels import ChannelFactory, insecure_channel
from holdfast.rpc.forwarding.leader_call import LeaderCall
from holdfast.rpc.jobs.leader_jobs import LeaderJobs
from holdfast.rpc.jobs.scrubbing import Scrubbing
from holdfast.rpc.jobs.timers import Timers
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.node.history_check import HistoryCheck
from holdfast.rpc.node.leader_waits import LeaderWaits
from holdfast.rpc.node.topic_cache import TopicCache
from holdfast.rpc.node.topology import Topology
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.backlog import Backlogs
from holdfast.rpc.overload.egress import Egress
from holdfast.rpc.overload.load_shedding import LoadShedder
from holdfast.rpc.overload.publish_gate import PublishGate
from holdfast.rpc.overload.quotas import Quotas
from holdfast.rpc.services import bus
from holdfast.rpc.services.admin import access, cluster, quotas, topics
from holdfast.rpc.services.admin.backup import BackupService
from holdfast.rpc.services.admin.cluster_changes import ChangeableEngine, MembershipService
from holdfast.rpc.services.admin.timers import TimerService
from holdfast.rpc.services.consume.receive import ReceiveService
from holdfast.rpc.services.consume.replay import ReplayService
from holdfast.rpc.services.consume.subscribe import SubscribeService
from holdfast.rpc.services.groups import lag as group_lag
from holdfast.rpc.services.groups import retries as group_retries
from holdfast.rpc.services.groups import service as groups
from holdfast.rpc.services.groups.dead_letters import DeadLetterService
from holdfast.rpc.services.groups.diagnosis import GroupDiagnosisService
from holdfast.rpc.services.groups.find_record import FindRecordService
from holdfast.rpc.services.publish.bus_publish import PublishService
from holdfast.rpc.services.publish.publish_request import PublishEncoder
from holdfast.rpc.services.publish.transact import TransactService
from holdfast.rpc.settings import MIB, Settings
from holdfast.storage.port import Store


class Engine(cluster.StatusSource, ChangeableEngine, Protocol):
    """What the services ask the engine beside what goes over the bridge."""


class NodeServices:
    """All services, and a leader's periodic jobs. To be made on the event loop they run on.

    Args:
        store: read in short snapshots.
        bridge: the engine's asyncio face.
        engine: asked for its state, and for changes of the cluster.
        clock: the node's time.
        version: shown by ``GetStatus``.
        events: where events go; None: nowhere, and nothing is measured.
        logged_events: where those of groups, dead letters and refused publishes go instead.
        connect: makes channels to other brokers.
        delivery: bounds of readers and consumers; None: as the settings have them.
    """

    def __init__(
        self,
        settings: Settings,
        topology: Topology,
        store: Store,
        bridge: EngineBridge,
        engine: Engine,
        clock: Clock,
        version: str,
        *,
        events: EventSink | None = None,
        logged_events: EventSink | None = None,
        connect: ChannelFactory = insecure_channel,
        delivery: DeliverySettings | None = None,
    ) -> None:
        limits = settings.limits
        logged = logged_events or events
        is_secure = bool(settings.tls.cert) or settings.auth.required
        #: Waits for the feature level of a new cluster.
        self.level = level = FeatureLevel(
            store, lambda: engine.status().level, lambda: bridge.barrier(limits.default_deadline_ms / 1000)
        )
        trail = Trail(store, clock, settings.node_id, level)
        auditor = Auditor(bridge, trail if is_secure else None)
        timeout = limits.default_deadline_ms / 1000
        cache = TopicCache(store, bridge)
        #: Says how groups that are behind hold up publishes.
        self.backlogs = Backlogs(
            store,
            clock,
            max_calls=limits.max_inflight_calls // 4,
            max_bytes=limits.max_inflight_bytes // 4,
            emit=logged,
        )
        #: Decides what callers may do.
        self.policy = Policy(store, bridge, settings.auth, Refusals(clock, events))
        permissions: Permissions = self.policy if self.policy.required else EVERYTHING
        self.admission = Admission(limits.max_inflight_calls, limits.max_inflight_bytes)
        encoder = PublishEncoder(limits, clock)
        #: Refuses publishes when there are too many.
        self.shedder = LoadShedder(
            limits.max_inflight_calls,
            limits.max_inflight_bytes,
            limits.max_wait_ms / 1000,
            lambda: engine.status().queue,
            logged,
        )
        publish_quotas = Quotas(
            store, bridge, limits.max_inflight_calls // 4, limits.max_inflight_bytes // 4, logged
        )
        gate = PublishGate(self.shedder, self.backlogs, publish_quotas)
        self.publish = PublishService(
            bridge, cache, encoder, self.admission, limits, events, permissions, gate
        )
        #: Passes calls on to the leader.
        self.leader = LeaderCall(bridge, topology, connect)
        self.transact = TransactService(
            store,
            bridge,
            cache,
            encoder,
            self.admission,
            limits,
            self.leader,
            gate,
            emit=events,
            permissions=permissions,
            level=level,
        )
        bounds = delivery or _bounds(settings)
        egress = Egress(bounds.max_outgoing_bytes, bounds.max_outgoing_bytes_per_peer, bounds.stalled_after)
        self.replay = ReplayService(store, bridge, cache, bounds, emit=events, egress=egress)
        self.subscribe = SubscribeService(
            store,
            bridge,
            topology,
            bounds,
            emit=events,
            group_emit=logged,
            connect=connect,
            egress=egress,
            permissions=permissions,
            auditor=auditor,
            level=level,
        )
        self.transact.sessions = self.subscribe
        receive = ReceiveService(
            store, bridge, self.leader, bounds, self.subscribe.coordinate, permissions, level
        )
        maintenance = settings.maintenance
        self.leader_jobs = LeaderJobs(
            store,
            bridge,
            clock,
            interval_s=maintenance.interval_ms / 1000,
            producer_idle_s=maintenance.producer_idle_ms / 1000,
            clock_jump_wait_s=maintenance.clock_jump_wait_ms / 1000,
            emit=logged,
        )
        #: Appends delayed records and the ticks of schedules.
        self.timers = Timers(store, bridge, clock, PublishGate(self.shedder, self.backlogs), events)
        #: For whoever runs on a real disk: started on its own.
        self.scrubbing = Scrubbing(store, bridge, clock, rate=maintenance.scrub_mib_per_s * MIB, emit=events)
        #: Status calls that wait for an election.
        self.leader_waits = LeaderWaits(bridge, bounds.max_sessions)
        info = cluster.ClusterService(
            store, bridge, engine, cache, topology, version, clock, permissions, self.leader_waits
        )
        info.changes = MembershipService(
            engine, bridge, topology, self.leader, info.status, clock, level, connect, auditor
        ).methods(timeout)
        services = (
            bus.handlers(self.publish, self.replay, self.subscribe, self.transact, receive),
            DeadLetterService(
                store, bridge, cache, egress, logged, permissions=permissions, auditor=auditor
            ).handlers(),
            topics.TopicsService(store, bridge, cache, permissions, auditor, level).handlers(timeout),
            groups.GroupsService(
                store, bridge, cache, clock, limits.max_record_bytes, permissions, auditor, level
            ).handlers(timeout),
            *TimerService(store, bridge, cache, encoder, level, auditor, permissions).handlers(
                grpc.unary_unary_rpc_method_handler(self.transact.transact), timeout
            ),
            group_retries.GroupRetriesService(store, bridge, clock, auditor).handlers(timeout),
            FindRecordService(
                store, bridge, clock, self.leader, self.subscribe.coordinate, permissions
            ).handlers(timeout),
            GroupDiagnosisService(store, bridge, self.leader, self.subscribe.coordinate).handlers(timeout),
            group_lag.GroupLagService(store, bridge, clock, permissions=permissions).handlers(timeout),
            info.handlers(timeout),
            access.AccessService(store, bridge, self.policy, auditor, level).handlers(timeout),
            quotas.QuotaService(store, bridge, auditor, level, publish_quotas).handlers(timeout),
            BackupService(store, bridge, topology, egress, version, clock, events).handlers(),
        )
        #: What a server registers.
        self.handlers: tuple[grpc.GenericRpcHandler[bytes, bytes], ...] = tuple(
            HistoryCheck(service, lambda: bridge.progress.history) for service in services
        )


def _bounds(settings: Settings) -> DeliverySettings:
    given = settings.delivery
    outgoing = given.max_outgoing_mib * MIB
    return DeliverySettings(
        max_sessions=given.max_sessions,
        max_replays=given.max_replays,
        max_receivers_per_group=given.max_receivers_per_group,
        max_outgoing_bytes=outgoing,
        max_outgoing_bytes_per_peer=outgoing // 3,
        batch_cache_bytes=given.batch_cache_mib * MIB,
        settle_delay=given.settle_delay_ms / 1000,
        commit_delay=given.commit_delay_ms / 1000,
        rejoin=given.rejoin_ms / 1000,
        handover=given.handover_ms / 1000,
    )
