"""Serves Subscribe, the stream over which a member of a group consumes records.

The leader runs every group. A follower pipes the stream to it. When leadership goes, streams end, and clients
come back to the new leader, which goes on from the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from functools import partial

import grpc
from msgspec.structs import replace

from holdfast.cluster.delivery.events import SessionEnded
from holdfast.cluster.delivery.group.workload import Workload
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.ports import EventSink
from holdfast.cluster.results import Progress, Role
from holdfast.cluster.state.limits import StateLimits
from holdfast.errors import (
    DeadlineExceededError,
    HoldfastError,
    NoLeaderError,
    NotDeliveredError,
    OverloadedError,
    UnavailableError,
)
from holdfast.rpc.access.audit import Auditor
from holdfast.rpc.access.consuming import to_consume
from holdfast.rpc.access.identify import FORWARDED
from holdfast.rpc.access.policy import EVERYTHING, HELD, Need, Permissions
from holdfast.rpc.forwarding.broker_channels import ChannelFactory, insecure_channel
from holdfast.rpc.forwarding.leader_channel import RemoteStatusError
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.node.handlers import Context, parse
from holdfast.rpc.node.status import abort, invalid
from holdfast.rpc.node.topology import Topology
from holdfast.rpc.overload.egress import Egress, EgressStream
from holdfast.rpc.services.consume.after_restore import ReturningMembers
from holdfast.rpc.services.consume.group_host import GroupHost, SessionClaim
from holdfast.rpc.services.consume.member_session import MemberSession, check_size
from holdfast.rpc.services.consume.subscribe_pipe import LeaderPipe
from holdfast.storage.port import Store
from holdfast.v1 import bus_pb2


class SubscribeService:
    """Serves ``EventBus.Subscribe`` on any node; ``close`` it before the server stops.

    Args:
        store: read in short snapshots.
        bridge: proposals, barriers, and reports of the engine.
        topology: where the leader's clients connect.
        settings: the bounds.
        emit: where events go.
        group_emit: where those of groups go instead.
        connect: makes channels to other brokers.
        egress: bounds what is on its way; shared by all streams of a node.
        limits: of the state machine.
        permissions: asked by the leader for the group and its topics.
        auditor: notes who defines groups by joining them.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        topology: Topology,
        settings: DeliverySettings | None = None,
        emit: EventSink | None = None,
        connect: ChannelFactory = insecure_channel,
        egress: Egress | None = None,
        limits: StateLimits | None = None,
        group_emit: EventSink | None = None,
        permissions: Permissions = EVERYTHING,
        auditor: Auditor | None = None,
        level: FeatureLevel | None = None,
    ) -> None:
        self._level = level
        self._auditor = auditor
        self._permissions = permissions
        self._store = store
        self._bridge = bridge
        self._topology = topology
        self._settings = own = settings or DeliverySettings()
        self._egress = egress or Egress(
            own.max_outgoing_bytes, own.max_outgoing_bytes_per_peer, own.stalled_after
        )
        self._emit = emit
        self._group_emit = group_emit or emit
        # A leader that cannot hand out a partition lets another one lead.
        self._repaired = partial(bridge.read_repaired, needed=True)
        self._limits = limits or StateLimits()
        self._host: GroupHost | None = None
        self._pipe = LeaderPipe(topology.node_id, connect)
        self._returning = ReturningMembers(self._store)
        self._sessions = 0
        self._closed = False
        self._unlisten = bridge.listen(self._on_progress)

    @property
    def sessions(self) -> int:
        """Return the number of subscriptions on this node, including those piped to the leader."""
        return self._sessions

    def workloads(self) -> dict[str, Workload]:
        """Return each group's workload, or nothing on a follower. Safe to call from any thread."""
        host = self._host
        return {} if host is None else host.live.workloads()

    async def close(self) -> None:
        """End every session; clients are told to go to another broker."""
        if self._closed:
            return
        self._closed = True
        self._unlisten()
        self._end_all(UnavailableError("the broker is stopping; use another one"))
        await self._pipe.close()

    def claim(self, consumed: bus_pb2.Consumed) -> SessionClaim:
        """Claim records of a session on this node for a transaction (``transact.Sessions``).

        Raises:
            NotDeliveredError: no such session: this node has not led since it began.
            HoldfastError: the session does not hold the records.
        """
        host = self._host
        if host is None or host.term != self._bridge.progress.term:
            raise NotDeliveredError(
                f"no session {consumed.session[:40]!r} at this broker; join the group anew",
                metadata={"group": consumed.group},
            )
        return host.claim(consumed)

    async def subscribe(self, requests: AsyncIterator[bytes], context: Context) -> AsyncIterator[bytes]:
        """Serve one stream: read serialised SubscribeRequests, and yield serialised SubscribeResponses.

        A failed call ends with the status of the HoldfastError: unknown topics,
        malformed messages, limits; UNAVAILABLE with the leader when it changed.
        """
        if self._sessions >= self._settings.max_sessions:
            await abort(context, OverloadedError(f"{self._sessions} subscriptions on this broker; try again"))
        self._sessions += 1
        message = b""
        try:
            async with aclosing(self._serve(requests, context)) as messages:
                async for message in messages:
                    yield message
        except grpc.aio.AbortError:
            raise
        except RemoteStatusError as error:
            del message  # see abort
            await error.pass_on(context)
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            del message  # see abort
            await abort(context, error)
        finally:
            self._sessions -= 1

    async def _serve(self, requests: AsyncIterator[bytes], context: Context) -> AsyncGenerator[bytes, None]:
        first = await self._first(requests)
        check_size(first, self._settings)
        start = _parse_start(first)
        if self._closed:
            raise UnavailableError("the broker is stopping; use another one")
        egress = self._egress.stream(context.peer())
        if self._bridge.progress.role is Role.LEADER:
            answers = self._lead(start, requests, egress)
        else:
            forwarded = any(key == FORWARDED for key, _ in context.invocation_metadata() or ())
            answers = self._pipe.run(self._leader_address(forwarded), first, requests, egress)
        async with aclosing(answers) as messages:
            async for message in messages:
                yield message

    async def _first(self, requests: AsyncIterator[bytes]) -> bytes:
        try:
            async with asyncio.timeout(self._settings.call_timeout):
                return await anext(requests)
        except StopAsyncIteration:
            raise invalid("start", "a subscription begins with a SubscribeStart") from None
        except TimeoutError:
            raise DeadlineExceededError("no SubscribeStart came") from None

    def _leader_address(self, forwarded: bool) -> str:
        leader = self._bridge.progress.leader_id
        if leader is None or leader == self._topology.node_id:
            raise NoLeaderError("no leader is known; try again")
        address = self._topology.client_address(leader)
        if address is None or forwarded:
            raise _moved(leader, address)
        return address

    # -- on the leader ----------------------------------------------------------

    async def _lead(
        self, start: bus_pb2.SubscribeStart, requests: AsyncIterator[bytes], egress: EgressStream
    ) -> AsyncGenerator[bytes, None]:
        settings = self._settings
        hello = check_start(
            start, max_credits=settings.max_credits, max_topics=settings.max_topics_per_member
        )
        hello = replace(hello, caller=CALLER.get())
        if start.HasField("definition") and self._level is not None:
            await self._level.require(start.definition)
        # Everything the leaders before this one committed must be visible.
        await self._bridge.barrier(settings.call_timeout)
        if self._permissions.required:

            def needs() -> list[Need]:
                with self._store.read() as reader:
                    return to_consume(reader, start.group, start.topics, hello.definition)

            await self._permissions.demand(needs())
            if (held := HELD.get()) is not None:
                held.again = needs  # the group may be defined anew under its members
        host = self.coordinate()
        self._returning.check(start, self._bridge.progress)
        host.look()
        wake = asyncio.Event()
        session = host.live.join(hello, wake.set, in_turn=True)
        stream = MemberSession(
            host,
            session,
            wake,
            self._store,
            settings,
            records=start.format == bus_pb2.FORMAT_RECORDS,
            repaired=self._repaired,
            emit=self._emit,
            egress=egress,
        )
        listener = asyncio.create_task(stream.listen(requests))
        try:
            async with aclosing(stream.messages()) as messages:
                async for message in messages:
                    yield message
        finally:
            listener.cancel()
            stream.close()
            host.look()
            host.live.leave(session, orderly=stream.orderly or not hello.protocol, garbage=stream.garbage)
            if self._emit is not None:
                reason = "" if session.ended is None else session.ended.reason
                self._emit(SessionEnded(start.group, start.consumer_name, reason))

    def coordinate(self) -> GroupHost:
        """Return the host of this leader's groups, creating it on the first call in a term.

        Raises:
            NoLeaderError: this node does not lead, or is stopping.
        """
        progress = self._bridge.progress
        if progress.role is not Role.LEADER or self._closed:
            raise _moved(progress.leader_id, self._topology.client_address(progress.leader_id))
        if self._host is None or self._host.term != progress.term:
            self._end_all(_moved(None, None))
            self._host = GroupHost(
                progress.term,
                self._store,
                self._bridge,
                self._settings,
                self._limits,
                self._group_emit,
                lambda: self._topology.configuration.level,
                self._auditor,
            )
        return self._host

    def _on_progress(self, progress: Progress) -> None:
        host = self._host
        if host is not None:
            if progress.role is Role.LEADER and progress.term == host.term:
                host.heard(progress)
                return
            leader = progress.leader_id
            self._end_all(_moved(leader, self._topology.client_address(leader)))
        if self._pipe.active and progress.leader_id is not None:
            self._pipe.leader_is(self._topology.client_address(progress.leader_id))

    def _end_all(self, error: HoldfastError) -> None:
        host, self._host = self._host, None
        if host is not None:
            host.end(error)


def _parse_start(raw: bytes) -> bus_pb2.SubscribeStart:
    request = parse(bus_pb2.SubscribeRequest, raw)
    if request.WhichOneof("kind") != "start":
        raise invalid("start", "a subscription begins with a SubscribeStart")
    start = request.start
    if start.format not in (bus_pb2.FORMAT_RECORDS, bus_pb2.FORMAT_BATCHES):
        raise invalid("start.format", f"unknown format {start.format}")
    return start


def _moved(leader: str | None, address: str | None) -> NoLeaderError:
    facts = {} if leader is None else {"leader": leader}
    if address is not None:
        facts["leader_address"] = address
    where = "" if leader is None else f"; the leader is {leader}"
    return NoLeaderError(f"this node does not lead{where}; subscribe there", metadata=facts)
