"""Manages *receivers*: the members that a leader keeps for calls of ``Receive``.

A receiver holds the records of one call at a time. The caller's acks, nacks and silence count as that
member's, so leases, order, retries and dead letters work as for any member. A group has a receiver for each
call whose records are not durably settled. Unused receivers leave it, and their partitions go to other
members.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice

from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.group.replaying import NO_OFFER
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.membership.join_queue import conflict_of_call
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.settling.pending import Receipt
from holdfast.cluster.group_definition import Definition, Semantics, conflict
from holdfast.cluster.names import live_group, replay_of
from holdfast.common.feature_levels import RECEIVED_REPLAYS
from holdfast.common.pattern_letters import RepeatWarnings
from holdfast.errors import (
    FailedPreconditionError,
    HistoryChangedError,
    HoldfastError,
    LeaseExpiredError,
    LimitExceededError,
    NoLeaderError,
    UnavailableError,
)
from holdfast.rpc.access.consuming import MemberAccess
from holdfast.rpc.node.bridge import Repaired
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.services.consume.carried_acks import CarriedAcks, Refusals
from holdfast.rpc.services.consume.delivery_wire import add_plain
from holdfast.rpc.services.consume.receive_tokens import HISTORY_BYTES, Token
from holdfast.rpc.services.consume.receiver import Item, Receiver
from holdfast.rpc.services.consume.shared_entries import SharedEntries
from holdfast.v1 import bus_pb2

_OTHER_HISTORY = "the token is from before the cluster was restored or recovered, or from another cluster"
#: A receiver's member id is this prefix followed by a number.
_NAME = "_receiver-"
#: Receivers with waiting calls send a heartbeat this often, in seconds. The shortest ack timeout is 5 s.
PULSE_S = 1.0
#: After a response that lacked the keys of its own acks, this many calls wait for their acks first.
_WAITING_CALLS = 32


class Receivers:
    """Creates, reuses and retires the receivers of one group.

    Args:
        repaired: reads, and has damaged rows fetched from another node.

    Attributes:
        name: of the group, or of a named replay's hidden group.
        wakes: how often there may have been new records.
        live_lead: for how many live records the callers have not had the replay's share yet.
        closed_offer: the group still makes this offer, but calls cannot get records by it.
    """

    def __init__(self, name: str, host: GroupHost, node: Node, repaired: Repaired) -> None:
        self.wakes = self.live_lead = 0
        self.closed_offer: bus_pb2.ReplayOffer | None = None
        self._announced_offer = self._refused_offer = NO_OFFER
        self.name = name
        self._replay = replay_of(name)
        self._host = host
        self._store = node.store
        self._entries = SharedEntries(name, host, node.bridge, node.delivery)
        self._settings = node.delivery
        self._repaired = repaired
        self._loop = asyncio.get_running_loop()
        #: The keys are member ids. The least recently used receiver comes first.
        self._receivers: dict[str, Receiver] = {}
        #: These calls wait for records, in the order of their arrival.
        self.waiting: dict[asyncio.Future[None], None] = {}
        #: A caller has already been warned that its definition differs from the group's in these fields.
        self._warned_fields: set[str] = set()
        #: The warnings of repeated records, and the definition for which they were made.
        self._repeats: tuple[Definition, RepeatWarnings] | None = None
        #: This many further calls take records only after their acks are durable.
        self._calls_to_wait = 0
        #: If true, a limit on members has refused a receiver. Calls then wait for one that is finishing.
        self._is_at_member_limit = False
        self._calls = 0
        self._used_at = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def empty(self) -> bool:
        return not self._receivers and not self._calls

    # -- Receive ----------------------------------------------------------------

    @property
    def is_fetching(self) -> bool:
        """Tell whether records are on their way from the archive, so that an empty answer would mislead."""
        group = self._host.live.groups.get(self.name)
        return group is not None and group.notifications.is_fetching

    def check_readable(self) -> None:
        """Raise the error of the group's archived records, if it has some that cannot be read."""
        group = self._host.live.groups.get(self.name)
        if group is not None and group.notifications.fetch_error is not None:
            raise group.notifications.fetch_error.copy()

    def with_notice(self, response: bus_pb2.ReceiveResponse) -> bus_pb2.ReceiveResponse:
        """Add the group's latest warning to a response, unless another call has taken it."""
        group = self._host.live.groups.get(self.name)
        if group is not None and group.state.notice is not None:
            response.notice.CopyFrom(group.state.notice)
            group.state.notice = None
        elif group is not None and group.state.definition.patterns:
            self._warn_of_repeats(group.state.definition, response)
        return response

    def _warn_of_repeats(self, definition: Definition, response: bus_pb2.ReceiveResponse) -> None:
        """Add the warning that a member would log. A caller of Receive does not know the definition."""
        if self._repeats is None or self._repeats[0] != definition:
            made = RepeatWarnings(self.name, definition.topics, definition.exclude, definition.reads)
            self._repeats = definition, made
        for record in (each.record for each in response.records if each.record.headers):
            if text := self._repeats[1].check(record.topic, [(it.name, it.value) for it in record.headers]):
                response.notice.CopyFrom(bus_pb2.Notice(reason="LETTERS_REPEAT", text=text))
                return

    async def again(self, request_id: str) -> bus_pb2.ReceiveResponse | None:
        """Return the earlier response to a repeated call, or None if none of its records is still held."""
        living = (each for each in self._receivers.values() if each.session.ended is None)
        known = next((each for each in living if each.has(request_id)), None)
        answer = None if known is None else await known.answer_again(self._state)
        if answer is None or not answer.records:
            return None
        answer.replay = self._replay_name
        return answer

    async def take(
        self, request: bus_pb2.ReceiveRequest, access: MemberAccess, until: float, acks: CarriedAcks | None
    ) -> bus_pb2.ReceiveResponse | None:
        """Lease records through an idle receiver, or return None.

        Args:
            until: the time at which a scan ends.
            acks: the records are returned only if these acks become durable too.
        """
        wanted, read = request.max_records or 1, partial(self._read, access)
        for member, receiver in list(self._receivers.items()):
            if not receiver.idle:
                continue
            fetched = await receiver.take(wanted, read, self._repaired, self._host.pacer, until)
            if fetched is not None:
                if acks is not None and fetched.records < wanted and self._awaits_keys:
                    # With few keys, each response would have only the keys that the previous one lacked.
                    self._calls_to_wait = _WAITING_CALLS
                # Move this receiver to the end, so that the other receivers' partitions come first next time.
                if self._receivers.get(member) is receiver:
                    self._receivers[member] = self._receivers.pop(member)
                return await receiver.lease(
                    request.request_id, *self._answer(receiver.session, fetched), acks
                )
        return None

    @property
    def _awaits_keys(self) -> bool:
        """Tell whether a fetch has left out records because the acks of their keys are not durable yet."""
        return any(partition.flow.unstored.is_awaited for partition in self._state.partitions)

    def _read(self, access: MemberAccess, session: Session) -> Fetched | None:
        self._host.look()
        access.check(self._host.live.definition_for(session))
        with self._store.read() as reader:
            return self._host.live.fetch(reader, session, self._settings.decoded_message_bytes)

    def _answer(self, session: Session, fetched: Fetched) -> tuple[bus_pb2.ReceiveResponse, list[Token]]:
        state, tokens = self._state, []
        flows = [flow for flow, _ in fetched.whole] + [picked.flow for picked in fetched.sparse]
        partitions = {(flow.topic, flow.key[1]): state.partitions.by_key[flow.key] for flow in flows}
        delivery = bus_pb2.Delivery()
        add_plain(delivery, fetched)
        response = bus_pb2.ReceiveResponse(
            ack_timeout_ms=state.definition.ack_timeout_ms, replay=self._replay_name
        )
        for record in delivery.records:
            partition = partitions[record.topic, record.partition]
            token = Token(
                group=self.name,
                session=session.id,
                alias=partition.alias,
                lease=fetched.lease,
                topic_id=partition.key[0],
                partition=partition.key[1],
                offset=record.offset,
                fence=state.fence_of(partition),
                created_us=state.created_us,
                history=self._host.history[:HISTORY_BYTES],
            )
            response.records.add(record=record, token=token.encode())
            tokens.append(token)
        return response, tokens

    # -- named replays ----------------------------------------------------------

    @property
    def _replay_name(self) -> str:
        return "" if self._replay is None else self._replay.name

    @property
    def _offer(self) -> bus_pb2.ReplayOffer:
        group = self._host.live.groups.get(self.name)
        return NO_OFFER if group is None else group.state.offer

    def open_offer(self) -> bus_pb2.ReplayOffer | None:
        """Return the live group's offer of a replay that calls can take. Warn once of a low level."""
        if (offer := self._offer) is NO_OFFER or offer is self.closed_offer:
            return None
        if (level := self._state.context.level()) >= RECEIVED_REPLAYS.level:
            return offer
        if offer is not self._refused_offer:
            self._refused_offer, error = offer, RECEIVED_REPLAYS.refusal(level)
            self._state.notice = bus_pb2.Notice(reason=error.reason, text=str(error))
        return None

    @property
    def is_done(self) -> bool:
        """Tell whether this is the hidden group of a replay whose records are all settled."""
        group = self._host.live.groups.get(self.name)
        return group is not None and group.state.replay is not None and group.state.offer is NO_OFFER

    def may_restore(self, request_id: str) -> bool:
        """Tell whether an earlier leader may have stored a lease for this call, which no receiver has yet."""
        group = self._host.live.groups.get(self.name)
        if not request_id or group is None:
            return False
        ghosts = (seat.ghost for seat in group.state.members.seats.values() if seat.session is None)
        leases = (ghost.stored for ghost in ghosts if ghost is not None and ghost.stored is not None)
        return not group.state.defined or any(lease.request_id == request_id for lease in leases)

    # -- Settle -----------------------------------------------------------------

    async def settle(self, items: Sequence[Item]) -> dict[str, HoldfastError]:
        """Apply acks, nacks and extensions; return the refused tokens once the others are durable.

        Raises:
            HoldfastError: the outcome is not known, or the group cannot be joined.
        """
        self._check_host()
        with self.in_use():
            # Refuse tokens from before a restore, or from another cluster. Such a token could settle the
            # wrong record, because its offset and session id may now stand for a different delivery.
            refused: dict[str, HoldfastError] = {
                item.text: HistoryChangedError(_OTHER_HISTORY)
                for item in items
                if not self._host.history.startswith(item.token.history)
            }
            if not (items := [item for item in items if item.text not in refused]):
                return refused
            await self._gather()
            by_receiver, late = self._route(items)
            for receiver, those in by_receiver.items():
                for item, error in await receiver.settle(those):
                    if isinstance(error, LeaseExpiredError):
                        late.append(item)
                    else:
                        refused[item.text] = error
            return refused | (await self._settle_late(late) if late else {})

    def ack_response(self, tokens: Sequence[str]) -> Refusals | None:
        """Apply the acks of one whole response, so that their call can go on with another receiver.

        Returns:
            None if nothing was done, and the call must wait for ``settle``.
        """
        if self._host.ended is not None or self._host.transfers:
            return None
        if self._calls_to_wait:
            self._calls_to_wait -= 1
            return None
        self._host.look()
        group = self._host.live.groups.get(self.name)
        # A second receiver would split a caller's ordered partitions. For a slow caller, that receiver would
        # leave and join between two calls, which costs more entries than it saves.
        if group is None or group.state.owned or self._loop.time() - self._used_at >= self._idle_s:
            return None
        applied = (receiver.ack_all(tokens) for receiver in self._receivers.values())
        return next((each for each in applied if each is not None), None)

    async def _gather(self) -> None:
        """Wait until the group has read its rows, and receivers have taken over the restored leases."""
        while not any(each.session.welcomed and not each.session.ended for each in self._receivers.values()):
            self.look(bus_pb2.ReceiveRequest(group=self.name))
            await wait_for_any([self], self._loop.time() + PULSE_S)
        self._host.look()
        self._rejoin()

    def _route(self, items: Sequence[Item]) -> tuple[dict[Receiver, list[Item]], list[Item]]:
        """Return the items of each receiver, and those of leases that no receiver has."""
        late: list[Item] = []
        living = [each for each in self._receivers.values() if each.session.ended is None]
        known = {each.session.id: each for each in living}
        restored = {(lease.session, lease.number): each for each in living if (lease := each.restored)}
        found: dict[Receiver, list[Item]] = {}
        for item in items:
            token = item.token
            if receiver := known.get(token.session):
                found.setdefault(receiver, []).append(item)
            elif (receiver := restored.get((token.session, token.lease))) and (own := receiver.adopt(item)):
                found.setdefault(receiver, []).append(own)
            else:
                late.append(item)
        return found, late

    def _is_settled(self, token: Token) -> bool:
        partition = self._state.partitions.get(token.key)
        return partition is not None and token.offset in partition.flow.window

    async def _settle_late(self, items: Sequence[Item]) -> dict[str, HoldfastError]:
        """Settle records whose leases are over, or were not stored."""
        await self._gather()
        handled = {
            item.handled: item.text
            for item in items
            # Silently skip a lease extension that arrives after its record was settled: the race is harmless.
            if not (isinstance(item.outcome, bus_pb2.Extension) and self._is_settled(item.token))
        }
        durable: asyncio.Future[Receipt] = self._loop.create_future()

        def done(receipt: Receipt) -> None:
            if not durable.done():  # The caller may have given up.
                durable.set_result(receipt)

        errors = dict(self._host.live.settle_late(self.name, handled, done))
        self._entries.add_acks(durable)
        while not durable.done():
            await asyncio.wait((durable,), timeout=PULSE_S)
            self._check_host()
        for key, first, last, error in durable.result().lost:
            lost = (each for each in handled if each.key == key and first <= each.offset <= last)
            errors |= dict.fromkeys(lost, error)
        return {handled[record]: error for record, error in errors.items()}

    async def store_leases(self) -> None:
        """Park the records whose leases are in no member row, because the feature level was too low."""
        living = [each for each in self._receivers.values() if each.session.ended is None]
        holding = [each for each in living if each.session.holder.in_flight and each.session.stored is None]
        await asyncio.gather(*[each.park_records(self._state) for each in holding])

    # -- members ----------------------------------------------------------------

    @property
    def _state(self) -> GroupState:
        return self._host.live.groups[self.name].state

    @property
    def is_ready(self) -> bool:
        """Tell whether the receivers have their partitions and room, which an empty response needs."""
        sessions = [each.session for each in self._receivers.values()]
        if not sessions or not all(each.welcomed and not each.assignment_due for each in sessions):
            return False
        state = self._state
        return not (state.gathering or state.rebalance_due or state.rebalance.in_flight or self._awaits_room)

    @property
    def _awaits_room(self) -> bool:
        """Tell whether all allowed receivers are busy, but one will be free as soon as the log answers."""
        receivers = self._receivers.values()
        may_grow = len(receivers) < self._settings.max_receivers_per_group and not self._is_at_member_limit
        if may_grow or any(each.idle for each in receivers):
            return False
        return any(each.is_finishing for each in receivers)

    def _check_host(self) -> None:
        """Check that this node still leads.

        Raises:
            HoldfastError: this node leads no more.
        """
        if self._host.ended is not None:
            raise self._host.ended.copy()
        if self._host.transfers:
            raise NoLeaderError("this broker is transferring its leadership; retry")

    def look(self, request: bus_pb2.ReceiveRequest) -> bool:
        """Add a receiver if none is idle or joining; return True if the most allowed calls hold records.

        Raises:
            HoldfastError: leadership is lost, a receiver has ended, or the group does not fit the request.
        """
        self._check_host()
        self._host.look()
        for member, receiver in list(self._receivers.items()):
            if receiver.session.ended is not None:
                del self._receivers[member]
                receiver.leave()
                if isinstance(receiver.session.ended, LimitExceededError) and not self._is_at_member_limit:
                    # This may have been a caller's second receiver. A call that needs one is refused again.
                    self._is_at_member_limit = True
                # Raise nothing if the group was only rebuilt, as after a change of its filter. A new receiver
                # then joins it.
                elif not (receiver.session.welcomed and type(receiver.session.ended) is UnavailableError):
                    raise receiver.why_ended()
        welcomed = [receiver for receiver in self._receivers.values() if receiver.session.welcomed]
        most = self._settings.max_receivers_per_group
        if welcomed:
            state = self._state
            self._check(request)
            self._rejoin()
            if state.owned:
                # Each partition has one owner, so receivers beyond the number of partitions would be idle.
                most = min(most, len(state.partitions.by_key) or 1)
        if len(welcomed) < len(self._receivers) or any(each.idle for each in welcomed) or self._awaits_room:
            return False
        if len(self._receivers) < most:
            free = (name for name in map(self._member, range(1, most + 1)) if name not in self._receivers)
            self._join(next(free), request)
            return False
        return len(self._receivers) >= self._settings.max_receivers_per_group

    def _check(self, request: bus_pb2.ReceiveRequest) -> None:
        """Check that the group's definition fits a call, and warn once of each option that is overruled.

        Raises:
            FailedPreconditionError: the group's semantics are not at-least-once.
            GroupConflictError: the caller cannot work with the group's definition.
        """
        state, has = self._state, self._state.definition
        if has.semantics != Semantics.AT_LEAST_ONCE:
            raise FailedPreconditionError(
                f"group {self.name!r} is {has.semantics.name.lower().replace('_', ' ')}, and Receive serves "
                "at least once: join it as a member (Subscribe), or use another group"
            )
        if request.HasField("definition") and (differs := conflict(request.definition, has)) is not None:
            if error := conflict_of_call(request.definition, has, implicit=state.implicit):
                raise error
            if (field := differs.metadata["field"]) not in self._warned_fields:
                self._warned_fields.add(field)
                text = "the group's {field} is {group_has}, which overrules {asked} in the call's definition"
                state.notice = bus_pb2.Notice(
                    reason="DEFINITION_DIFFERS", text=text.format(**differs.metadata)
                )

    def _rejoin(self) -> None:
        """Take the seats of an earlier leader's receivers, because their partitions and leases wait."""
        for member, seat in list(self._state.members.seats.items()):
            if member.startswith(_NAME) and seat.session is None and not seat.over:
                known = self._receivers.get(member)
                if known is None or known.session.ended is not None:
                    self._join(member, bus_pb2.ReceiveRequest())

    def _member(self, number: int) -> str:
        # A replay's receivers have ids of their own, because equal ids would count as one worker's streams.
        return f"{_NAME}{number}" if self._replay is None else f"{_NAME}replay-{number}"

    def _join(self, member: str, request: bus_pb2.ReceiveRequest) -> None:
        definition = request.definition if request.HasField("definition") else None
        start = bus_pb2.SubscribeStart(
            group=live_group(self.name),
            protocol=2,
            member_id=member,
            consumer_name="receive",
            definition=definition,
        )
        if self._replay is not None:
            start.replay.name, start.replay.id = self._replay.name, self._replay.id
        seat_ms = round(self._settings.receiver_seat * 1000)
        self._receivers[member] = Receiver(self._host, self._entries, start, seat_ms, self.wake)

    # -- times ------------------------------------------------------------------

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keep the receivers while a call uses them."""
        self._calls += 1
        if self._timer is None:
            self._timer = self._loop.call_later(PULSE_S, self._tick)
        try:
            yield
        finally:
            self._calls -= 1
            self._used_at = self._loop.time()
            if not self._calls:
                for receiver in self._receivers.values():
                    receiver.rest()  # Stop fetching, because no call is left to take the records.

    def _tick(self) -> None:
        """Keep idle receivers alive while calls run, and retire those that were unused for a while."""
        self._timer = None
        if self._host.ended is not None:
            self._receivers.clear()
            self.wake(everybody=True)
            return
        if self._calls:
            for receiver in self._receivers.values():
                receiver.renew()
            self.wake()
        elif self._loop.time() - self._used_at >= self._idle_s:
            for member, receiver in list(self._receivers.items()):
                if receiver.idle or receiver.session.ended is not None:
                    del self._receivers[member]
                    receiver.leave()
        if self._receivers or self._calls:
            self._timer = self._loop.call_later(min(PULSE_S, self._idle_s), self._tick)

    @property
    def _idle_s(self) -> float:
        group = self._host.live.groups.get(self.name)
        seats = () if group is None else group.state.members.seats
        alone = all(member.startswith(_NAME) for member in seats)
        return self._settings.receiver_idle if alone else self._settings.receiver_idle_beside_members

    @property
    def lingers(self) -> list[float]:
        """Return the times at which batches that wait for more credits are due."""
        # Ignore busy receivers: they do not fetch, so their time can stay in the past and make a call spin.
        times = (each.session.holder.linger_until for each in self._receivers.values() if each.idle)
        return [at for at in times if at is not None]

    def wake(self, *, everybody: bool = False) -> None:
        """Wake one waiting call for each idle receiver; wake all if none is idle or ``everybody`` is set."""
        self.wakes += 1
        if (offer := self._offer) is not self._announced_offer:
            # Only the calls know whether they take replays.
            self._announced_offer, everybody = offer, True
        idle = sum(receiver.idle for receiver in self._receivers.values())
        wanted = len(self.waiting) if everybody or not idle else idle
        for future in list(islice(self.waiting, wanted)):
            del self.waiting[future]
            _end(future)


async def wait_for_any(sources: Sequence[Receivers], until: float) -> None:
    """Wait until one of these groups may have records, but not beyond the time ``until``."""
    loop = asyncio.get_running_loop()
    future = loop.create_future()
    for source in sources:
        source.waiting[future] = None
    timer = loop.call_at(min([until, *(at for source in sources for at in source.lingers)]), _end, future)
    try:
        await future
    finally:
        timer.cancel()
        for source in sources:
            source.waiting.pop(future, None)


def _end(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
