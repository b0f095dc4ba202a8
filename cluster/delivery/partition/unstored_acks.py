"""Keeps a key or a partition with its holder until the acks that have freed it are durable.

A new leader delivers a record again if its ack was not stored. The holder of that ack either returns and
names the record, or has died together with the later records. Another holder would keep its later record,
and the key would end on the earlier one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from holdfast.cluster.delivery.partition.leases import Holder

#: This queue id stands for all records of the partition.
WHOLE = -1


class FreedQueues(NamedTuple):
    """Names the queues that one ack has freed, and the holder that may go on with them, if any."""

    holder: Holder | None
    queue_ids: list[int]


class UnstoredAcks:
    """Tracks the queues of one flow whose latest ack is not durable yet."""

    def __init__(self) -> None:
        #: ``Flow`` appends the id of each queue that the current ack frees. ``add`` then takes the list.
        self.freed: list[int] = []
        #: If true, a member waits for one of these queues, and must be woken when an ack is durable.
        self.is_awaited = False
        self._latest: dict[int, FreedQueues] = {}
        self._acks: Counter[Holder | None] = Counter()

    def add(self, holder: Holder | None) -> FreedQueues:
        """Keep the queues in ``freed`` for a holder, or for nobody, until ``remove`` is called."""
        # A `Receive` holder must wait even for its own acks, because its callers can be different programs.
        ack = FreedQueues(None if holder is None or holder.settles_whole else holder, self.freed)
        self._latest.update(dict.fromkeys(self.freed, ack))
        self._acks[ack.holder] += 1
        self.freed = []
        return ack

    def remove(self, ack: FreedQueues) -> None:
        """Free the queues of an ack that is durable, unless a later ack keeps them."""
        latest = self._latest
        for queue_id in ack.queue_ids:
            if latest.get(queue_id) is ack:
                del latest[queue_id]
        self._acks[ack.holder] -= 1
        if not self._acks[ack.holder]:
            del self._acks[ack.holder]

    def may_block(self, holder: Holder) -> bool:
        """Tell whether any queue may be kept from a holder. A member that works alone never waits."""
        return len(self._acks) > (holder in self._acks)

    def names_any(self, queue_ids: Iterable[int]) -> bool:
        """Tell whether one of these queues has an ack that is not durable."""
        return not self._latest.keys().isdisjoint(queue_ids)

    def blocks(self, queue_id: int, holder: Holder) -> bool:
        """Tell whether a queue is kept from a holder, and note that the holder waits for it."""
        ack = self._latest.get(queue_id)
        if ack is None or ack.holder is holder:
            return False
        self.is_awaited = True
        return True
