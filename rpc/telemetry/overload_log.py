"""Logs that publishes are refused for load, a quota or a backlog limit."""

from __future__ import annotations

import logging
from dataclasses import dataclass

from holdfast.rpc.node.events import PublishShed

logger = logging.getLogger("holdfast.rpc.overload_log")

#: Seconds between two lines about one cause.
_SILENCE_S = 60.0
_ADVICE = {
    "load": "If this continues, publish less or in larger batches, or give some topics `--priority bulk`",
    "quota": "Have that caller publish less, or raise its quota with `holdfast quota set`",
    "backlog": "`holdfast group describe` says what would help that group",
}


@dataclass(slots=True)
class _Refusals:
    """Counts the refusals of one cause since its last line."""

    logged_at: float
    last: PublishShed
    times: int = 0


class OverloadLog:
    """Logs the first refusal of each cause at once, later ones once a minute, and their end."""

    def __init__(self) -> None:
        self._causes: dict[str, _Refusals] = {}

    def hear(self, event: PublishShed, now: float) -> None:
        """Count a refusal."""
        known = self._causes.get(event.cause)
        if known is None:
            self._causes[event.cause] = _Refusals(now, event)
            _log("publishes are refused", event, 1)
        else:
            known.last = event
            known.times += 1

    def look(self, now: float) -> None:
        """Log a summary for each cause whose last line is a minute old."""
        for cause, known in list(self._causes.items()):
            if now - known.logged_at < _SILENCE_S:
                continue
            if known.times:
                _log(f"{known.times} more publishes were refused", known.last, known.times)
                known.logged_at, known.times = now, 0
            else:
                del self._causes[cause]
                logger.info("refusals of publishes (%s) have ended", cause, extra={"cause": cause})


def _log(what: str, event: PublishShed, times: int) -> None:
    fields = {"cause": event.cause, "priority": event.priority, "times": times}
    logger.warning("%s (%s): %s. %s", what, event.cause, event.message, _ADVICE[event.cause], extra=fields)
