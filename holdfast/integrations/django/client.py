"""Defines the client of a Django project, which can run the relay beside its handlers."""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from holdfast import SyncClient, WorkerState, WorkerStatus
from holdfast.outbox import Relay


class ProjectClient(SyncClient):
    """Runs ``relay`` in ``run``, if the worker's command has set it. A project may have no handlers then."""

    relay: Relay | None = None

    def run(self, **options: Any) -> None:
        """Run the handlers and the relay until a signal. If the relay fails, stop and raise its error."""
        if (relay := self.relay) is None:
            return super().run(**options)
        if not self.handlers:
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda *_: relay.stop())
            return relay.run_sync()
        with ThreadPoolExecutor(1) as thread:
            running = thread.submit(relay.run_sync)
            running.add_done_callback(lambda _: self.stop())
            try:
                super().run(**options)
            finally:
                relay.stop()
            return running.result()

    def stop(self, grace: Any = 30.0) -> None:
        """Stop the handlers, and after them the relay."""
        super().stop(grace)
        if self.relay is not None and not self.handlers:
            self.relay.stop()

    @property
    def worker_status(self) -> WorkerStatus:
        """Return the state of the handlers. A worker with only a relay is always working."""
        return (
            WorkerStatus(WorkerState.WORKING) if self.relay and not self.handlers else super().worker_status
        )
