"""Implements a receiver: a member of a group that the leader keeps for calls of ``Receive``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec

from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.group.late_acks import Handled
from holdfast.cluster.delivery.group.state import GroupState
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.conditions.pacer import Pacer
from holdfast.errors import HoldfastError, UnavailableError, from_reason
from holdfast.rpc.node.bridge import Repaired
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.rpc.services.consume.receive_tokens import Token, decode
from holdfast.storage import archive, partitions
from holdfast.storage.damage import DamagedRowError
from holdfast.v1 import bus_pb2

#: Items in one message to the group, half of what it takes: an ack counts as two.
_ITEMS = 8_000
#: How long a damaged batch is waited for, in seconds.
_REPAIR_S = 1.0


class Item(NamedTuple):
    """Holds one ack, nack or lease extension, with the token of its record."""

    text: str
    token: Token
    said: bus_pb2.Nack | bus_pb2.Extension | None = None

    @property
    def offsets(self) -> bus_pb2.OffsetRuns:
        token = self.token
        return bus_pb2.OffsetRuns(slot=token.slot, lease=token.lease, base=token.offset, runs=(0, 1))

    @property
    def handled(self) -> Handled:
        """Return the item in the form that any leader understands."""
        said, handled = self.said, self.token.handled
        if isinstance(said, bus_pb2.Nack):
            delay_ms = said.delay_ms if said.HasField("delay_ms") else None
            return handled._replace(kind=said.kind, delay_ms=delay_ms, error=said.error)
        if said is None:
            return handled
        return handled._replace(kind=bus_pb2.NACK_KIND_PARK, delay_ms=said.by_ms, is_extension=True)


class Receiver:
    """Acts as a member of a group inside the leader, and holds the records of one call at a time.

    Attributes:
        request_id: of the call that has its records; empty: the caller gave none.
        answer: the response to that call.
    """

    def __init__(
        self, host: GroupHost, start: bus_pb2.SubscribeStart, seat_ms: int, changed: Callable[[], None]
    ) -> None:
        self.request_id = ""
        self.answer: bus_pb2.ReceiveResponse | None = None
        self._live = host.live
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._listens = False
        self._taking = False
        self._number = 0
        self._settling: dict[int, asyncio.Future[Sequence[bus_pb2.Refusal]]] = {}
        hello = msgspec.structs.replace(
            check_start(start, max_credits=0), seat_ms=seat_ms, by_calls=True, caller=CALLER.get()
        )
        self.session: Session = host.live.join(hello, self._notify)

    @property
    def idle(self) -> bool:
        """Tell whether the receiver is free to take records for another call."""
        session = self.session
        busy = self._taking or session.holder.in_flight or self._settling
        return session.welcomed and session.ended is None and not busy

    def has(self, request_id: str) -> bool:
        """Tell whether the receiver holds records of the call with this id."""
        return bool(request_id) and self.request_id == request_id and self.session.holder.in_flight > 0

    def answer_again(self, state: GroupState) -> bus_pb2.ReceiveResponse:
        """Repeat the last response and renew its leases, because the caller never got it.

        Records that were settled meanwhile, by a token of an earlier lease, are left out and their leases
        end. So are records that were removed meanwhile, because an erased record must not be served.
        """
        again, settle = bus_pb2.ReceiveResponse(), bus_pb2.Settle()
        if self.answer is not None:
            again.ack_timeout_ms = self.answer.ack_timeout_ms
            for received in self.answer.records:
                token = decode(received.token)
                partition = state.partitions.get((token.topic_id, token.partition))
                held = None if partition is None else partition.flow.leases.at(token.offset)
                if partition is None or held is None or held.holder is not self.session.holder:
                    continue
                if token.offset in partition.flow.window or _is_removed(state, token):
                    settle.acks.append(Item(received.token, token).offsets)
                else:
                    again.records.append(received)
        self._live.settle(self.session, settle)
        return again

    async def take(
        self,
        records: int,
        read: Callable[[Session], Fetched | None],
        repaired: Repaired,
        pacer: Pacer,
        until: float,
    ) -> Fetched | None:
        """Lease up to ``records`` records, or return None; ``changed`` is called when there may be some.

        Args:
            until: the time at which a scan that has found nothing ends. The next call continues that scan.
        """
        self._taking = True
        try:
            self._live.grant(self.session, records)
            while (fetched := await repaired(lambda: read(self.session), _REPAIR_S)) is not None:
                if fetched.records:
                    self._live.grant(self.session, 0)
                    return fetched
                if self._loop.time() >= until:
                    break
                # The fetch has looked through much and found nothing, so others run first.
                await (pacer.wait() if fetched.needs_budget else asyncio.sleep(0))
                if self.session.ended is not None:
                    break
            return None
        finally:
            self._taking = False

    async def settle(self, items: Sequence[Item]) -> list[tuple[Item, HoldfastError]]:
        """Apply acks, nacks and extensions; return the refused ones once the others are durable."""
        found = []
        for at in range(0, len(items), _ITEMS):
            part = items[at : at + _ITEMS]
            refusals = await self._settle(part)
            found += [(item, error) for item in part if (error := _refusal(item.token, refusals)) is not None]
        if not self.session.holder.in_flight:
            self.answer = None
        return found

    async def _settle(self, items: Iterable[Item]) -> Sequence[bus_pb2.Refusal]:
        self._number = number = self._number + 1
        settle = bus_pb2.Settle(number=number)
        for item in items:
            if item.said is None:
                settle.acks.append(item.offsets)
            elif isinstance(item.said, bus_pb2.Nack):
                settle.nacks.append(item.said)
            else:
                settle.extensions.append(item.said)
        answer: asyncio.Future[Sequence[bus_pb2.Refusal]] = self._loop.create_future()
        self._settling[number] = answer
        try:
            self._live.settle(self.session, settle)
            return await answer
        finally:
            self._settling.pop(number, None)

    async def store_leases(self, state: GroupState) -> None:
        """Park the held records until their leases end, which costs no attempt and binds the next leader."""
        items, timeout_at = [], self.session.renewed + state.definition.ack_timeout_ms / 1000
        # The last record goes first, because a park voids the later leases of an ordered partition.
        for received in reversed(self.answer.records if self.answer else ()):
            token = decode(received.token)
            if (partition := state.partitions.get(token.handled.key)) is not None:
                left = max(timeout_at, partition.flow.extended_until(token.offset)) - self._loop.time()
                park = bus_pb2.Nack(slot=token.slot, lease=token.lease, offset=token.offset)
                park.kind, park.error = bus_pb2.NACK_KIND_PARK, token.handled.note
                park.delay_ms = max(0, int(left * 1000))
                items.append(Item(received.token, token, park))
        await self.settle(items)

    def renew(self) -> None:
        """Send the group a heartbeat if the receiver is idle."""
        if self.idle:
            self._live.hear(self.session)

    def rest(self) -> None:
        """Withdraw an idle receiver's credits until the next call."""
        if self.idle:
            self._live.grant(self.session, 0)

    def why_ended(self) -> HoldfastError:
        """Return the error for a call whose receiver has ended."""
        ended = self.session.ended
        if ended is None or isinstance(ended, DamagedRowError):
            return UnavailableError("the group is being reloaded, possibly at another broker; retry")
        return ended.copy()

    def leave(self) -> None:
        """Leave the group, which gives the receiver's records and partitions to other members."""
        self._live.leave(self.session, orderly=True)

    def _notify(self) -> None:
        """Schedule the reading of the group's messages: the group calls this in the middle of its work."""
        if not self._listens:
            self._listens = True
            self._loop.call_soon(self._listen)

    def _listen(self) -> None:
        self._listens = False
        while (told := self._live.next_message(self.session)) is not None:
            if told.WhichOneof("kind") == "settled":
                for number in (told.settled.number, *told.settled.also):
                    answer = self._settling.pop(number, None)
                    if answer is not None and not answer.done():
                        answer.set_result(told.settled.refusals)
        if self.session.ended is not None:
            for answer in self._settling.values():
                if not answer.done():
                    answer.set_exception(self.why_ended())
            self._settling.clear()
        self._changed()


def _is_removed(state: GroupState, token: Token) -> bool:
    with state.context.read() as reader:
        chunk = archive.chunk_at(reader, token.topic_id, token.partition, token.offset)
        if chunk is not None and not chunk.removed:
            return False
        row = partitions.index_at(reader, token.topic_id, token.partition, token.offset)
    return row is None or row.is_removed(token.offset)


def _refusal(token: Token, refusals: Iterable[bus_pb2.Refusal]) -> HoldfastError | None:
    """Return the error of the refusal that covers a token's record, or None."""
    for refusal in refusals:
        if refusal.slot == token.slot and refusal.first_offset <= token.offset <= refusal.last_offset:
            error = refusal.error
            return from_reason(error.reason, error.message, metadata=dict(error.metadata))
    return None
