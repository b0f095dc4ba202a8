"""Carries a worker through its start: waits for absent brokers, and answers the probes meanwhile."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import holdfast
from holdfast.common.log_limit import LogLimit
from holdfast.common.members import Address
from holdfast.common.opening import JOINED, OPENER, PREPARED, RECEIVED, Attempt
from holdfast.common.worker_states import WorkerState, WorkerStatus
from holdfast.errors import HoldfastError, UnavailableError
from holdfast.integrations.running.logs import enable_loggers
from holdfast.integrations.running.probes import serve_probes
from holdfast.integrations.running.supervisor import (
    FIRST_RECORD,
    SOUND_START,
    answer_supervisor,
    start_reporter,
)
from holdfast.text.plain_text import plain

logger = logging.getLogger("holdfast.run")


class WorkerStart(ExitStack):
    """Holds a worker's probes until the block ends.

    Attributes:
        bus: the worker's client, once it is open. From then on the probes ask the client.
    """

    def __init__(self, health: Address | None, channel: int | None = None, grace: float = 0.0) -> None:
        super().__init__()
        self.bus: holdfast.Client | holdfast.SyncClient | None = None
        self._health, self._channel, self._grace = health, channel, grace
        self._port: int | None = None
        self._has_cancelled = False
        self._status = WorkerStatus(WorkerState.STARTING)
        report = start_reporter()
        self._report_sound_start = partial(report, SOUND_START)
        self.callback(RECEIVED.reset, RECEIVED.set(partial(report, FIRST_RECORD)))
        # A record can end the process before the supervisor's next request, so each join checks the status.
        self.callback(JOINED.reset, JOINED.set(self._current_status))
        # The lifespan may configure logging too.
        self.callback(PREPARED.reset, PREPARED.set(enable_loggers))
        self.push(self._excuse_outage)

    def serve(self) -> int | None:
        """Begin to answer the supervisor or the probes, if there are any, and return the probes' port."""
        if self._channel is not None:
            answer_supervisor(self._channel, self._current_status, self._stop, self._cancel)
            self._channel = None
        if self._health is not None and self._port is None:
            self._port = self.enter_context(serve_probes(self._health, self._current_status))
        return self._port

    def _current_status(self) -> WorkerStatus:
        status = self.bus.worker_status if self.bus else self._status
        if status.state.is_ready:
            self._report_sound_start()
        return status

    def _excuse_outage(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        """Report a start that only the brokers have failed, for example in a call of the lifespan."""
        if isinstance(error, HoldfastError) and error.retriable:
            self._report_sound_start()

    def _stop(self) -> None:
        if self.bus:
            self.bus.stop(grace=self._grace)
        elif self._status.state is not WorkerState.STOPPING:
            self._status = WorkerStatus(WorkerState.STOPPING)
            os.kill(os.getpid(), signal.SIGTERM)

    def _cancel(self) -> None:
        # The supervisor repeats its request, and each abort would report the abandoned threads again.
        if self.bus and not self._has_cancelled:
            self._has_cancelled = True
            self.bus._abort()

    @contextmanager
    def waiting_for_brokers(self) -> Iterator[None]:
        """Make the clients that open in this block wait for brokers, and let SIGTERM end the process."""

        def leave(*_: object) -> None:
            sys.exit(0)

        # SIGTERM needs a handler, because the first process of a container ignores unhandled signals.
        before, token = signal.signal(signal.SIGTERM, leave), OPENER.set(self._open)
        try:
            yield
        finally:
            OPENER.reset(token)
            if signal.getsignal(signal.SIGTERM) is leave:  # The program may have set its own handler.
                signal.signal(signal.SIGTERM, before)

    async def _open(self, attempt: Attempt) -> Any:
        # Start the health server only now, because gevent's patches at import would break a running server.
        self.serve()
        enable_loggers()  # The program's import may still be under way.
        warnings = LogLimit(1)
        while True:
            try:
                connection = await attempt()
            except UnavailableError as error:
                if not error.retriable:
                    raise
                self._report_sound_start()
                self._status = WorkerStatus(WorkerState.WAITING, plain(error.message))
                if warnings.allows(time.monotonic()):
                    logger.warning("the worker is %s", self._status)
                await asyncio.sleep(error.retry_after_ms / 1000)
            else:
                self._status = WorkerStatus(WorkerState.STARTING)
                return connection
