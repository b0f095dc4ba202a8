"""The services of a broker over a ``LocalBroker``: what a client is answered is what production answers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import grpc

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.results import Completed, EngineStatus, Progress, Role
from holdfast.cluster.state.machine import Applied
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.access.audit import Auditor
from holdfast.rpc.access.policy import EVERYTHING
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.node.handlers import unary
from holdfast.rpc.node.status import abort
from holdfast.rpc.node.topic_cache import TopicCache
from holdfast.rpc.node.topology import Topology
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.egress import Egress
from holdfast.rpc.services import bus
from holdfast.rpc.services.admin import cluster, topics
from holdfast.rpc.services.admin.timers import TimerService
from holdfast.rpc.services.consume.replay import ReplayService
from holdfast.rpc.services.groups import lag as group_lag
from holdfast.rpc.services.groups import retries as group_retries
from holdfast.rpc.services.groups import service as groups
from holdfast.rpc.services.groups.dead_letters import DeadLetterService
from holdfast.rpc.services.publish.bus_publish import PublishService
from holdfast.rpc.services.publish.publish_request import PublishEncoder
from holdfast.rpc.settings import Limits, Settings
from holdfast.storage.damage import DamagedRowError
from holdfast.testing.broker import LocalBroker
from holdfast.v1 import bus_pb2

#: Real seconds a call may take that does not say.
_TIMEOUT = 30.0


class LocalEngine:
    """A ``LocalBroker`` as services see an engine. What is proposed is done at once, and answered soon.

    Args:
        broker: does it.
        node_id: how it is called in answers.
    """

    def __init__(self, broker: LocalBroker, node_id: str) -> None:
        self._broker = broker
        self._node_id = node_id
        self._loop = asyncio.get_running_loop()
        self._topics_index = self._access_index = broker.index
        self.bridge = EngineBridge(self._loop, broker.times, self._progress())
        self.bridge.attach(self)
        broker.on_applied = self._applied

    def close(self) -> None:
        """Answer nobody any more."""
        self._broker.on_applied = None
        self.bridge.close()

    def propose(self, op: bytes, token: object, deadline: float, term: int = 0) -> None:
        result = self._broker.apply(op)
        self._answer(Completed(token, result, None, self._broker.index))

    def read_barrier(self, token: object, deadline: float) -> None:
        self._answer(Completed(token, None, None, self._broker.index))

    def repair(
        self,
        damage: DamagedRowError,
        token: object | None = None,
        deadline: float = 0.0,
        *,
        needed: bool = False,
    ) -> None:
        raise damage  # of a store in memory: a fault of ours

    def last_stamp_us(self) -> int:
        return self.stamp_us()

    def stamp_us(self) -> int:
        return self._broker.times.wall_us()

    def status(self) -> EngineStatus:
        index = self._broker.index
        return EngineStatus(
            node_id=self._node_id,
            role=Role.LEADER,
            term=1,
            leader_id=self._node_id,
            commit_index=index,
            applied_index=index,
            visible_index=index,
            first_log_index=1,
            last_log_index=index,
            durable_index=index,
            peers=(),
            accepting_writes=True,
            pending_proposals=0,
        )

    def _answer(self, done: Completed) -> None:
        # Not before the bridge knows that somebody waits for it.
        self._loop.call_soon(lambda: self.bridge.report([done], self._progress()))

    def _applied(self, applied: Applied) -> None:
        if applied.topics_changed:
            self._topics_index = self._broker.index
        if applied.access_changed:
            self._access_index = self._broker.index
        self.bridge.report((), self._progress(applied))

    def _progress(self, applied: Applied | None = None) -> Progress:
        index = self._broker.index
        return Progress(
            applied_index=index,
            commit_index=index,
            term=1,
            role=Role.LEADER,
            leader_id=self._node_id,
            touched=frozenset() if applied is None else frozenset(applied.touched),
            visible_index=index,
            topics_index=self._topics_index,
            groups=frozenset() if applied is None else frozenset(applied.groups_changed),
            access_index=self._access_index,
        )


def handlers(broker: LocalBroker, engine: LocalEngine) -> tuple[grpc.GenericRpcHandler[Any, Any], ...]:
    """What a broker registers at its server, but for members: handlers have theirs by other ways."""
    store, clock, bridge = broker.store, broker.times, engine.bridge
    settings, limits, bounds = Settings(), Limits(), DeliverySettings()
    cache = TopicCache(store, bridge)
    admission = Admission(limits.max_inflight_calls, limits.max_inflight_bytes)
    egress = Egress(bounds.max_outgoing_bytes, bounds.max_outgoing_bytes_per_peer, bounds.stalled_after)
    publish = PublishService(bridge, cache, PublishEncoder(limits, clock), admission, limits, None)

    async def transact(request: bus_pb2.TransactRequest, timeout: float) -> bus_pb2.TransactResponse:
        return broker.transact(request)

    members = {
        "Transact": unary(bus_pb2.TransactRequest, transact, _TIMEOUT),
        "Subscribe": grpc.stream_stream_rpc_method_handler(_no_members),
    }
    level = FeatureLevel(store, lambda: engine.status().level, lambda: bridge.barrier(_TIMEOUT))
    encoder = PublishEncoder(limits, clock)
    timers = TimerService(store, bridge, cache, encoder, level, Auditor(bridge), EVERYTHING)
    return (
        *timers.handlers(unary(bus_pb2.TransactRequest, transact, _TIMEOUT), _TIMEOUT),
        bus.handlers(publish, ReplayService(store, bridge, cache, bounds, egress=egress), None),
        grpc.method_handlers_generic_handler(bus.SERVICE, members),
        DeadLetterService(store, bridge, cache, egress).handlers(),
        topics.TopicsService(store, bridge, cache).handlers(_TIMEOUT),
        groups.GroupsService(store, bridge, cache, clock, limits.max_record_bytes).handlers(_TIMEOUT),
        group_retries.GroupRetriesService(store, bridge, clock).handlers(_TIMEOUT),
        group_lag.GroupLagService(store, bridge, clock).handlers(_TIMEOUT),
        cluster.ClusterService(store, bridge, engine, cache, Topology(settings), "test", clock).handlers(
            _TIMEOUT
        ),
    )


async def _no_members(requests: AsyncIterator[bytes], context: Any) -> AsyncIterator[bytes]:
    text = "a TestBus calls handlers; join() and subscribe() need a broker: holdfast.testing.embedded()"
    await abort(context, FailedPreconditionError(text))
    yield b""
