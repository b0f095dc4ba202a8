"""Shows a failed ``assert`` of a handler, which would otherwise pass unseen as a retry."""

from __future__ import annotations

import traceback
import warnings


class HandlerAssertionWarning(UserWarning):
    """Reports that an ``assert`` failed in a handler under a ``TestBus``."""


def warn_of_assertion(handler: str, error: BaseException | None) -> None:
    """Warn at the line of the ``assert`` if a call ended with an ``AssertionError``."""
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            warn_of_assertion(handler, each)
    if not isinstance(error, AssertionError) or error.__traceback__ is None:
        return
    *_, (frame, line) = traceback.walk_tb(error.__traceback__)
    warning = HandlerAssertionWarning(
        f"an assert failed in handler {handler}, which fails its record but not the test; "
        f"use pytest.fail, or assert in the test: {error}"
    )
    try:
        warnings.warn_explicit(warning, HandlerAssertionWarning, frame.f_code.co_filename, line)
    except HandlerAssertionWarning:
        # A filter has made the warning an error. Just show it, so that a test that relies on a retry passes.
        warnings.showwarning(warning, HandlerAssertionWarning, frame.f_code.co_filename, line)
