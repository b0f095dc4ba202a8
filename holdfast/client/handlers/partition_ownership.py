"""Tracks which partitions a member owns, and decides when their hooks are called. No I/O, no clock."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping

from holdfast.client.handlers.hooks import Partition
from holdfast.client.handlers.job import Assign, Decision, Revoke
from holdfast.client.handlers.queues import JobQueues


class PartitionOwnership:
    """Tracks the partitions of one member.

    What comes of a partition is not begun before its hook has been called. One that is to go is let go
    when nothing of it is at work. One that was let go, and stayed after all, comes anew with its next record.

    Args:
        queues: closed and opened here.
        keeps: what comes is nobody else's any more, and is handled before its partition goes.
    """

    def __init__(self, queues: JobQueues, *, keeps: bool) -> None:
        self._queues = queues
        self._keeps = keeps
        #: The fence of each partition in the broker's latest assignment.
        self._fences: Mapping[Partition, int] = {}
        #: The fences of the partitions that were passed to ``on_assigned``, and of those given up since.
        self._mine: dict[Partition, int] = {}
        self._let_go: dict[Partition, int] = {}
        #: The deadline of each revoked partition. A partition is given up earlier once no call uses it.
        self._going: dict[Partition, float] = {}
        #: With ``keeps``, the deadlines of the partitions whose ``on_revoked`` is still running.
        self._parting: dict[Partition, float] = {}
        #: The number of pending ``on_assigned`` calls of each partition. Its records wait for them.
        self._awaited: Counter[Partition] = Counter()

    @property
    def ends(self) -> bool:
        """Tell whether a partition waits to be handed over."""
        return bool(self._going)

    def assigned(self, fences: Mapping[Partition, int], out: list[Decision]) -> list[Partition]:
        """Take a new assignment: this member's partitions, each with its fence.

        Returns:
            Those that were taken away without a word. What still runs of them does not count, and what waits
            is not to be begun: nobody keeps anything for it any more.
        """
        self._fences = fences
        gone = [place for place, fence in self._mine.items() if fences.get(place) != fence]
        for place in gone:
            self._go(place, None, out)
        self._let_go = {place: fence for place, fence in self._let_go.items() if fences.get(place) == fence}
        self._come([place for place in fences if place not in self._mine and place not in self._let_go], out)
        return gone

    def met(self, place: Partition, out: list[Decision]) -> bool:
        """Note that a record of a partition has come; return False if the partition is not this member's."""
        if place not in self._mine:
            if place not in self._fences:
                return False
            self._come([place], out)
            if place in self._parting:
                self._going[place] = self._parting.pop(place)
        return True

    def parted(self, place: Partition) -> bool:
        """Note that ``on_revoked`` has ended; return False if more records came and must be handled first."""
        self._parting.pop(place, None)
        return place not in self._mine

    def opened(self, places: Iterable[Partition]) -> None:
        """Open the queues of partitions for which no ``on_assigned`` is pending any more."""
        for place in places:
            self._awaited[place] -= 1
            if not self._awaited[place]:
                del self._awaited[place]
                self._queues.open(*place)

    def revoked(self, place: Partition, until: float) -> None:
        """Mark a partition for hand-over, at ``until`` at the latest."""
        if place in self._mine:
            self._going[place] = until

    def part(
        self, busy: Callable[[], Collection[Partition]], now: float, out: list[Decision]
    ) -> list[Partition]:
        """Let go of the revoked partitions that are idle or overdue, and return them.

        Args:
            busy: partitions of which something is at work.
        """
        if not self._going:
            return []
        working = busy()
        gone = [place for place, until in self._going.items() if place not in working or until <= now]
        for place in gone:
            self._go(place, self._going[place], out)
        return gone

    def _come(self, places: list[Partition], out: list[Decision]) -> None:
        if not places:
            return
        for place in places:
            self._mine[place] = self._fences.get(place, 0)
            self._let_go.pop(place, None)
            self._awaited[place] += 1
            self._queues.close(*place)
        out.append(Assign(tuple(places)))

    def _go(self, place: Partition, until: float | None, out: list[Decision]) -> None:
        fence = self._mine.pop(place)
        self._going.pop(place, None)
        if until is not None:
            self._let_go[place] = fence
            if self._keeps:
                self._parting[place] = until
        out.append(Revoke(place, until))
