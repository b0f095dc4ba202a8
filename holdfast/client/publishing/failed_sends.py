"""Logs the failures of ``send``, which has no caller that waits for them."""

from __future__ import annotations

import logging

from holdfast.common.log_limit import LogLimit
from holdfast.text.plain_text import plain

logger = logging.getLogger("holdfast.client.producer")


class FailedSends:
    """Logs each failure at once, because a worker may not call ``flush`` or ``close`` for weeks."""

    def __init__(self) -> None:
        self._limit = LogLimit()
        self._left_out = 0

    def log(self, topic: str, error: Exception, now: float) -> None:
        """Log a failure at the monotonic time ``now``, or count it if this minute's lines are used up."""
        if not self._limit.allows(now):
            self._left_out += 1
            return
        note = f" (failures not logged since the last line: {self._left_out})" if self._left_out else ""
        if self._limit.spent(now):
            note += "; further failures are only counted for up to a minute"
        self._left_out = 0
        text = "a send to topic %s has failed: %s%s"
        logger.error(text, plain(topic), plain(str(error)), note, extra={"topic": topic})
