"""Tracks which partitions a member owns, and decides when their hooks are called. No I/O, no clock."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping

from holdfast.client.consuming.record_states import PartitionId
from holdfast.client.handlers.scheduling.job import Assign, Decision, Revoke
from holdfast.client.handlers.scheduling.queues import JobQueues


class PartitionOwnership:
    """Tracks the partitions of one member.

    A partition's records wait for its ``on_assigned``. A revoked partition is given up once no call uses it.
    If the broker leaves it with this member after all, its next record assigns it again.

    Args:
        queues: the queues, which this class closes while ``on_assigned`` runs.
        keeps: delivered records cannot be released, so they are handled before their partition is given up.
    """

    def __init__(self, queues: JobQueues, *, keeps: bool) -> None:
        self._queues = queues
        self._keeps = keeps
        #: Each partition's *fence* in the latest assignment: the generation since which this member owns it.
        self._fences: Mapping[PartitionId, int] = {}
        #: The fences of the partitions passed to ``on_assigned``, and of the partitions given up since.
        self._owned: dict[PartitionId, int] = {}
        self._let_go: dict[PartitionId, int] = {}
        #: The deadline of each revoked partition. A partition is given up earlier once no call uses it.
        self._revoking: dict[PartitionId, float] = {}
        #: With ``keeps``, the deadlines of the partitions whose ``on_revoked`` is still running.
        self._in_on_revoked: dict[PartitionId, float] = {}
        #: The number of pending ``on_assigned`` calls of each partition. Its records wait for them.
        self._awaited: Counter[PartitionId] = Counter()

    @property
    def ends(self) -> bool:
        """Tell whether a partition waits to be handed over."""
        return bool(self._revoking)

    def assigned(self, fences: Mapping[PartitionId, int], out: list[Decision]) -> list[PartitionId]:
        """Take a new assignment: this member's partitions, each with its fence.

        Returns:
            The partitions that were taken away without notice. The outcomes of their running calls do not
            count, and their waiting records must not begin.
        """
        self._fences = fences
        gone = [partition for partition, fence in self._owned.items() if fences.get(partition) != fence]
        for partition in gone:
            self._revoke(partition, None, out)
        self._let_go = {each: fence for each, fence in self._let_go.items() if fences.get(each) == fence}
        self._assign([each for each in fences if each not in self._owned and each not in self._let_go], out)
        return gone

    def accepts(self, partition: PartitionId, out: list[Decision]) -> bool:
        """Note that a record of a partition has come; return False if the partition is not this member's."""
        if partition not in self._owned:
            if partition not in self._fences:
                return False
            self._assign([partition], out)
            if partition in self._in_on_revoked:
                self._revoking[partition] = self._in_on_revoked.pop(partition)
        return True

    def parted(self, partition: PartitionId) -> bool:
        """Note that ``on_revoked`` has ended; return False if more records came and must be handled first."""
        self._in_on_revoked.pop(partition, None)
        return partition not in self._owned

    def opened(self, partitions: Iterable[PartitionId]) -> None:
        """Open the queues of partitions for which no ``on_assigned`` is pending any more."""
        for partition in partitions:
            self._awaited[partition] -= 1
            if not self._awaited[partition]:
                del self._awaited[partition]
                self._queues.open(*partition)

    def revoked(self, partition: PartitionId, until: float) -> None:
        """Mark a partition for hand-over, at ``until`` at the latest."""
        if partition in self._owned:
            self._revoking[partition] = until

    def part(
        self, running: Callable[[], Collection[PartitionId]], now: float, out: list[Decision]
    ) -> list[PartitionId]:
        """Let go of the revoked partitions that are idle or overdue, and return them.

        A partition stays while records wait in it that cannot be released. If it becomes overdue meanwhile,
        it stays until a new assignment takes it, because the broker may have withdrawn the handover.

        Args:
            running: returns the partitions that have running calls.
        """
        if not self._revoking:
            return []
        waiting = {job.record[:2] for job in self._queues} if self._keeps else ()
        working, gone = running(), []
        for partition, until in list(self._revoking.items()):
            if partition not in waiting and (partition not in working or until <= now):
                self._revoke(partition, until, out)
                gone.append(partition)
            elif until <= now:
                del self._revoking[partition]
        return gone

    def _assign(self, partitions: list[PartitionId], out: list[Decision]) -> None:
        if not partitions:
            return
        for partition in partitions:
            self._owned[partition] = self._fences.get(partition, 0)
            self._let_go.pop(partition, None)
            self._awaited[partition] += 1
            self._queues.close(*partition)
        out.append(Assign(tuple(partitions)))

    def _revoke(self, partition: PartitionId, until: float | None, out: list[Decision]) -> None:
        fence = self._owned.pop(partition)
        self._revoking.pop(partition, None)
        if until is not None:
            self._let_go[partition] = fence
            if self._keeps:
                self._in_on_revoked[partition] = until
        out.append(Revoke(partition, until))
