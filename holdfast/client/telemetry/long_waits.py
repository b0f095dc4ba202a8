"""Reports a relay or a pruning that waits long for its database, for example behind a silent proxy."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from holdfast.client.telemetry.metrics import client_metrics

#: A wait is reported at this interval. A connection to a lost machine has failed by then.
REPORT_SECONDS = 30.0


class _Timer(Protocol):
    def cancel(self) -> None: ...


@contextmanager
def reporting_wait(
    call_later: Callable[[float, Callable[[], None]], _Timer],
    warn: Callable[[float], None],
    attributes: dict[str, str | int],
) -> Iterator[None]:
    """Count and log each interval that a block lasts.

    Args:
        warn: logs the seconds so far.
        attributes: tell the metric what is waiting.
    """
    waited = 0.0
    timer: _Timer

    def report() -> None:
        nonlocal timer, waited
        waited += REPORT_SECONDS
        timer = call_later(REPORT_SECONDS, report)
        if (metrics := client_metrics()) is not None:
            metrics.waited_for_database(attributes)
        warn(waited)

    timer = call_later(REPORT_SECONDS, report)
    try:
        yield
    finally:
        timer.cancel()
