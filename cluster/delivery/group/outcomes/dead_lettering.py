"""Decides which records become dead letters, and reports when the disks have no room for them."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cluster.delivery.group.outcomes.failed_deletions import FailedDeletions
from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.partitions import GroupPartition
from holdfast.cluster.delivery.group.shared.progress import FlowProgress
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.settling.pending import Charge
from holdfast.cluster.delivery.settling.settling import DeadLetter, Settling
from holdfast.cluster.state.retry_rules import is_last
from holdfast.storage import partitions
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: A record loses an attempt for each of these causes.
_CHARGING = (
    log_pb2.RETRY_CAUSE_NACK,
    log_pb2.RETRY_CAUSE_EXPIRED,
    log_pb2.RETRY_CAUSE_LOST,
    log_pb2.RETRY_CAUSE_REJECT,
)


class DeadLettering:
    """Decides whether a failed attempt is a record's last, by the state machine's rule."""

    def __init__(
        self,
        state: GroupState,
        settling: Settling,
        progress: FlowProgress,
        notifications: Notifications,
        skipping: Skipping,
    ) -> None:
        self._skipping = skipping
        self._deletions = FailedDeletions(state)
        self._state = state
        self._settling = settling
        self._progress = progress
        self._notifications = notifications
        self._waiting: dict[GroupPartition, None] = {}  # These partitions have ``no_room`` set.

    def make(self, reader: Reader, charge: Charge, now: float) -> DeadLetter | None:
        """Make a charged record's dead letter; return None if it is retried, parked, skipped or gone.

        The state machine applies the same rule, and refuses an operation that disagrees with it.
        """
        state, letters = self._state, self._state.context.letters
        partition, definition = state.partitions.get(charge.key), state.definition
        if partition is None or letters is None or charge.offset in partition.flow.window:
            return None
        row = partition.flow.retrying.get(charge.offset)
        attempts = (0 if row is None else row.attempts) + (charge.cause in _CHARGING)
        dies = is_last(charge.cause, attempts, definition)
        if self._deletions.is_skipped(reader, charge, attempts, now, dies=dies):
            self._skipping.skip_failed(partition.flow, charge.offset, now)
            self._deletions.report(partition.flow.topic, charge, now)
            self._notifications.wake(partition)
            return None
        if not dies:
            return None
        stored = partitions.read_state(reader, *charge.key)
        if stored is not None and self._skipping.pass_removed(reader, partition.flow, stored, now):
            self._notifications.wake(partition)
            if charge.offset in partition.flow.window:
                return None
        stamp_us = state.context.stamp_us()
        letter = letters.make(
            reader, state.name, definition, partition.flow.topic, charge, attempts, stamp_us
        )
        if letter is None:
            self._progress.pass_trimmed(reader, partition, now)
        return letter

    def wait_for_room(self, charges: Iterable[Charge]) -> None:
        """Tell members that the dead letters among these charges wait for disk space."""
        for charge in charges:
            partition = self._state.partitions.get(charge.key)
            if charge.dead and partition is not None and partition.no_room is None:
                partition.no_room = charge.offset
                self._waiting[partition] = None
                self._notifications.notify_disk_space(partition)

    def look_for_room(self, *, found: bool = False) -> None:
        """Resume the partitions whose dead letter no longer waits for disk space, or all if ``found``."""
        if self._waiting:
            waiting = {} if found else self._settling.charged()
            for partition in list(self._waiting):
                if partition.no_room not in waiting.get(partition.key, ()):
                    del self._waiting[partition]
                    partition.no_room = None
                    if self._state.partitions.get(partition.key) is partition:
                        self._notifications.notify_disk_space(partition)
