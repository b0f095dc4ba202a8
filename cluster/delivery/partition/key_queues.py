"""Tracks which keys are busy, and which records wait behind each.

A queue holds the records of one key that are handled one at a time. It is

=======  =============================================  =====================================
free     no record is leased or waits                   not in ``queues``
held     one record of it is leased, or a run of them   until all these leases have ended
waiting  its first record failed, and is not due        until the record is sent or settled
ready    its first record may go out                    until a member is sent that record
=======  =============================================  =====================================

Nothing but the end of a lease frees a held queue: not a floor that passes, not a seek.
(Pulsar's Key_Shared let go of a key when the mark-delete position passed it: issue 25627.)
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable

#: A queue longer than this is a deque, and a shorter queue is a list. Most queues are short, and a list of
#: one record takes 64 bytes, while an empty deque takes 760.
_SHORT = 64

Queue = list[int] | deque[int]


class KeyQueues:
    """Holds the key queues of one flow.

    A record without a key has the queue id 0. It waits for no other record, so no queue has that id.
    """

    __slots__ = ("queues", "ready", "shared", "waiting")

    def __init__(self) -> None:
        #: This maps each busy queue to its waiting offsets in ascending order, or to None if no offset waits.
        self.queues: dict[int, Queue | None] = {}
        #: The queues whose first record may be delivered.
        self.ready: deque[int] = deque()
        #: Queues whose first record failed and is not leased, with that record's offset.
        self.waiting: dict[int, int] = {}
        #: For each queue with several leased records, this counts those after the first. That happens if a
        #: key's records were sent together, or if a reconnected member has claimed records whose acks were
        #: lost.
        self.shared: dict[int, int] = {}

    def hold(self, queue_id: int) -> None:
        """Mark a free queue as held, because one of its records is leased."""
        self.queues[queue_id] = None

    def defer(self, queue_id: int, offset: int) -> None:
        """Add a record to a queue that is not free, in order of offset."""
        queue = self.queues[queue_id]
        if queue is None:
            self.queues[queue_id] = [offset]
        elif not queue or offset > queue[-1]:
            if len(queue) == _SHORT and isinstance(queue, list):
                self.queues[queue_id] = queue = deque(queue)
            queue.append(offset)
        elif queue[index := bisect_left(queue, offset)] != offset:
            queue.insert(index, offset)

    def wait(self, queue_id: int, offset: int) -> None:
        """Make a free queue wait for the retry of a failed record."""
        self.queues[queue_id] = [offset]
        self.waiting[queue_id] = offset

    def take(self, queue_id: int) -> int:
        """Remove and return the first record of a ready or waiting queue, which becomes held."""
        queue = self.queues[queue_id]
        assert queue, "a queue that waits has a first record"
        offset = queue[0]
        if len(queue) == 1:
            self.queues[queue_id] = None
        else:
            del queue[0]
        self.waiting.pop(queue_id, None)
        return offset

    def open(self, queue_id: int, is_over: Callable[[int], bool], waits: Callable[[int], bool]) -> int | None:
        """Release a queue, which becomes free, ready or waiting.

        Args:
            is_over: tells whether a record is settled. Settled records are removed from the queue.
            waits: whether a record failed, and waits until it is due.

        Returns:
            The offset of the failed record that the queue waits for, or None.
        """
        queue = self.queues[queue_id]
        while queue and is_over(queue[0]):
            del queue[0]
        self.waiting.pop(queue_id, None)
        if not queue:
            del self.queues[queue_id]
            return None
        if waits(queue[0]):
            self.waiting[queue_id] = queue[0]
            return queue[0]
        self.ready.append(queue_id)
        return None

    @property
    def deferred(self) -> int:
        """Return how many records wait in queues, first ones included."""
        return sum(len(queue) for queue in self.queues.values() if queue)


class CountedKeyQueues(KeyQueues):
    """Keeps a running count of the records that wait in key queues.

    Attributes:
        count: equals ``deferred``, without a scan.
    """

    __slots__ = ("count",)

    def __init__(self) -> None:
        super().__init__()
        self.count = 0

    def defer(self, queue_id: int, offset: int) -> None:
        """Add a record to a queue that is not free, and count it."""
        before = len(self.queues[queue_id] or ())
        super().defer(queue_id, offset)
        self.count += len(self.queues[queue_id] or ()) - before

    def wait(self, queue_id: int, offset: int) -> None:
        """Make a free queue wait for a failed record, and count the record."""
        super().wait(queue_id, offset)
        self.count += 1

    def take(self, queue_id: int) -> int:
        """Remove and return the first record of a queue, and lower the count."""
        self.count -= 1
        return super().take(queue_id)

    def open(self, queue_id: int, is_over: Callable[[int], bool], waits: Callable[[int], bool]) -> int | None:
        """Release a queue, and take its settled records off the count."""
        before = len(self.queues[queue_id] or ())
        waits_for = super().open(queue_id, is_over, waits)
        self.count += len(self.queues.get(queue_id) or ()) - before
        return waits_for
