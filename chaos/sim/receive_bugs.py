"""Planted bugs of Receive and Settle, the calls of programs without a stream."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager

from holdfast.chaos.sim.planting import Planted, replaced
from holdfast.cluster.delivery.group import stored_leases
from holdfast.cluster.delivery.group.late_acks import Handled
from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.settling.pending import Receipt
from holdfast.errors import HoldfastError
from holdfast.rpc.services.consume.receiver import Receiver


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


PLANTED = (
    Planted("lease_not_restored", "a caller loses its records with the leader", _lease_not_restored),
    Planted("other_records", "a repeated Receive gives other records", _other_records),
    Planted("late_ack_unstored", "a late ack is confirmed and not stored", _late_ack_unstored),
)
