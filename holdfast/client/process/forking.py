"""Processes that fork while they have clients: gunicorn with ``--preload``, multiprocessing, process pools.

gRPC works with threads, and a fork has only the one that forked. So a process gets rid of gRPC before it
forks where it can: closed clients keep nothing of it, and clients with a thread of their own (`connect_sync`)
disconnect for a moment. Where a client of an event loop is open gRPC stays; a fork of that process may do
anything but open a client, which is told why.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import logging
import os
import threading
import time
from typing import Any, Protocol
from weakref import WeakSet

from holdfast.client.process import poller
from holdfast.errors import FailedPreconditionError

logger = logging.getLogger("holdfast.client.forking")

#: Names of gRPC's own threads.
_THREADS = frozenset(("event_engine", "lifeguard", "grpc_global_tim", "grpc_shutdown"))
#: For what a client that disconnects is at. Longer is no use: the process would seem to hang.
_DISCONNECT_SECONDS = 1.0
#: Of a connection while the process forks.
_FORK_SECONDS = 10.0


class Threaded(Protocol):
    """Has its event loop on a thread of its own."""

    @property
    def loop(self) -> Any:
        """The event loop."""

    def disconnect(self, seconds: float) -> None:
        """Let go of gRPC until the next call; give up after so many seconds."""

    def renew(self) -> None:
        """This is a fork, without the thread and the records that wait. Open again at the next call."""


class Connected(Protocol):
    """Has channels."""

    @property
    def loop(self) -> Any:
        """The event loop."""


class Forks:
    """What a process has to do before it forks, and its forks afterwards."""

    def __init__(self) -> None:
        self._connections: WeakSet[Connected] = WeakSet()
        self._clients: WeakSet[Threaded] = WeakSet()
        #: Not set while the process forks.
        self._calm = threading.Event()
        self._calm.set()
        #: gRPC is running; in a fork: it was, and cannot be used.
        self._running = False
        self._is_fork = False
        #: Another library uses gRPC, too.
        self._shared = False
        self._kept: list[object] = []

    @property
    def under_way(self) -> bool:
        """The process is forking: no channel may be made."""
        return not self._calm.is_set()

    def wait(self) -> None:
        """Wait until the process has forked."""
        self._calm.wait(_FORK_SECONDS)

    def add(self, connection: Connected) -> None:
        """It is about to be opened.

        Raises:
            FailedPreconditionError: gRPC does not work in this process.
        """
        if self._is_fork and self._running:
            raise FailedPreconditionError(
                "this process was forked while a Holdfast client was open in an event loop, or another "
                "library used gRPC, so no client works here: open them after the fork only (gunicorn: in "
                "post_fork or the application's lifespan; Celery: in worker_process_init), or use "
                "multiprocessing's start method 'spawn'"
            )
        self._connections.add(connection)

    def discard(self, connection: Connected) -> None:
        """It is closed."""
        self._connections.discard(connection)

    def add_client(self, client: Threaded) -> None:
        """It has a thread."""
        self._clients.add(client)

    def before(self) -> None:
        """The process is about to fork."""
        self._calm.clear()
        if (self._is_fork and self._running) or not _runs():
            return
        clients = list(self._clients)
        threads = {client.loop for client in clients}
        if all(connection.loop in threads for connection in list(self._connections)):
            for client in clients:
                client.disconnect(_DISCONNECT_SECONDS)
            if poller.is_running():
                gc.collect()  # a closed client may live on in a cycle of references
            # If another library keeps gRPC's threads running, later forks wait only for the poller.
            busy = poller.is_running if self._shared else _runs
            deadline = time.monotonic() + _DISCONNECT_SECONDS
            while busy() and time.monotonic() < deadline:
                time.sleep(0.001)
            self._shared = _runs() and not poller.is_running()
        self._running = poller.is_running() if poller.HAS_FORK_HANDLERS else _runs()
        if poller.HAS_FORK_HANDLERS and poller.is_ordinary():
            logger.warning(
                "a process forks while asynchronous gRPC channels are open, and gRPC's fork handlers may "
                "crash the child: set %s=0, or import holdfast.client before any channel is opened",
                poller.FORK_SWITCH,
            )

    def after_in_parent(self) -> None:
        """It has forked."""
        if not self._is_fork:
            self._running = False
        self._calm.set()

    def after_in_child(self) -> None:
        """This is the new process."""
        clients = list(self._clients)
        # Objects of the parent's are never freed here: neither gRPC nor event loops would survive it, and the
        # parent shares the files that they would close.
        self._kept += [clients, list(self._connections)]
        for connection in list(self._connections):
            for task in asyncio.all_tasks(connection.loop):
                self._kept.append(task)
                task._log_destroy_pending = False  # type: ignore[attr-defined]  # it goes on in the parent
        if self._running:
            gc.freeze()
        self._connections, self._clients = WeakSet(), WeakSet()
        self._is_fork = True
        self._calm = threading.Event()
        self._calm.set()
        for client in clients:
            client.renew()


def _runs() -> bool:
    """Whether gRPC has threads: its own end some milliseconds after the last channel.

    Only Linux tells of them.
    """
    if poller.is_running():
        return True
    try:
        for number in os.listdir("/proc/self/task"):  # one may have ended meanwhile
            with contextlib.suppress(OSError), open(f"/proc/self/task/{number}/comm") as name:
                if name.read().rstrip() in _THREADS:
                    return True
    except OSError:
        pass
    return False


FORKS = Forks()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=FORKS.before, after_in_parent=FORKS.after_in_parent, after_in_child=FORKS.after_in_child
    )
