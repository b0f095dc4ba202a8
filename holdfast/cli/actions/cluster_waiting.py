"""Waits until a cluster is founded, until new brokers answer, or until all brokers are ready."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from holdfast import Client, ClusterHealth
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS
from holdfast.cli.framework.session import requires_tls
from holdfast.cli.output.printing import note
from holdfast.errors import (
    FailedPreconditionError,
    HoldfastError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
)

#: The time that brokers have to answer one round of questions, and the pause between two rounds.
_ANSWER_S = 3.0
_PAUSE_S = 0.25


async def wait_until_ready(
    bus: Client, timeout: float, *, quiet: bool, endpoints: str = DEFAULT_ENDPOINTS
) -> tuple[ClusterHealth, str]:
    """Return the last view of the cluster, and what is still not ready after the timeout, or an empty text.

    A round of questions always gets its full time, so that a slow broker is not reported as absent.

    Args:
        quiet: do not say on standard error what the command waits for.
        endpoints: the command's option, to look for brokers that accept only TLS.

    Raises:
        HoldfastError: no broker answers, or all refuse the caller, when the timeout ends.
    """
    deadline = time.monotonic() + timeout
    reported = ""
    while True:
        try:
            view = await bus.cluster_health(readiness=True, timeout=_ANSWER_S)
        except (UnavailableError, UnauthenticatedError, PermissionDeniedError) as error:
            # Retry after a refusal too, because a broker that is catching up may not know the token yet.
            if time.monotonic() >= deadline:
                raise
            is_silent = "addresses" in error.metadata
            missing = ((is_silent and await requires_tls(endpoints)) or error).message
        else:
            missing = ", ".join(f"{each.node_id} {each.unready}" for each in view.brokers if each.unready)
            if not missing or time.monotonic() >= deadline:
                return view, missing
        if missing != reported and not quiet:
            note(f"waiting: {missing}")
        reported = missing
        await asyncio.sleep(_PAUSE_S)


def add_when_up(add: Callable[[], object], timeout: float) -> None:
    """Repeat a call that adds brokers until they answer the leader, which waits for them in each attempt.

    Raises:
        FailedPreconditionError: the timeout ended, or the leader has refused a broker.
    """
    deadline = time.monotonic() + timeout
    while True:
        try:
            add()
            return
        except FailedPreconditionError as error:
            if "unanswered" not in error.metadata or time.monotonic() >= deadline:
                raise
            note(f"waiting: no broker answers at {error.metadata['unanswered']}")


async def found_when_up(bus: Client, timeout: float) -> str | None:
    """Found the cluster as soon as its brokers run. If it was founded before, return its leader instead.

    Raises:
        FailedPreconditionError: the timeout ended, or a broker has data.
    """
    deadline = time.monotonic() + timeout
    while True:
        try:
            if await bus.found_cluster(timeout=max(deadline - time.monotonic(), _ANSWER_S)):
                return None
            return (await bus.cluster_health()).leader_id or "no broker"
        except HoldfastError as error:
            if not error.retriable:
                raise
            if time.monotonic() >= deadline:
                raise FailedPreconditionError(
                    f"the cluster was not founded within {timeout:g} s: {error.message}"
                ) from error
        await asyncio.sleep(_PAUSE_S)
