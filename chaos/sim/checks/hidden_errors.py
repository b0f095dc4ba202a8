"""Notices the bugs that a leader survives by ending one stream, whose member then simply joins again."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager

from holdfast.chaos.sim.bugs.planting import replaced
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.errors import HoldfastError, InternalError


def reporting_hidden_errors(report: Callable[[str], None]) -> AbstractContextManager[None]:
    """Report each unexpected exception that ends a member's stream while the context is open."""
    stock = Session.end

    def end(self: Session, error: HoldfastError) -> None:
        cause = sys.exc_info()[1]
        if isinstance(error, InternalError) and cause is not None and not isinstance(cause, HoldfastError):
            report(f"a stream of the group {self.hello.group} ended with {cause!r}")
        stock(self, error)

    return replaced(Session, "end", end)
