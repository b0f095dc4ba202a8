"""Runs a client's event loop as a greenlet. Only programs that use gevent import this module.

A real thread would share gevent's locks with greenlets, as in logging, and those locks can then deadlock.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from typing import Any

from gevent import get_hub
from gevent.event import Event
from gevent.selectors import GeventSelector
from greenlet import greenlet


class LoopGreenlet(greenlet):
    """Stands for the thread of a loop, and hides the loop from other greenlets.

    asyncio keeps the running loop for each real thread. Django would refuse queries in all greenlets.
    """

    has_client_loop = True

    def __init__(self, target: Callable[[], None]) -> None:
        super().__init__(parent=get_hub())
        self.loop = _Loop(_Selector())
        self._target = target
        self._ended = Event()
        self._hidden: tuple[Any, Any] = None, (None, None)

    def start(self) -> None:
        self.parent.loop.run_callback(self.switch)

    def run(self) -> None:
        try:
            self._target()
        finally:
            self._ended.set()

    def is_alive(self) -> bool:
        return not self.dead

    def join(self) -> None:
        self._ended.wait()

    def switch(self, *arguments: Any) -> Any:
        return self._resume(super().switch, arguments)

    def throw(self, *arguments: Any) -> Any:
        return self._resume(super().throw, arguments)

    def _resume(self, enter: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
        # Swap this greenlet's asyncio state in while it runs. Only gevent's hub resumes a greenlet, so
        # `enter` returns as soon as the greenlet waits again.
        self._swap()
        try:
            return enter(*arguments)
        finally:
            self._swap()

    def _swap(self) -> None:
        (loop, hooks), self._hidden = self._hidden, (asyncio._get_running_loop(), sys.get_asyncgen_hooks())
        asyncio._set_running_loop(loop)
        sys.set_asyncgen_hooks(*hooks)


class _Loop(asyncio.SelectorEventLoop):
    """Passes the exceptions of signal handlers to the main greenlet, which may still close the client."""

    def run_forever(self) -> None:
        while True:
            try:
                return super().run_forever()
            except (KeyboardInterrupt, SystemExit) as end:
                get_hub().loop.run_callback(get_hub().parent.throw, end)


class _Selector(GeventSelector):
    """Halts the loop in a forked child, which inherits greenlets and would repeat the parent's work."""

    def __init__(self) -> None:
        super().__init__()
        self._process = os.getpid()

    def select(self, timeout: float | None = None) -> Any:
        if timeout == 0:
            self._ready.set()  # This makes gevent only yield, where a timer would take at least 1 ms.
        ready = super().select(timeout)
        if self._process != os.getpid():
            self.close()
            Event().wait()
        return ready
