"""Manages *receivers*: the members that a leader keeps for calls of ``Receive``.

A receiver holds the records of one call at a time. The caller's acks, nacks and silence count as that
member's, so leases, order, retries and dead letters work as for any member. A group has a receiver for each
call with unsettled records. Unused receivers leave it, and their partitions go to other members.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice

from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.group.late_acks import Handled
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.delivery.settling.pending import Receipt
from holdfast.cluster.group_definition import Definition, Semantics, conflict
from holdfast.errors import (
    FailedPreconditionError,
    HistoryChangedError,
    HoldfastError,
    LeaseExpiredError,
    NoLeaderError,
    OverloadedError,
)
from holdfast.rpc.access.consuming import MemberAccess
from holdfast.rpc.node.bridge import Repaired
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.rpc.services.consume.delivery_wire import add_plain
from holdfast.rpc.services.consume.receive_tokens import HISTORY_BYTES, Token
from holdfast.rpc.services.consume.receiver import Item, Receiver
from holdfast.storage.port import Store
from holdfast.v1 import bus_pb2

#: How receivers are called among the members of a group, with a number.
_OTHER_HISTORY = "the token is from before the cluster was restored or recovered, or from another cluster"
_NAME = "_receiver-"
#: How often receivers that calls wait for say that they live, in seconds: the shortest ack timeout is 5 s.
_PULSE_S = 1.0
#: A call may scan for this many seconds even if its wait is over, so that a call without a wait finds
#: a record behind some that a filter skips.
_MIN_SCAN_S = 1.0


class Receivers:
    """Creates, reuses and retires the receivers of one group.

    Args:
        name: of the group.
        repaired: reads, and has damaged rows fetched from another node.
    """

    def __init__(
        self, name: str, host: GroupHost, store: Store, settings: DeliverySettings, repaired: Repaired
    ) -> None:
        self._name = name
        self._host = host
        self._store = store
        self._settings = settings
        self._repaired = repaired
        self._loop = asyncio.get_running_loop()
        #: By member id, the one that was used longest ago first.
        self._receivers: dict[str, Receiver] = {}
        #: Calls that wait, in the order in which they came to.
        self._waiting: dict[asyncio.Future[None], None] = {}
        self._calls = 0
        self._used_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def empty(self) -> bool:
        return not self._receivers and not self._calls

    # -- Receive ----------------------------------------------------------------

    async def receive(
        self, request: bus_pb2.ReceiveRequest, until: float, access: MemberAccess
    ) -> bus_pb2.ReceiveResponse:
        """Return records as soon as there are some, or an empty response at the time ``until``.

        Raises:
            OverloadedError: ``max_receivers_per_group`` other calls hold records of the group.
            HoldfastError: the group cannot be joined, serves no such calls, or has only unreadable records.
        """
        with self._call():
            while True:
                full = self._look(request)
                found = self._again(request.request_id) or await self._take(request, access, until)
                if found is not None:
                    self._wake()  # there may be more, for others
                    return self._with_notice(found)
                now = self._loop.time()
                if now >= until and full:
                    most = self._settings.max_receivers_per_group
                    raise OverloadedError(
                        f"{most} calls have records of group {self._name!r}: settle some first"
                    )
                is_sure = self._ready and (now >= until + self._settings.repair_wait or not self._is_fetching)
                if now >= until and (is_sure or now >= until + self._settings.call_timeout):
                    return self._empty_response()
                await self._wait(until if until > now else now + _PULSE_S)

    @property
    def _is_fetching(self) -> bool:
        """Tell whether records are on their way from the archive, so that an empty answer would mislead."""
        group = self._host.live.groups.get(self._name)
        return group is not None and group.notifications.is_fetching

    def _empty_response(self) -> bus_pb2.ReceiveResponse:
        """Say that the group has no records, unless it has archived ones that cannot be read."""
        group = self._host.live.groups.get(self._name)
        if group is not None and group.notifications.fetch_error is not None:
            raise group.notifications.fetch_error.copy()
        return self._with_notice(bus_pb2.ReceiveResponse())

    def _with_notice(self, response: bus_pb2.ReceiveResponse) -> bus_pb2.ReceiveResponse:
        """Add the group's latest warning to a response, unless another call has taken it."""
        group = self._host.live.groups.get(self._name)
        if group is not None and group.state.notice is not None:
            response.notice.CopyFrom(group.state.notice)
            group.state.notice = None
        return response

    def _again(self, request_id: str) -> bus_pb2.ReceiveResponse | None:
        """Return the earlier response to a repeated call, or None if none of its records is still held."""
        known = next((each for each in self._receivers.values() if each.has(request_id)), None)
        answer = None if known is None else known.answer_again(self._state)
        return answer if answer is not None and answer.records else None

    async def _take(
        self, request: bus_pb2.ReceiveRequest, access: MemberAccess, until: float
    ) -> bus_pb2.ReceiveResponse | None:
        until = max(until, self._loop.time() + _MIN_SCAN_S)
        for member, receiver in list(self._receivers.items()):
            if not receiver.idle:
                continue
            fetched = await receiver.take(
                request.max_records or 1, partial(self._read, access), self._repaired, self._host.pacer, until
            )
            if fetched is not None:
                # The partitions of the others come first next time.
                if self._receivers.get(member) is receiver:
                    self._receivers[member] = self._receivers.pop(member)
                receiver.request_id = request.request_id
                receiver.answer = self._answer(receiver.session, fetched)
                return receiver.answer
        return None

    def _read(self, access: MemberAccess, session: Session) -> Fetched | None:
        self._host.look()
        access.check(self._host.live.definition_for(session))
        with self._store.read() as reader:
            return self._host.live.fetch(reader, session, self._settings.decoded_message_bytes)

    def _answer(self, session: Session, fetched: Fetched) -> bus_pb2.ReceiveResponse:
        state = self._state
        flows = [flow for flow, _ in fetched.whole] + [picked.flow for picked in fetched.sparse]
        partitions = {(flow.topic, flow.key[1]): state.partitions.by_key[flow.key] for flow in flows}
        delivery = bus_pb2.Delivery()
        add_plain(delivery, fetched)
        response = bus_pb2.ReceiveResponse(ack_timeout_ms=state.definition.ack_timeout_ms)
        for record in delivery.records:
            partition = partitions[record.topic, record.partition]
            token = Token(
                group=self._name,
                session=session.id,
                slot=partition.slot,
                lease=fetched.lease,
                topic_id=partition.key[0],
                partition=partition.key[1],
                offset=record.offset,
                fence=state.fence_of(partition),
                created_us=state.created_us,
                history=self._host.history[:HISTORY_BYTES],
            )
            response.records.add(record=record, token=token.encode())
        return response

    # -- Settle -----------------------------------------------------------------

    async def settle(self, items: Sequence[Item]) -> dict[str, HoldfastError]:
        """Apply acks, nacks and extensions; return the refused tokens once the others are durable.

        Raises:
            HoldfastError: the outcome is not known, or the group cannot be joined.
        """
        self._check_host()
        with self._call():
            by_session: dict[str, list[Item]] = {}
            refused: dict[str, HoldfastError] = {}
            for item in items:
                # A restored cluster uses offsets, fences and the names of sessions again.
                if self._host.history.startswith(item.token.history):
                    by_session.setdefault(item.token.session, []).append(item)
                else:
                    refused[item.text] = HistoryChangedError(_OTHER_HISTORY)
            known = {receiver.session.id: receiver for receiver in self._receivers.values()}
            late: dict[Handled, str] = {}
            self._host.look()
            for session, those in by_session.items():
                receiver = known.get(session)
                if receiver is None or receiver.session.ended is not None:
                    over = LeaseExpiredError("the lease of the record is over; it is delivered again")
                    found: list[tuple[Item, HoldfastError]] = [(item, over) for item in those]
                else:
                    found = await receiver.settle(those)
                for item, error in found:
                    if isinstance(error, LeaseExpiredError):
                        late[item.handled] = item.text
                    else:
                        refused[item.text] = error
            return refused | (await self._settle_late(late) if late else {})

    async def _settle_late(self, handled: Mapping[Handled, str]) -> dict[str, HoldfastError]:
        """Settle records whose leases are over, or were another leader's."""
        while not any(receiver.session.welcomed for receiver in self._receivers.values()):
            self._look(bus_pb2.ReceiveRequest(group=self._name))  # a group with a member has read its rows
            await self._wait(self._loop.time() + _PULSE_S)
        durable: asyncio.Future[Receipt] = self._loop.create_future()

        def done(receipt: Receipt) -> None:
            if not durable.done():  # the caller may have given up
                durable.set_result(receipt)

        self._host.look()
        errors = dict(self._host.live.settle_late(self._name, handled, done))
        while not durable.done():
            await asyncio.wait((durable,), timeout=_PULSE_S)
            self._check_host()
        for key, first, last, error in durable.result().lost:
            lost = (each for each in handled if each.key == key and first <= each.offset <= last)
            errors |= dict.fromkeys(lost, error)
        return {handled[record]: error for record, error in errors.items()}

    async def store_leases(self) -> None:
        """Store the leases of all callers in the log."""
        holding = [each for each in self._receivers.values() if each.session.holder.in_flight]
        await asyncio.gather(*[each.store_leases(self._state) for each in holding if not each.session.ended])

    # -- members ----------------------------------------------------------------

    @property
    def _state(self) -> GroupState:
        return self._host.live.groups[self._name].state

    @property
    def _ready(self) -> bool:
        """Tell whether all receivers have their partitions; an empty response waits for that."""
        if not self._receivers or not all(each.session.welcomed for each in self._receivers.values()):
            return False
        state = self._state
        return not (state.gathering or state.rebalance_due or state.rebalance.in_flight)

    def _check_host(self) -> None:
        """Check that this node still leads.

        Raises:
            HoldfastError: this node leads no more.
        """
        if self._host.ended is not None:
            raise self._host.ended.copy()
        if self._host.transfers:
            raise NoLeaderError("this broker is transferring its leadership; retry")

    def _look(self, request: bus_pb2.ReceiveRequest) -> bool:
        """Add a receiver if none is idle or joining; return True if none is idle and the limit is reached.

        Raises:
            HoldfastError: leadership is lost, a receiver has ended, or the group does not fit the request.
        """
        self._check_host()
        self._host.look()
        for member, receiver in list(self._receivers.items()):
            if receiver.session.ended is not None:
                del self._receivers[member]
                receiver.leave()
                raise receiver.why_ended()
        welcomed = [receiver for receiver in self._receivers.values() if receiver.session.welcomed]
        most = self._settings.max_receivers_per_group
        if welcomed:
            state = self._state
            _check(state.definition, request)
            for member, seat in list(state.members.seats.items()):
                if member.startswith(_NAME) and seat.session is None and not seat.over:
                    self._join(member, request)  # of an earlier leader: its partitions wait for it
            if state.owned:
                most = min(most, len(state.partitions.by_key) or 1)  # further ones would own nothing
        if len(welcomed) < len(self._receivers) or any(receiver.idle for receiver in welcomed):
            return False
        if len(self._receivers) < most:
            free = (name for name in map(_member, range(1, most + 1)) if name not in self._receivers)
            self._join(next(free), request)
        return len(self._receivers) >= self._settings.max_receivers_per_group

    def _join(self, member: str, request: bus_pb2.ReceiveRequest) -> None:
        definition = request.definition if request.HasField("definition") else None
        start = bus_pb2.SubscribeStart(
            group=self._name, protocol=2, member_id=member, consumer_name="receive", definition=definition
        )
        seat_ms = round(self._settings.receiver_seat * 1000)
        self._receivers[member] = Receiver(self._host, start, seat_ms, self._wake)

    # -- times ------------------------------------------------------------------

    @contextmanager
    def _call(self) -> Iterator[None]:
        """Keep the receivers while a call uses them."""
        self._calls += 1
        if self._timer is None:
            self._timer = self._loop.call_later(_PULSE_S, self._tick)
        try:
            yield
        finally:
            self._calls -= 1
            self._used_at = self._loop.time()
            if not self._calls:
                for receiver in self._receivers.values():
                    receiver.rest()  # nobody takes what it would be given

    def _tick(self) -> None:
        """Keep idle receivers alive while calls run, and retire those that were unused for a while."""
        self._timer = None
        if self._host.ended is not None:
            self._receivers.clear()
            self._wake(everybody=True)
            return
        if self._calls:
            for receiver in self._receivers.values():
                receiver.renew()
            self._wake()
        elif self._loop.time() - self._used_at >= self._idle_s:
            for member, receiver in list(self._receivers.items()):
                if receiver.idle or receiver.session.ended is not None:
                    del self._receivers[member]
                    receiver.leave()
        if self._receivers or self._calls:
            self._timer = self._loop.call_later(min(_PULSE_S, self._idle_s), self._tick)

    @property
    def _idle_s(self) -> float:
        group = self._host.live.groups.get(self._name)
        seats = () if group is None else group.state.members.seats
        alone = all(member.startswith(_NAME) for member in seats)
        return self._settings.receiver_idle if alone else self._settings.receiver_idle_beside_members

    def _wake(self, *, everybody: bool = False) -> None:
        """Wake one waiting call for each idle receiver; wake all if none is idle or ``everybody`` is set."""
        idle = sum(receiver.idle for receiver in self._receivers.values())
        wanted = len(self._waiting) if everybody or not idle else idle
        for future in list(islice(self._waiting, wanted)):
            del self._waiting[future]
            _end(future)

    async def _wait(self, until: float) -> None:
        future = self._loop.create_future()
        self._waiting[future] = None
        # A batch may wait for credits. What a busy receiver waited for is over, and would keep the loop busy.
        lingers = (each.session.holder.linger_until for each in self._receivers.values() if each.idle)
        at = min([until, *(each for each in lingers if each is not None)])
        timer = self._loop.call_at(at, _end, future)
        try:
            await future
        finally:
            timer.cancel()
            self._waiting.pop(future, None)


def _end(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _member(number: int) -> str:
    return f"{_NAME}{number}"


def _check(has: Definition, request: bus_pb2.ReceiveRequest) -> None:
    """Check that a group's definition fits a call of ``Receive``.

    Raises:
        FailedPreconditionError: the group's semantics are not at-least-once.
        GroupConflictError: the request's definition conflicts with the group's.
    """
    if has.semantics != Semantics.AT_LEAST_ONCE:
        raise FailedPreconditionError(
            f"group {request.group!r} is {has.semantics.name.lower().replace('_', ' ')}, and Receive serves "
            "at least once: join it as a member (Subscribe), or use another group"
        )
    error = conflict(request.definition, has) if request.HasField("definition") else None
    if error is not None:
        raise error
