"""Notices a blocked event loop, and names the handler once brokers take its records back."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterable
from types import CodeType, FrameType
from typing import Any

from holdfast.client.handlers.definition.subscriber import Handler

logger = logging.getLogger(__name__)

#: The loop is probed this many times per ack timeout, and at least once in ``_LONGEST_PAUSE`` seconds.
_ASKED = 10
_LONGEST_PAUSE = 1.0
#: A handler is warned about at most once in this time, because it may block on every record.
_SILENCE_SECONDS = 60.0


class LoopWatch:
    """Probes an event loop from a separate thread. It must be created on that loop.

    Args:
        handlers: the handlers that a warning can name.
        limit: gives the seconds after which brokers take back the records of a silent member.
        after_probe: called in the watching thread each time.

    Attributes:
        blocked_seconds: how long the loop has not answered.
    """

    def __init__(
        self,
        handlers: Iterable[Handler[Any, Any]],
        limit: Callable[[], float],
        after_probe: Callable[[], None] = lambda: None,
    ) -> None:
        self.blocked_seconds = 0.0
        self._handlers = handlers
        self._after_probe = after_probe
        self._limit = limit
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._over = threading.Event()
        self._answered = True
        self._asked = 0.0
        #: The code that was reported as blocking the loop, or an empty string.
        self._blamed = ""
        #: For each piece of code that has blocked the loop, the time until which it gets no further warning.
        self._named: dict[str, float] = {}

    def start(self) -> None:
        """Start the watching thread."""
        threading.Thread(target=self._watch, name="holdfast-loop-watch", daemon=True).start()

    def close(self) -> None:
        """End the thread, without waiting for it."""
        self._over.set()

    def _watch(self) -> None:
        while not self._over.wait(pause := min(self._limit() / _ASKED, _LONGEST_PAUSE)):
            if self._answered:
                self._answered, self.blocked_seconds = False, 0.0
                self._asked = self._loop.time()
                try:
                    self._loop.call_soon_threadsafe(self._answer)
                except RuntimeError:
                    return  # The loop is closed.
            else:
                # Add up the waits instead of reading the clock, so that a frozen process blames no handler.
                self.blocked_seconds += pause
                if self.blocked_seconds >= self._limit() and not self._blamed:
                    self._blame()
            self._after_probe()

    def _blame(self) -> None:
        frame = sys._current_frames().get(self._loop_thread)
        if frame is None or self._answered:
            return
        name, now = self._name(frame), self._loop.time()
        if now < self._named.get(name, now):
            return
        self._named[name] = now + _SILENCE_SECONDS
        place = f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
        self._blamed = f"{name}, at {place} ({frame.f_code.co_name}),"
        logger.warning(
            "%s has blocked the event loop for %.0f s: brokers hear nothing of this program and deliver its "
            "records again. A handler that blocks must be a plain function, or use asyncio.to_thread",
            self._blamed,
            now - self._asked,
        )

    def _name(self, innermost: FrameType) -> str:
        """Name the handler in whose call a frame is."""
        names = {_code(each.function): each.name for each in self._handlers}
        frame: FrameType | None = innermost
        while frame is not None:
            name = names.get(frame.f_code)
            if name is not None:
                return f"handler {name}"
            frame = frame.f_back
        return "a part of this program that is no handler"

    def _answer(self) -> None:
        """Note that the loop responds, and log the length of a block that was warned of."""
        if self._blamed:
            seconds = self._loop.time() - self._asked
            logger.warning("%s blocked the event loop for about %.1f s in all", self._blamed, seconds)
            self._blamed = ""
        self._answered, self.blocked_seconds = True, 0.0


def _code(function: Callable[..., Any]) -> CodeType | None:
    """Find the code that runs when a handler's function is called."""
    function = inspect.unwrap(function)
    while hasattr(function, "func"):  # This unwraps functools.partial.
        function = function.func
    if not inspect.isroutine(function):
        function = type(function).__call__
    code = getattr(getattr(function, "__func__", function), "__code__", None)
    return code if isinstance(code, CodeType) else None
