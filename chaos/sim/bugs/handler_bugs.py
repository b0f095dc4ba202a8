"""Planted bugs of what runs handlers: of its queues, its stop, and the hooks.

The brokers see nothing of these: only a program whose handlers the SDK runs does.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.client.consuming import member_core
from holdfast.client.consuming.record_states import PartitionId
from holdfast.client.handlers.definition.hooks import Hooks
from holdfast.client.handlers.scheduling.core import RunnerCore
from holdfast.client.handlers.scheduling.job import Call, CallState
from holdfast.client.handlers.scheduling.partition_ownership import PartitionOwnership
from holdfast.client.handlers.scheduling.queues import JobQueues
from holdfast.client.handlers.scheduling.verdicts import Verdicts
from holdfast.client.model.verdict import Outcome, Verdict


def _queue_freed_early() -> AbstractContextManager[None]:
    """A call that is told to end is given up then, and the next of its queue begun."""
    return together(
        replaced(RunnerCore, "is_in_thread", lambda *_: True),
        replaced(JobQueues, "has_order", lambda *_: False),
    )


def _stop_charges() -> AbstractContextManager[None]:
    """What a stop ends counts as failed."""
    stock = Verdicts.of

    def of(self: Verdicts, call: Call, error: BaseException, *, stopping: bool) -> Verdict:
        if call.state is CallState.STOPPED:
            return Verdict(Outcome.RETRY, "stopped")
        return stock(self, call, error, stopping=stopping)

    return replaced(Verdicts, "of", of)


def _let_go_early() -> AbstractContextManager[None]:
    """A partition is let go, then its hook is called."""
    stock = Hooks.revoked

    def revoked(self: Hooks, partition: PartitionId, until: float | None) -> None:
        if until is not None:
            self.let_go(partition)
        stock(self, partition, until)

    return replaced(Hooks, "revoked", revoked)


def _open_unhooked() -> AbstractContextManager[None]:
    """Records of a partition are begun while its hook is being called."""

    def opened(self: PartitionOwnership, places: Iterable[PartitionId]) -> None:
        return

    return together(
        replaced(JobQueues, "close", lambda *_: None),
        replaced(PartitionOwnership, "opened", opened),
    )


def _run_goes_on() -> AbstractContextManager[None]:
    """Handle the rest of a key's run after one of its records has failed."""
    return together(
        replaced(JobQueues, "drop_behind", lambda *_: ()),
        replaced(member_core, "is_behind_break", lambda _: False),
    )


PLANTED = (
    Planted("run_goes_on", "a key's run continues behind a failed record", _run_goes_on),
    Planted("queue_freed_early", "a queue continues before its cancelled call has ended", _queue_freed_early),
    Planted("stop_charges", "what a stop ends is charged an attempt", _stop_charges),
    Planted("let_go_early", "a partition is released before its hook has returned", _let_go_early),
    Planted("open_unhooked", "records are handled while their hook is called", _open_unhooked),
)
