"""Tracks the open transactions that consume records of a group."""

from __future__ import annotations

from holdfast.cluster.delivery.events import OutcomesReceived
from holdfast.cluster.delivery.group.outcomes.claims import Claim, SettledInLog, take_claim
from holdfast.cluster.delivery.group.outcomes.settle_handler import SettleHandler
from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.progress import FlowProgress
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.group.shared.unknown_outcomes import UnknownOutcomes
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.errors import (
    AlreadySettledError,
    DeadlineExceededError,
    FencedError,
    HoldfastError,
    InternalError,
    OutcomeUnknownError,
    UnknownGroupError,
    UnknownTopicError,
)
from holdfast.v1 import bus_pb2

#: After these errors, a transaction may have been committed.
UNKNOWN = (OutcomeUnknownError, DeadlineExceededError, InternalError)
#: These errors show that the leader's copy of the group is behind the log.
_STALE_COPY_ERRORS = (AlreadySettledError, FencedError, UnknownGroupError, UnknownTopicError)


class Transactions:
    """Reserves the records that a transaction consumes until its outcome is known."""

    def __init__(
        self,
        state: GroupState,
        settling: Settling,
        progress: FlowProgress,
        notifications: Notifications,
        outcomes: UnknownOutcomes,
    ) -> None:
        self._state = state
        self._settling = settling
        self._progress = progress
        self._notifications = notifications
        self._outcomes = outcomes
        self._claims: dict[Claim, None] = {}
        #: The transactions of unknown outcome, with their numbers in ``UnknownOutcomes``.
        self._unknown: dict[Claim, int] = {}

    def __bool__(self) -> bool:
        return bool(self._claims)

    @property
    def in_flight(self) -> int:
        """Return the number of records that transactions hold; safe from any thread."""
        return sum(claim.holder.in_flight for claim in list(self._claims))

    def begin(self, handler: SettleHandler, consumed: bus_pb2.Consumed) -> Claim:
        """Claim records of a member for a transaction.

        Raises:
            HoldfastError: the member does not hold one of the records, or the message is malformed.
        """
        claim = take_claim(handler, self._state.name, consumed)
        handler.session.unsettled += 1
        self._claims[claim] = None
        return claim

    def end(self, claim: Claim, error: HoldfastError | None, now: float) -> bool:
        """Apply the outcome of a transaction: committed (no error), refused, or unknown.

        Returns:
            Whether the group has to be reloaded, because the error shows that it is behind the log.
        """
        if claim not in self._claims or claim in self._unknown:
            return False
        if isinstance(error, UNKNOWN):
            self._unknown[claim] = self._outcomes.add()
            return False
        if error is None:
            if claim.holder.in_flight:
                self._state.calls.note(now, claim.holder.in_flight)
                self._state.throughput.note(claim.holder.in_flight, now)
                self._state.context.report(OutcomesReceived(self._state.name, claim.holder.in_flight))
            claim.settled()
        else:
            if error.retriable and self._state.definition.max_lease_ms:
                claim.note_refusal()
            claim.give_back()
        self._over(claim, now)
        return isinstance(error, _STALE_COPY_ERRORS)

    def decide(self, settled: SettledInLog, now: float) -> None:
        """End the transactions of unknown outcome that a fence has decided.

        Args:
            settled: whether the log has a record settled.
        """
        for claim in [claim for claim, number in self._unknown.items() if self._outcomes.is_decided(number)]:
            del self._unknown[claim]
            claim.decide(settled)
            self._over(claim, now)

    def _over(self, claim: Claim, now: float) -> None:
        self._claims.pop(claim, None)
        claim.session.unsettled -= 1
        claim.session.notify()
        for partition in claim.partitions:
            flow = partition.flow
            if not claim.session.holder.gone:
                partition.settled_by(claim.session, flow.window.top)
            if self._state.partitions.get(partition.key) is partition and flow.window.floor > flow.durable:
                # If the alias has changed, a seek has happened since the claim, whose floor is then stale.
                same_alias = partition.alias == claim.partitions[partition]
                if same_alias and claim.floors.get(flow.key) == flow.window.floor:
                    flow.durable = flow.window.floor
                    self._notifications.notify_committed(partition)
                else:
                    # The log has the acks already. Propose the floor only so that members are told of it.
                    self._settling.floor(flow.key, flow.window.floor, now)
            self._progress.lease_ended(partition)
            self._notifications.wake(partition)
