"""Waits until every broker of a cluster is ready, for ``holdfast cluster status --wait``."""

from __future__ import annotations

import time

from holdfast.cli.actions.overview import gather_status, gather_unready
from holdfast.cli.output.printing import note
from holdfast.client.model.cluster_health import StatusView
from holdfast.client.transport.target import Target
from holdfast.errors import UnavailableError

#: The time that brokers have to answer one round of questions, and the pause between two rounds.
_ANSWER_S = 3.0
_PAUSE_S = 0.25


def wait_until_ready(
    addresses: list[str], timeout: float, target: Target, *, quiet: bool
) -> tuple[StatusView, str]:
    """Return the last view of the cluster, and what is still not ready after the timeout; else an empty text.

    Args:
        quiet: do not say on standard error what the command waits for.

    Raises:
        UnavailableError: no broker answers when the timeout ends.
    """
    deadline = time.monotonic() + timeout
    told = ""
    while True:
        try:
            view = gather_status(addresses, min(timeout, _ANSWER_S), target)
        except UnavailableError:
            if time.monotonic() >= deadline:
                raise
            missing = "no broker answers"
        else:
            unready = gather_unready(view, min(timeout, _ANSWER_S), target)
            missing = ", ".join(f"{node_id} {reason}" for node_id, reason in unready.items())
            if not missing or time.monotonic() >= deadline:
                return view, missing
        if missing != told and not quiet:
            note(f"waiting: {missing}")
        told = missing
        time.sleep(_PAUSE_S)
