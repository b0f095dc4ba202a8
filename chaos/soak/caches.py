"""Empties the bounded caches that take hours to fill, so that a process's size shows what the process uses.

A broker keeps up to 96 MiB of freed memory for reuse. That cache grows with each new peak and as the heap
fragments. The caches of definitions and metric labels grow with each new name. All of them would look like a
leak. Run as a module, this file is the ``holdfast`` command with a thread that keeps emptying them.
"""

from __future__ import annotations

import threading
import time

from holdfast.cli import main
from holdfast.cluster.state import group_positions, settle
from holdfast.rpc.process import malloc
from holdfast.rpc.telemetry import lag_gauges, prometheus

_INTERVAL_S = 1.0
_SLOW_CACHES = (
    group_positions.reading_rules,
    settle._definition,
    lag_gauges._dead_letter_topic,
    prometheus.labelled,
)


def empty() -> None:
    """Forget the cached definitions and labels, and return each free page of the heap to the kernel."""
    for cached in _SLOW_CACHES:
        cached.cache_clear()
    malloc.give_back(excess_bytes=0, keep_bytes=0)


def _keep_emptying() -> None:
    while True:
        time.sleep(_INTERVAL_S)
        empty()


if __name__ == "__main__":
    threading.Thread(target=_keep_emptying, name="empty-caches", daemon=True).start()
    main()
