"""Maps a handler's exception to the outcome that is reported to the broker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeAlias

from holdfast.client.consuming.settles import MAX_ERROR_BYTES
from holdfast.client.model.error_text import with_traceback
from holdfast.client.model.handler_errors import (
    GivenBack,
    ParkRecord,
    PayloadError,
    RejectRecord,
    RetryLater,
    check_delay,
)
from holdfast.client.model.verdict import RELEASE, Outcome, PlannedRetry, Verdict
from holdfast.errors import HoldfastError

#: Only this many characters of an error's message are examined, because a message may hold megabytes.
_LOOKED_AT = 2_000


#: A user's own rule for exceptions. If it returns None, the rules of this module apply.
OwnRule: TypeAlias = "Callable[[BaseException], Verdict | Outcome | None]"


def classify(
    error: BaseException, fatal: tuple[type[BaseException], ...] = (), own: OwnRule | None = None
) -> Verdict:
    """Return the verdict for a record whose handler raised ``error``.

    An explicit verdict counts first, then the user's own rule, then whether the same call may
    succeed later, then ``fatal``; everything else is tried again. A group of exceptions is tried
    again unless each of them is not to be.
    """
    requested = explicit(error)
    if requested is not None:
        return requested
    if own is not None:
        ruled = _ruled(error, own)
        if ruled is not None:
            return ruled
    if isinstance(error, BaseExceptionGroup) and not isinstance(error, fatal):
        verdicts = [classify(each, fatal, own) for each in error.exceptions]
        return next((v for v in verdicts if v.outcome is Outcome.RETRY), verdicts[0])
    if isinstance(error, KeyboardInterrupt):
        return RELEASE
    text = describe(error)
    if isinstance(error, HoldfastError) and error.retriable:
        return Verdict(Outcome.RETRY, text)
    return Verdict(Outcome.REJECT if isinstance(error, fatal) else Outcome.RETRY, text)


def explicit(error: BaseException) -> Verdict | None:
    """Return the verdict that an exception such as ``RejectRecord`` asks for; None for other exceptions."""
    if isinstance(error, RejectRecord):
        return Verdict(Outcome.REJECT, cut(str(error) or "rejected"))
    if isinstance(error, PayloadError):
        return Verdict(Outcome.REJECT, cut(f"payload: {error}"))
    if isinstance(error, ParkRecord):
        return Verdict(Outcome.PARK, cut(str(error) or "parked"), error.delay)
    if isinstance(error, RetryLater):
        return PlannedRetry(Outcome.RETRY, cut(str(error) or "to be tried later"), error.delay)
    if isinstance(error, GivenBack):
        return RELEASE
    return None


def describe(error: BaseException) -> str:
    """Describe an exception in one line, no longer than brokers keep."""
    return cut(_message(error))


def traced(verdict: Verdict, error: BaseException) -> Verdict:
    """Return a verdict whose error text carries the traceback of its exception."""
    if not verdict.error:
        return verdict
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    # If a user's rule has replaced the message, keep the original message out of the traceback too.
    is_replaced = verdict.error != describe(error) and explicit(error) is None
    message = verdict.error if is_replaced else _message(error)
    return verdict._replace(error=with_traceback(verdict.error, error, message))


def _message(error: BaseException) -> str:
    if isinstance(error, asyncio.CancelledError):
        return "cancelled"
    try:
        text = str(error)
    except Exception:  # noqa: BLE001  (whatever a user's __str__ raises, the record needs its outcome)
        text = "its message cannot be shown"
    name = type(error).__name__
    return f"{name}: {text}" if text else name


def cut(text: str) -> str:
    """Shorten a text to one line of at most 200 bytes of UTF-8."""
    line = " ".join(text[:_LOOKED_AT].split())
    return line.encode("utf-8", "replace")[:MAX_ERROR_BYTES].decode("utf-8", "ignore")


def _ruled(error: BaseException, own: OwnRule) -> Verdict | None:
    """Apply the user's rule to an exception; if the rule fails, the record is retried."""
    try:
        ruled = own(error)
        if ruled is None:
            return None
        if isinstance(ruled, Outcome):
            return Verdict(ruled, describe(error))
        if isinstance(ruled, Verdict) and isinstance(ruled.outcome, Outcome):
            return Verdict(ruled.outcome, cut(ruled.error) or describe(error), check_delay(ruled.delay))
    except Exception as failure:  # noqa: BLE001  (a user's function)
        return Verdict(Outcome.RETRY, cut(f"{describe(error)}; classify: {describe(failure)}"))
    text = f"{describe(error)}; classify returned {type(ruled).__name__}, not an Outcome, a Verdict or None"
    return Verdict(Outcome.RETRY, cut(text))
