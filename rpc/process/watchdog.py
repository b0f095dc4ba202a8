"""Notices that a thread of a broker is stuck, from a thread of its own. ``rpc/DESIGN.md`` has the reasons."""

from __future__ import annotations

import faulthandler
import logging
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from holdfast.rpc import settings

logger = logging.getLogger("holdfast.watchdog")

#: The time between two checks.
INTERVAL_S = 0.5
_STDERR = 2


@dataclass
class WatchedThread:
    """Measures for how long one thread has not answered.

    Attributes:
        name: what the log calls the thread.
        ping: asks the thread to call a function when it has finished its present work; must not block.
    """

    name: str
    thread: threading.Thread
    ping: Callable[[Callable[[], None]], object]
    silent_s: float = 0.0
    stuck: bool = False
    _answered: bool = True
    _starved_s: float = 0.0

    def check(self, elapsed_s: float) -> None:
        """Add the time since the last check to the silence, or ping the thread again if it has answered."""
        before, self._starved_s = self._starved_s, starved_seconds(self.thread) or self._starved_s
        if self._answered:
            self._answered, self.silent_s = False, 0.0
            self.ping(self._answer)
        else:
            # A late check means that the whole process was paused, so one check adds at most one interval.
            # The thread's wait for a processor does not count as silence. The kernel reports that wait only
            # when it ends, so it can exceed `elapsed_s` and reduce the total.
            self.silent_s = max(0.0, self.silent_s + min(INTERVAL_S, elapsed_s - (self._starved_s - before)))

    def stack(self) -> str:
        """Return the thread's present stack, with the innermost call last."""
        frame = sys._current_frames().get(self.thread.ident or 0)
        lines = [] if frame is None else list(traceback.walk_stack(frame))
        # The source files are not read, because the disk may be what is stuck.
        return "\n".join(
            f'  File "{each.f_code.co_filename}", line {line}, in {each.f_code.co_name}'
            for each, line in reversed(lines)
        )

    def _answer(self) -> None:
        self._answered = True


def starved_seconds(thread: threading.Thread) -> float:
    """Return the total time that a thread has waited for a processor, or 0 if the system does not tell."""
    try:
        return int(Path(f"/proc/self/task/{thread.native_id}/schedstat").read_text().split()[1]) / 1e9
    except OSError:
        return 0.0


class Watchdog:
    """Checks threads, and acts while one is stuck. Its callbacks run on its own thread, and must not block.

    Args:
        step_down: gives up leadership; called at every check while a thread is stuck.
        on_change: is told whether any thread is stuck, whenever that changes.
    """

    def __init__(
        self,
        limits: settings.Watchdog,
        threads: Sequence[WatchedThread],
        step_down: Callable[[], None],
        on_change: Callable[[bool], object],
    ) -> None:
        #: How often a thread has become stuck.
        self.stalls = 0
        self._stuck_s = limits.stuck_ms / 1000
        self._exit_s = limits.exit_ms / 1000
        self._threads = threads
        self._step_down = step_down
        self._on_change = on_change
        self._stuck = False
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="holdfast-watchdog", daemon=True)

    def start(self) -> None:
        """Start checking. This takes over the process's signal SIGVTALRM."""
        faulthandler.register(signal.SIGVTALRM, _STDERR)
        self._thread.start()

    def stop(self) -> None:
        """Stop checking; no callback runs afterwards."""
        self._stopping.set()
        self._thread.join()

    def check(self, elapsed_s: float) -> None:
        """Check every thread once, ``elapsed_s`` seconds after the last check."""
        for watched in self._threads:
            watched.check(elapsed_s)
            self._judge(watched)
        stuck = any(watched.stuck for watched in self._threads)
        if stuck != self._stuck:
            self._stuck = stuck
            self._on_change(stuck)
        if stuck:
            self._step_down()

    def _judge(self, watched: WatchedThread) -> None:
        problem = f"the {watched.name} has been stuck for {watched.silent_s:.0f} s"
        if watched.stuck and not watched.silent_s:
            watched.stuck = False
            _log(logging.WARNING, f"the {watched.name} is no longer stuck", event="unstuck")
        elif not watched.stuck and watched.silent_s >= self._stuck_s:
            watched.stuck = True
            self.stalls += 1
            message = (
                f"{problem}; this broker gives up leadership and fails its health checks. "
                "Please report this stack unless it shows a wait for the disk"
            )
            _log(logging.ERROR, message, event="stuck", stack=watched.stack())
        elif watched.stuck and 0 < self._exit_s <= watched.silent_s:
            _log(logging.CRITICAL, f"{problem}; exiting (watchdog.exit_ms)", stack=watched.stack())
            os._exit(1)

    def _run(self) -> None:
        checked = time.monotonic()
        try:
            while True:
                # Native code that holds the GIL blocks this thread too. The timer then expires, and
                # faulthandler prints the stacks. The timer counts processor time, so a paused process does
                # not trigger it.
                signal.setitimer(signal.ITIMER_VIRTUAL, self._stuck_s + INTERVAL_S)
                if self._stopping.wait(INTERVAL_S):
                    return
                before, checked = checked, time.monotonic()
                self.check(checked - before)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _log(level: int, message: str, **facts: str) -> None:
    """Log from another thread, because the stuck thread may be waiting for the log's reader."""
    writer = threading.Thread(target=lambda: logger.log(level, message, extra=facts), daemon=True)
    writer.start()
    writer.join(INTERVAL_S)
