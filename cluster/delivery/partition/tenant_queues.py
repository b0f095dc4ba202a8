"""What waits in one partition, tenant by tenant, and whose turn it is.

Tenants take turns, a record each (round robin). Who has as many records as its limit allows is left out until
``TenantLimits`` resumes it.
"""

from __future__ import annotations

from collections import deque

from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.offset_queue import OffsetQueue
from holdfast.cluster.delivery.partition.tenant_limits import TenantLimits

#: Tenants of which records wait in a partition at a time. Further ones are found when one of them has none.
MOST_TENANTS = 10_000


class Tenant:
    """What waits of one tenant in a partition.

    Attributes:
        again: records that were handed out before and have no queue: given back, or due after a failure.
        queue_ids: keys whose first record may go out again.
        fresh: records that were never handed out. A key of theirs may be busy.
        in_turn: it stands among those who take turns.
    """

    __slots__ = ("again", "fresh", "in_turn", "number", "queue_ids")

    def __init__(self, number: int) -> None:
        self.number = number
        self.again: list[int] = []
        self.queue_ids: list[int] = []
        self.fresh = OffsetQueue()
        self.in_turn = False

    def __bool__(self) -> bool:
        return bool(self.fresh or self.queue_ids or self.again)


class TenantQueues:
    """The tenants of one partition that have records waiting.

    Args:
        key: of the partition.
        limits: of the group.

    Attributes:
        turns: who takes turns; the first one is next.
        known: all of them by number, those included that wait because of their limits.
    """

    def __init__(self, key: PartitionKey, limits: TenantLimits) -> None:
        self.key = key
        self.known: dict[int, Tenant] = {}
        self.turns: deque[Tenant] = deque()
        self._limits = limits
        #: Tenants that get no new records before some of their failed ones are settled.
        self.failing: list[Tenant] = []
        #: Tenants whose next record waits for a key of theirs, by its queue.
        self._behind: dict[int, Tenant] = {}

    @property
    def full(self) -> bool:
        """No further tenant is taken in."""
        return len(self.known) >= MOST_TENANTS

    def add_fresh(self, tenant: int, first: int, end: int) -> bool:
        """Add records that the cursor came to; False: there are too many tenants."""
        if tenant not in self.known and self.full:
            return False
        it = self._of(tenant)
        it.fresh.add(first, end)
        self._queue(it)
        return True

    def add_again(self, tenant: int, offset: int) -> None:
        """Add a record that has no queue and was handed out before."""
        it = self._of(tenant)
        it.again.append(offset)
        self._queue(it)

    def add_queue(self, tenant: int, queue_id: int) -> None:
        """Add a key whose first record may go out."""
        it = self._of(tenant)
        it.queue_ids.append(queue_id)
        self._queue(it)

    def next(self) -> Tenant | None:
        """Whose turn it is. Afterwards call ``served``, ``wait_behind`` or ``wait_for_retries``."""
        while self.turns:
            it = self.turns[0]
            if not it:
                self._leave(it)
                if self.known.get(it.number) is it:
                    del self.known[it.number]
            elif not self._limits.allows(it.number):
                self._leave(it)
                self._limits.wait(it.number, self)
            else:
                return it
        return None

    def served(self) -> None:
        """The tenant whose turn it was has a record: the next one follows."""
        self.turns.rotate(-1)

    def wait_behind(self, queue_id: int) -> None:
        """The tenant whose turn it was has nothing that may go out before a key of its own is free."""
        it = self.turns[0]
        self._leave(it)
        self._behind[queue_id] = it

    def wait_for_retries(self) -> None:
        """The tenant whose turn it was has as many failed records as it may: it gets no new ones."""
        it = self.turns[0]
        self._leave(it)
        self.failing.append(it)

    def look_at_retries(self) -> None:
        """Some failed records may be settled by now."""
        failing, self.failing = self.failing, []
        for it in failing:
            self._queue(it)

    def opened(self, queue_id: int) -> None:
        """A key is free, or has another record to go out."""
        it = self._behind.pop(queue_id, None)
        if it is not None:
            self._queue(it)

    def resume(self, tenant: int) -> None:
        """See ``tenant_limits.Waits``."""
        it = self.known.get(tenant)
        if it is not None:
            self._queue(it)

    def clear(self) -> None:
        """Forget everything: the position of the group was set."""
        for it in self.turns:
            it.in_turn = False
        self.known.clear()
        self.turns.clear()
        self._behind.clear()
        self.failing.clear()

    def _of(self, tenant: int) -> Tenant:
        it = self.known.get(tenant)
        if it is None:
            it = self.known[tenant] = Tenant(tenant)
        return it

    def _queue(self, it: Tenant) -> None:
        if not it.in_turn:
            it.in_turn = True
            self.turns.append(it)

    def _leave(self, it: Tenant) -> None:
        self.turns.popleft()
        it.in_turn = False
