"""Takes the acks, nacks and lease extensions of callers to the receivers that hold their records."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from holdfast.cluster.delivery.settling.pending import Receipt
from holdfast.errors import HistoryChangedError, HoldfastError, LeaseExpiredError
from holdfast.rpc.runtime.group_host import GroupHost
from holdfast.rpc.services.consume.receive_tokens import Token
from holdfast.rpc.services.consume.receiver import Item
from holdfast.rpc.services.consume.receivers import PULSE_S, Receivers
from holdfast.rpc.services.consume.shared_entries import SharedEntries
from holdfast.v1 import bus_pb2

_OTHER_HISTORY = "the token is from before the cluster was restored or recovered, or from another cluster"


class TokenRouter:
    """Settles the tokens of one group: by the receiver that has their lease, or else as late outcomes.

    Args:
        gather: waits until the group has read its rows, and receivers have taken over the restored leases.
    """

    def __init__(
        self,
        name: str,
        host: GroupHost,
        receivers: Receivers,
        entries: SharedEntries,
        gather: Callable[[], Awaitable[None]],
    ) -> None:
        self._name = name
        self._host = host
        self.receivers = receivers
        self._entries = entries
        self._gather = gather

    async def settle(self, items: Sequence[Item]) -> dict[str, HoldfastError]:
        """Apply acks, nacks and extensions; return the refused tokens once the others are durable.

        Raises:
            HoldfastError: the outcome is not known, or the group cannot be joined.
        """
        self._host.check_leading()
        refused: dict[str, HoldfastError] = {}
        by_lease: dict[tuple[str, int], list[Item]] = {}
        for item in items:
            if self._host.history.startswith(item.token.history):
                by_lease.setdefault((item.token.session, item.token.lease), []).append(item)
            else:
                # Such a token could settle the wrong record, because its offset and session id may now stand
                # for a different delivery.
                refused[item.text] = HistoryChangedError(_OTHER_HISTORY)
        if not by_lease:
            return refused
        with self.receivers.in_use():
            await self._gather()
            late: list[Item] = []
            for (session, number), those in by_lease.items():
                for item, error in await self._settle_lease(session, number, those):
                    if error is None or isinstance(error, LeaseExpiredError):
                        late.append(item)
                    else:
                        refused[item.text] = error
            late.sort(key=lambda item: item.token.offset)
            if late:
                refused |= await self._settle_late(late)
            for lease, those in by_lease.items():
                ended = (it.token for it in those if not isinstance(it.outcome, bus_pb2.Extension))
                places = ((it.key, it.offset) for it in ended)
                self._host.live.silences.note_outcomes(self._name, lease, places)
            return refused

    async def _settle_lease(
        self, session: str, number: int, items: Sequence[Item]
    ) -> Sequence[tuple[Item, HoldfastError | None]]:
        """Settle the items of one lease, and return the others: with their refusal, or None if not held.

        A receiver serves one caller after another, so only the tokens of its newest lease may speak for it.
        In an ordered partition, an older nack would end the leases of the present caller. So nothing may be
        awaited between finding the receiver and handing it the items.
        """
        for receiver in self.receivers.granted_by(session):
            if (receiver.session.id, receiver.session.holder.lease) == (session, number):
                return await receiver.settle(items)
            if (lease := receiver.restored) and (lease.session, lease.number) == (session, number):
                adopted = [(item, receiver.adopt(item)) for item in items]
                held = [own for _, own in adopted if own is not None]
                refused = await receiver.settle(held) if held else []
                return [*refused, *((item, None) for item, own in adopted if own is None)]
        return [(item, None) for item in items]

    def _is_settled(self, token: Token) -> bool:
        partition = self._host.live.groups[self._name].state.partitions.get(token.key)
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
        durable: asyncio.Future[Receipt] = asyncio.get_running_loop().create_future()

        def done(receipt: Receipt) -> None:
            if not durable.done():  # The caller may have given up.
                durable.set_result(receipt)

        errors = dict(self._host.live.settle_late(self._name, handled, done))
        self._entries.add_acks(durable)
        while not durable.done():
            await asyncio.wait((durable,), timeout=PULSE_S)
            self._host.check_leading()
        for key, first, last, error in durable.result().lost:
            lost = (each for each in handled if each.key == key and first <= each.offset <= last)
            errors |= dict.fromkeys(lost, error)
        return {handled[record]: error for record, error in errors.items()}
