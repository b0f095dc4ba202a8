"""Transact: records published and consumed ones settled, all or nothing, in one log entry.

Any node proposes a transaction. One that consumes by a session is passed on to
the leader, which knows the sessions and their leases. Whether the records are
settled already is decided by the log alone.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import Protocol

from msgspec.structs import replace

from holdfast.cluster.commands import encode_op
from holdfast.cluster.group_definition import Ordering
from holdfast.cluster.ports import EventSink
from holdfast.cluster.state.group_view import definition_of
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.names import check_name
from holdfast.errors import (
    AlreadySettledError,
    DuplicateKeysError,
    FencedError,
    HoldfastError,
    LeaseExpiredError,
    NotDeliveredError,
    OutcomeUnknownError,
    OverloadedError,
)
from holdfast.priorities import Priority, priority_of
from holdfast.rpc.access.policy import EVERYTHING, Need, Permissions
from holdfast.rpc.forwarding.leader_call import LeaderCall
from holdfast.rpc.forwarding.leader_channel import RemoteStatusError
from holdfast.rpc.node.bridge import EngineBridge, unwrap
from holdfast.rpc.node.events import TransactHandled
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.rpc.node.handlers import Context, parse
from holdfast.rpc.node.status import abort, invalid
from holdfast.rpc.node.topic_cache import TopicCache
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.publish_gate import PublishGate
from holdfast.rpc.services.publish.delay_request import name_outcomes
from holdfast.rpc.services.publish.publish_request import PublishEncoder
from holdfast.rpc.services.publish.publish_traces import traced_by_headers
from holdfast.rpc.services.publish.transact_request import Transaction, check_request, too_large
from holdfast.rpc.settings import Limits
from holdfast.storage import flows, groups, marks
from holdfast.storage.port import Reader, Store
from holdfast.storage.topics import TopicRow
from holdfast.v1 import bus_pb2, log_pb2

PATH = f"/{bus_pb2.DESCRIPTOR.services_by_name['EventBus'].full_name}/Transact"

#: Records are not the caller's to consume: not any more, it may be, for an earlier call has done it.
_TAKEN = (AlreadySettledError, FencedError, LeaseExpiredError, NotDeliveredError)

#: Proposals of one transaction: others may store records under its idempotency keys in between.
_ROUNDS = 4


class Claim(Protocol):
    """Records a session has given up to a transaction under way: until that has ended they neither

    expire nor are handed out.
    """

    @property
    def term(self) -> int:
        """The leader's that leased them: no other one may have them settled, it has leased them anew."""
        ...

    @property
    def settle(self) -> log_pb2.SettleOp:
        """They, as runs of offsets, with the fences under which they were handed out."""
        ...

    def renounce(self) -> None:
        """The member takes itself to be rid of them: unless they are settled, they are anybody's."""
        ...

    def ended(self, error: HoldfastError | None) -> None:
        """Called once: the transaction is committed (None) or was refused; with OUTCOME_UNKNOWN or
        DEADLINE_EXCEEDED nobody knows.
        """
        ...


class Sessions(Protocol):
    """The members whose streams end at this node."""

    def claim(self, consumed: bus_pb2.Consumed) -> Claim:
        """Take records out of a session.

        Raises:
            NotDeliveredError: no such session, or it was not handed all of them.
            LeaseExpiredError, FencedError: they are not its any more.
        """
        ...


class TransactService:
    """``EventBus.Transact`` on any node.

    Args:
        store: read in short snapshots.
        bridge: the engine.
        cache: topics.
        encoder: checks and encodes records; the one of publishes.
        admission: bounds what this node has in flight; the one of publishes.
        limits: of this broker.
        leader: passes calls on.
        gate: holds up transactions that only publish; the one of publishes.
        state: bounds of the state.
        emit: where events go; None: nowhere.
        level: of the cluster; None: it is the latest.

    Attributes:
        sessions: where consumption by session is looked up; None: this node has none.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        cache: TopicCache,
        encoder: PublishEncoder,
        admission: Admission,
        limits: Limits,
        leader: LeaderCall,
        gate: PublishGate,
        state: StateLimits | None = None,
        emit: EventSink | None = None,
        permissions: Permissions = EVERYTHING,
        level: FeatureLevel | None = None,
    ) -> None:
        self._level = level
        self._permissions = permissions
        self.sessions: Sessions | None = None
        self._store = store
        self._bridge = bridge
        self._topics = cache
        self._encoder = encoder
        self._admission = admission
        self._limits = limits
        self._leader = leader
        self._gate = gate
        self._state = state or StateLimits()
        self._emit = emit
        #: Ids of the transactions that this node proposes.
        self._under_way = Counter[bytes]()

    async def transact(self, raw: bytes, context: Context) -> bytes:
        """One serialised TransactRequest to one serialised TransactResponse.

        Refused, nothing is done: ALREADY_SETTLED, FENCED, LEASE_EXPIRED and NOT_DELIVERED for records that
        are somebody else's now, TRANSACTION_TOO_LARGE, and whatever a publish may be refused with. After
        OUTCOME_UNKNOWN and DEADLINE_EXCEEDED the same transaction may be tried again for a minute.
        """
        try:
            left = context.time_remaining()
            timeout = self._limits.default_deadline_ms / 1000 if left is None else left
            return await self._transact(raw, context, timeout)
        except RemoteStatusError as error:
            del raw  # see abort
            await error.pass_on(context)
            raise AssertionError("abort returned") from None  # it always raises
        except Exception as error:  # noqa: BLE001  (reported to the caller as a status)
            del raw  # see abort
            await abort(context, error)

    async def _transact(self, raw: bytes, context: Context, timeout: float) -> bytes:
        size = len(raw)
        if size > self._limits.max_inflight_bytes:
            raise too_large("bytes", size, self._state.max_transaction_bytes)
        request = parse(bus_pb2.TransactRequest, raw)
        if request.consume:
            self._admission.enter_first(size)
        else:
            priority = _priority([self._topics.cached(item.topic) for item in request.appends])
            self._admission.enter(size, urgent=priority is Priority.CRITICAL)
        try:
            check_request(request, self._state)
            for item in request.consume:
                _check_consumed(item)
            if self._permissions.required:
                await self._permissions.demand(_needs(request))
            if request.delays and self._level is not None:
                await self._level.require(log_pb2.TransactOp(delays=[log_pb2.DelayItem()]))
            # A delay begins on the leader's clock, because that clock decides when it ends.
            if not self._leader.leads and (request.delays or any(item.session for item in request.consume)):
                return await self._leader.unary(PATH, raw, context, timeout)
            return (await self._measured(request, timeout)).SerializeToString()
        finally:
            self._admission.leave(size)

    async def _measured(self, request: bus_pb2.TransactRequest, timeout: float) -> bus_pb2.TransactResponse:
        started = time.perf_counter()
        reason = ""
        response: bus_pb2.TransactResponse | None = None
        try:
            response = await self._run(request, asyncio.get_running_loop().time() + timeout)
            return response
        except HoldfastError as error:
            reason = error.reason
            raise
        finally:
            if self._emit is not None:
                seconds = time.perf_counter() - started
                self._emit(TransactHandled(seconds, reason, traced_by_headers(request, response)))

    async def _run(self, request: bus_pb2.TransactRequest, deadline: float) -> bus_pb2.TransactResponse:
        names = [item.topic for item in request.appends]
        names += [item.topic for item in request.delays]
        names += [place.topic for item in request.consume for place in item.places]
        rows: dict[str, TopicRow] = {}
        claims: list[Claim] = []
        room = ExitStack()
        # What the claims are told when this call itself is cancelled: the operation goes on.
        outcome: HoldfastError | None = OutcomeUnknownError("the caller did not wait for the answer")
        try:
            try:
                for name in names:
                    rows[name] = self._topics.cached(name) or await self._find(name, deadline)
                if not request.consume:
                    await self._pass_gate(request, rows, deadline, room)
                consume = [self._settle(item, rows, claims) for item in request.consume]
                transaction = Transaction(request, rows, consume, self._encoder, self._state)
            except HoldfastError as refused:
                if isinstance(refused, _TAKEN):
                    await self._decide(request, deadline)
                known = self._done_before(request, rows)
                if known is None:
                    raise
                response = known
            else:
                for item, records in zip(request.appends, transaction.records, strict=True):
                    self._gate.add_backlog(rows[item.topic], records)
                with self._at_work(request.transaction_id):
                    response = await self._propose(transaction, claims[0].term if claims else 0, deadline)
            outcome = None
            if response.repeated_call:
                # An earlier call has settled them. Could they be claimed all the same, they are open again:
                # somebody has set the group's position since.
                outcome = AlreadySettledError("an earlier call of this transaction has settled them")
                for claim in claims:
                    claim.renounce()
            return response
        except HoldfastError as error:
            outcome = error
            raise
        finally:
            room.close()
            for claim in claims:
                claim.ended(outcome)

    async def _pass_gate(
        self, request: bus_pb2.TransactRequest, rows: Mapping[str, TopicRow], deadline: float, room: ExitStack
    ) -> None:
        """Hold up a transaction that consumes nothing as a publish would be: it is new work, too.

        Args:
            room: keeps its room in the log's queue.

        Raises:
            OverloadedError: after half of its time, so that its caller still hears that nothing was done.
        """
        parts = [(rows[item.topic], item.ByteSize()) for item in request.appends]
        # A backlog limit applies to delayed records when they are due, and not now.
        delayed = Counter[str]()
        for change in request.delays:
            delayed[change.topic] += change.ByteSize()
        parts += [(replace(rows[name], backlog=b""), size) for name, size in delayed.items()]
        priority = _priority(rows.values())
        await self._gate.enter(parts, priority, _until(deadline) / 2, refuse=False)
        room.callback(self._gate.leave, sum(size for _, size in parts), priority)

    @contextmanager
    def _at_work(self, transaction_id: bytes) -> Iterator[None]:
        self._under_way[transaction_id] += 1
        try:
            yield
        finally:
            self._under_way[transaction_id] -= 1
            if not self._under_way[transaction_id]:
                del self._under_way[transaction_id]

    async def _propose(
        self, transaction: Transaction, term: int, deadline: float
    ) -> bus_pb2.TransactResponse:
        for _ in range(_ROUNDS):
            if not transaction.left:
                break
            done = await self._bridge.propose(transaction.op(), _until(deadline), term)
            if done.result is not None and done.result.error.reason == DuplicateKeysError.reason:
                transaction.repeated(done.result.marked)
                continue
            result, index = unwrap(done)
            if result.transact.repeated_call:
                await self._bridge.wait_applied(index, _until(deadline))
                with self._store.read() as reader:
                    return _recall(reader, transaction, result.transact)
            transaction.stored(result.transact)
        if transaction.left:
            raise OverloadedError("others publish the same idempotency keys at the same time; try again")
        return transaction.answer()

    async def _decide(self, request: bus_pb2.TransactRequest, deadline: float) -> None:
        """Return when it can be read here whether earlier calls of a transaction have done it.

        Nobody may wait for such a call any longer, and what it proposed may be committed yet. So this
        comes behind it in the log: what is not done by then never will be.

        Raises:
            OutcomeUnknownError: an earlier call is still at it.
        """
        if request.transaction_id in self._under_way:
            raise OutcomeUnknownError("an earlier call of this transaction is not decided yet; try again")
        fence = log_pb2.Op(settle=log_pb2.SettleOp(group=request.consume[0].group))
        done = await self._bridge.propose(encode_op(fence), _until(deadline))
        if done.error is not None:
            raise done.error
        await self._bridge.wait_applied(done.index, _until(deadline))

    def _done_before(
        self, request: bus_pb2.TransactRequest, rows: Mapping[str, TopicRow]
    ) -> bus_pb2.TransactResponse | None:
        """The answer when an earlier call has done it; None: none has.

        Its records are not the session's any more by then, and its topics may be gone.
        """
        with self._store.read() as reader:
            known = marks.read_transaction(reader, request.transaction_id, 0)
            if known is None:
                return None
            result = log_pb2.TransactResult.FromString(known)
            if all(name in rows for name in _written_topics(request)):
                with suppress(HoldfastError):
                    return _recall(reader, Transaction(request, rows, (), self._encoder, self._state), result)
        # Which of the records is where cannot be worked out any more.
        response = bus_pb2.TransactResponse(appends=result.appends, repeated_call=True, delays=result.delays)
        name_outcomes(response, request)
        return response

    async def _find(self, name: str, deadline: float) -> TopicRow:
        return await self._topics.find(name, _until(deadline))

    # -- what is consumed ---------------------------------------------------------

    def _settle(
        self, consumed: bus_pb2.Consumed, rows: Mapping[str, TopicRow], claims: list[Claim]
    ) -> log_pb2.SettleOp:
        """
        Raises:
            HoldfastError: the records cannot be consumed like this.
        """
        if not consumed.session:
            with self._store.read() as reader:
                return _settle_places(reader, consumed, rows)
        if self.sessions is None:
            raise NotDeliveredError(
                f"no session {consumed.session[:40]!r} at this broker; subscribe anew, they come again",
                metadata={"group": consumed.group},
            )
        claim = self.sessions.claim(consumed)
        claims.append(claim)
        return claim.settle


def _priority(topics: Iterable[TopicRow | None]) -> Priority:
    """Return the highest priority of the topics that are known."""
    return min((priority_of(topic.priority) for topic in topics if topic), default=Priority.NORMAL)


def _recall(
    reader: Reader, transaction: Transaction, result: log_pb2.TransactResult
) -> bus_pb2.TransactResponse:
    # Whether a mark's time is over matters to new records only.
    return transaction.recalled(result, lambda topic_id, digest: marks.read(reader, topic_id, digest, 0))


def _settle_places(
    reader: Reader, consumed: bus_pb2.Consumed, rows: Mapping[str, TopicRow]
) -> log_pb2.SettleOp:
    """Records by their places, of whoever has them.

    Raises:
        FencedError: a partition has an owner, and the caller does not say it is the one.
    """
    row = groups.read(reader, consumed.group)
    definition = None if row is None else definition_of(row)
    owned = definition is None or definition.ordering is Ordering.PARTITION
    settle = log_pb2.SettleOp(group=consumed.group)
    for place in consumed.places:
        topic_id = rows[place.topic].id
        flow = flows.read(reader, consumed.group, topic_id, place.partition)
        if owned and flow.owner and not place.fence:
            raise FencedError(
                f"topic {place.topic!r} partition {place.partition} is owned by a member of group "
                f"{consumed.group!r}: consume by its session, or name the fence it was assigned with",
                metadata={"group": consumed.group, "topic": place.topic, "partition": str(place.partition)},
            )
        settle.flows.add(
            topic_id=topic_id,
            partition=place.partition,
            # Without an owner still the present one: a seek in between fences this out.
            fence=place.fence or flow.fence,
            base=place.base,
            runs=place.runs,
        )
    return settle


def _written_topics(request: bus_pb2.TransactRequest) -> list[str]:
    return [item.topic for item in request.appends] + sorted({item.topic for item in request.delays})


def _needs(request: bus_pb2.TransactRequest) -> list[Need]:
    """What the caller has to be allowed; of records consumed by session, it has joined their group."""
    needs = [Need("publish", "topic", name) for name in _written_topics(request)]
    for item in request.consume:
        needs.append(Need("consume", "group", item.group))
        needs += (Need("consume", "topic", place.topic) for place in item.places)
    return needs


def _check_consumed(consumed: bus_pb2.Consumed) -> None:
    """
    Raises:
        InvalidArgumentError: neither by session nor by place, or both.
    """
    check_name(consumed.group, what="group", field="consume.group")
    if consumed.session:
        if consumed.places:
            raise invalid("consume.places", "records are named by session and slot, or by place, not both")
        if not consumed.offsets:
            raise invalid("consume.offsets", "nothing is consumed")
    elif consumed.offsets:
        raise invalid("consume.session", "slots and leases are those of a session: name it")
    elif not consumed.places:
        raise invalid("consume.places", "nothing is consumed")


def _until(deadline: float) -> float:
    return max(0.0, deadline - asyncio.get_running_loop().time())
