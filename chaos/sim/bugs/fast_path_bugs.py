"""Plants bugs in the fast path, by which a new batch is leased without a search."""

from __future__ import annotations

from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.delivery.group.send.sending import Sending
from holdfast.cluster.delivery.log.tails import Tail
from holdfast.cluster.delivery.partition.keyed_flow import KeyedFlow
from holdfast.cluster.delivery.partition.leases import Holder


def _tail_ignores_key() -> AbstractContextManager[None]:
    stock = KeyedFlow.lease_tail

    def lease_tail(self: KeyedFlow, tail: Tail, holder: Holder, lease: int) -> bool:
        keyless = Tail(tail.stored, tail.start_offset)
        keyless.columns.queue_ids[0] = 0
        return stock(self, keyless, holder, lease)

    return replaced(KeyedFlow, "lease_tail", lease_tail)


def _tail_ignores_options() -> AbstractContextManager[None]:
    return replaced(Sending, "can_take_fast_path", property(lambda self: self.search.is_idle))


PLANTED = (
    Planted("tail_ignores_key", "the fast path leases a record whose key is taken", _tail_ignores_key),
    Planted("tail_ignores_options", "a group with a filter takes the fast path", _tail_ignores_options),
)
