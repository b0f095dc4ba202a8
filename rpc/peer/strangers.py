"""Remembers what was logged about callers that are not peers of this broker."""

from __future__ import annotations

from collections import OrderedDict

from holdfast.common.log_limit import LogLimit

_MAX_HOSTS = 64


class Strangers:
    """Says each fault of a caller once: it may try all the time.

    Of callers from many places, or with many faults, only some are spoken of.
    """

    def __init__(self) -> None:
        self._faults: OrderedDict[str, str] = OrderedDict()
        self._log_limit = LogLimit()

    def should_log(self, host: str, fault: str, now: float) -> bool:
        """Tell whether to log a fault of a caller from this host. If so, the fault counts as logged.

        Args:
            now: in seconds of a clock that never goes back.
        """
        if self._faults.get(host) == fault or not self._log_limit.allows(now):
            return False
        self._faults[host] = fault
        self._faults.move_to_end(host)
        if len(self._faults) > _MAX_HOSTS:
            self._faults.popitem(last=False)
        return True

    def forget(self, host: str) -> None:
        """Have faults said anew: a link with that address works."""
        self._faults.pop(host, None)
