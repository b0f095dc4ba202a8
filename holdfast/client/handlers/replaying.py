"""Runs a handler's part in the named replays of its group, beside the runner of its live records."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from holdfast.client.handlers.execution.timers import Timers
from holdfast.client.model.events import ReplayOffered
from holdfast.errors import ClosedError, HoldfastError, UnknownReplayError
from holdfast.text.advice_log import advice_logger
from holdfast.text.plain_text import plain

logger = advice_logger(__name__)

#: If a replay's stream fails, the worker joins the replay again after this many seconds.
_RETRY_S = 5.0
#: The grace period when a replay ends or pauses. It is so long that only the calls' own timeouts matter.
LEAVE_GRACE = 7 * 86_400.0


class ReplayRunner(Protocol):
    """Declares the methods of a replay's runner that this module uses."""

    async def run(self) -> None: ...

    def stop(self, grace: float) -> None: ...

    def abort(self) -> None: ...


class Replaying:
    """Joins the replay that the group offers, one at a time, and leaves it when the offer ends.

    A replay that fails never stops the live records: it is logged, and joined again.

    Args:
        join: makes a member of the offered replay, and returns its runner.
        fail: stops the live runner, after a handler has raised SystemExit or KeyboardInterrupt.
    """

    def __init__(
        self,
        group: str,
        join: Callable[[ReplayOffered], ReplayRunner],
        timers: Timers,
        fail: Callable[[BaseException], None],
    ) -> None:
        self._group = group
        self._join = join
        self._timers = timers
        self._fail = fail
        self._offer: ReplayOffered | None = None
        #: The offer that is being served, with its runner and the runner's task.
        self._running: tuple[ReplayOffered, ReplayRunner, asyncio.Task[None]] | None = None
        self._stopped = False

    def offered(self, offer: ReplayOffered) -> None:
        """Take the live group's latest offer."""
        self._offer = offer if offer.name else None
        if self._running is None:
            self._start()
        elif self._running[0] != offer:
            self._leave()

    def finished(self) -> None:
        """Leave the replay that is being served, because all its records are settled."""
        if self._running is not None:
            self._forget(self._running[0])
            self._leave()

    def stop(self, grace: float) -> None:
        """Join no more replays, and give running calls ``grace`` seconds."""
        self._stopped = True
        if self._running is not None:
            self._running[1].stop(grace)

    def abort(self) -> None:
        """Join no more replays, and cancel running calls."""
        self._stopped = True
        if self._running is not None:
            self._running[1].abort()

    async def wait(self) -> None:
        """Wait until the replay has been left, after ``stop`` or ``abort``."""
        if self._running is not None:
            await asyncio.wait([self._running[2]])

    def _leave(self) -> None:
        if self._running is not None:
            self._running[1].stop(LEAVE_GRACE)

    def _forget(self, offer: ReplayOffered) -> None:
        if self._offer is not None and self._offer.id == offer.id:
            self._offer = None

    def _start(self) -> None:
        offer = self._offer
        if offer is None or self._stopped or self._running is not None:
            return
        try:
            runner = self._join(offer)
        except ClosedError:
            return  # The client is closing, which ends the live runner too.
        logger.info("group %s: joining replay %s", self._group, plain(offer.name))
        self._running = offer, runner, asyncio.get_running_loop().create_task(self._run(offer, runner))

    async def _run(self, offer: ReplayOffered, runner: ReplayRunner) -> None:
        try:
            await runner.run()
        except UnknownReplayError:
            self._forget(offer)  # The replay was cancelled.
        except HoldfastError as error:
            text = "group %s: replay %s failed in this worker, and live records continue: %s"
            logger.warning(text, self._group, plain(offer.name), plain(error.message))
            self._timers.call_later(_RETRY_S, self._start)
            return
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # noqa: BLE001  (the live runner raises it)
            self._fail(error)
        finally:
            self._running = None
        self._start()
