"""Planted bugs of Receive and Settle, the calls of programs without a stream."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.delivery.group.join import stored_leases
from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.outcomes.late_acks import Handled
from holdfast.cluster.delivery.settling.pending import Receipt
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.errors import HoldfastError
from holdfast.rpc.services.consume.receiver import Item, Receiver
from holdfast.rpc.services.consume.token_router import TokenRouter


def _other_records() -> AbstractContextManager[None]:
    """The leader does not look at request ids: a call that is repeated is a new one."""
    return replaced(Receiver, "has", lambda *_: False)


def _late_ack_unstored() -> AbstractContextManager[None]:
    """An ack whose lease is over, or was another leader's, is confirmed, and nothing is done."""

    def settle_late(
        self: LiveGroup, handled: Iterable[Handled], receipt: Receipt, now: float
    ) -> list[tuple[Handled, HoldfastError]]:
        receipt.end()
        return []

    return replaced(LiveGroup, "settle_late", settle_late)


def _lease_not_restored() -> AbstractContextManager[None]:
    """Make a new leader ignore the stored leases, so that it delivers records that callers still hold."""
    return replaced(stored_leases, "restore", lambda *_: None)


def _late_ack_uncounted() -> AbstractContextManager[None]:
    """Leave the late acks of a named replay out of its count of handled records."""
    stock = LiveGroup.settle_late

    def settle_late(
        self: LiveGroup, handled: Iterable[Handled], receipt: Receipt, now: float
    ) -> list[tuple[Handled, HoldfastError]]:
        with replaced(Settling, "handled", lambda *_: None):
            return stock(self, handled, receipt, now)

    return replaced(LiveGroup, "settle_late", settle_late)


def _old_nack_ends_lease() -> AbstractContextManager[None]:
    """Hand a receiver the nacks of its earlier leases too, although another caller has its records now."""
    stock = TokenRouter.settle

    async def settle(self: TokenRouter, items: Sequence[Item]) -> dict[str, HoldfastError]:
        for item in items:
            for receiver in self.receivers.granted_by(item.token.session):
                session = receiver.session
                if (
                    item.is_nack
                    and session.id == item.token.session
                    and session.holder.lease > item.token.lease
                ):
                    await receiver.settle([item])
        return await stock(self, items)

    return replaced(TokenRouter, "settle", settle)


PLANTED = (
    Planted("old_nack_ends_lease", "an old nack gives one caller's records to another", _old_nack_ends_lease),
    Planted("late_ack_uncounted", "a replay counts a late ack as filtered", _late_ack_uncounted),
    Planted("lease_not_restored", "a caller loses its records with the leader", _lease_not_restored),
    Planted("other_records", "a repeated Receive gives other records", _other_records),
    Planted("late_ack_unstored", "a late ack is confirmed and not stored", _late_ack_unstored),
)
