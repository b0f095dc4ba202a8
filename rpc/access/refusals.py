"""Logs and counts refused callers, so that a program that keeps retrying floods neither log nor metric."""

from __future__ import annotations

import logging

from holdfast.cluster.ports import Clock, EventSink
from holdfast.errors import HoldfastError
from holdfast.rpc.node.events import CallRefused

logger = logging.getLogger(__name__)

#: The same cause is logged at most once in this many seconds.
_SILENCE_S = 60.0
#: At most this many different causes are tracked at a time.
_MAX_CAUSES = 100
_OTHERS = "too many different causes to list"
#: The reason under which the metric counts calls that only `auth.trial` let through.
_TRIAL = "WOULD_BE_REFUSED"


class Refusals:
    """Hears of each refusal; says each cause once a minute at most.

    Args:
        emit: where events go; None: nowhere.
    """

    def __init__(self, clock: Clock, emit: EventSink | None = None) -> None:
        self._clock = clock
        self._emit = emit
        #: This maps (verb, cause) to the time of its last log line, and to the number of refusals since then.
        self._causes: dict[tuple[str, str], tuple[float, int]] = {}

    def hear(self, error: HoldfastError, peer: str = "", *, served: bool = False) -> None:
        """Take note of a refusal.

        Args:
            peer: address of a caller that has no name.
            served: `auth.trial` is on, so the call would have been refused but was served.
        """
        if self._emit is not None:
            self._emit(CallRefused(_TRIAL if served else error.reason))
        verb = "would be refused" if served else "refused"
        cause = verb, f"{error.message} (from {_host(peer)})" if peer else error.message
        if cause not in self._causes and len(self._causes) >= _MAX_CAUSES:
            cause = verb, _OTHERS
        logged = self._causes.get(cause)
        if logged is None:
            self._causes[cause] = self._clock.monotonic(), 0
            logger.warning("%s: %s", *cause, extra={"reason": error.reason})
        else:
            self._causes[cause] = logged[0], logged[1] + 1

    def look(self) -> None:
        """Say how often causes have come again whose minute is over."""
        now = self._clock.monotonic()
        for cause, (at, more) in list(self._causes.items()):
            if now - at < _SILENCE_S:
                continue
            if more:
                self._causes[cause] = now, 0
                logger.warning("%s %d more times: %s", cause[0], more, cause[1], extra={"times": more})
            else:
                del self._causes[cause]


def _host(peer: str) -> str:
    """Strip the port, which differs for each connection, from a peer such as ``ipv4:10.0.0.5:51234``."""
    return peer.partition(":")[2].rpartition(":")[0] or peer
