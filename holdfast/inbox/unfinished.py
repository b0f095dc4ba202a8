"""Decides whether a plain handler that has returned must lose its mark, so that its retry is not skipped."""

from __future__ import annotations

from holdfast.client.handlers.context import Context
from holdfast.client.model.delivery import SUBSCRIPTION_FIELD
from holdfast.client.model.verdict import Outcome

_COMES_AGAIN = (Outcome.RETRY, Outcome.PARK, Outcome.RELEASE)


def is_left_undone(context: Context) -> bool:
    """Tell whether a plain handler has left its record's work to a later call.

    A handler that never saw ``given_up`` or ``lost`` as true has finished its work, even if it is late.
    """
    return (
        context._saw_end or getattr(context.record[SUBSCRIPTION_FIELD], "own_outcome", None) in _COMES_AGAIN
    )
