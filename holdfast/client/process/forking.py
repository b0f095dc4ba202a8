"""Keeps clients working in processes that fork, such as gunicorn with ``--preload`` and process pools.

gRPC needs its threads, but a child has only the thread that forked. So gRPC is shut down before a fork where
possible: closed clients hold no gRPC objects, and clients of `connect_sync` disconnect briefly. An open
asynchronous client keeps gRPC running. The child then gets an error if it opens a client.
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
#: A fork waits this long for a client to disconnect. With a longer wait, the process would seem to hang.
_DISCONNECT_SECONDS = 1.0
#: A connection that needs a new channel waits at most this long for a fork to finish.
_FORK_SECONDS = 10.0


class Threaded(Protocol):
    """Describes a client whose event loop runs in its own thread."""

    @property
    def loop(self) -> Any:
        """Return the event loop."""

    def disconnect(self, seconds: float) -> None:
        """Close the gRPC channels until the next call, waiting at most ``seconds``."""

    def renew(self) -> None:
        """Drop the parent's thread and unsent records in a child. The next call reconnects."""


class Connected(Protocol):
    """Describes a connection that owns gRPC channels."""

    @property
    def loop(self) -> Any:
        """Return the event loop."""


class Forks:
    """Shuts gRPC down before a fork, and resets the clients in the child."""

    def __init__(self) -> None:
        self._connections: WeakSet[Connected] = WeakSet()
        self._clients: WeakSet[Threaded] = WeakSet()
        #: This event is cleared while the process forks.
        self._calm = threading.Event()
        self._calm.set()
        #: gRPC was running at the fork, so the child cannot use it.
        self._running = False
        self._is_fork = False
        #: Another library uses gRPC, too.
        self._shared = False
        self._kept: list[object] = []

    @property
    def under_way(self) -> bool:
        """Tell whether the process is forking, in which case no channel may be opened."""
        return not self._calm.is_set()

    def wait(self) -> None:
        """Wait until the process has forked."""
        self._calm.wait(_FORK_SECONDS)

    def add(self, connection: Connected) -> None:
        """Register a connection that is about to be opened.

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
        """Forget a closed connection."""
        self._connections.discard(connection)

    def add_client(self, client: Threaded) -> None:
        """Register a client that has its own thread."""
        self._clients.add(client)

    def before(self) -> None:
        """Shut gRPC down before a fork, unless an asynchronous client is open."""
        self._calm.clear()
        if (self._is_fork and self._running) or not _runs():
            return
        clients = list(self._clients)
        threads = {client.loop for client in clients}
        if all(connection.loop in threads for connection in list(self._connections)):
            for client in clients:
                client.disconnect(_DISCONNECT_SECONDS)
            if poller.is_running():
                gc.collect()  # A reference cycle may keep a closed client alive.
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
        """Allow new channels in the parent after a fork."""
        if not self._is_fork:
            self._running = False
        self._calm.set()

    def after_in_child(self) -> None:
        """Reset the inherited clients in the child."""
        clients = list(self._clients)
        # The child never frees the parent's objects. Freeing them would break gRPC and the event loops, and
        # close files that the parent shares.
        self._kept += [clients, list(self._connections)]
        for connection in list(self._connections):
            for task in asyncio.all_tasks(connection.loop):
                self._kept.append(task)
                task._log_destroy_pending = False  # type: ignore[attr-defined]  # The parent still runs it.
        if self._running:
            gc.freeze()
        self._connections, self._clients = WeakSet(), WeakSet()
        self._is_fork = True
        self._calm = threading.Event()
        self._calm.set()
        for client in clients:
            client.renew()


def _runs() -> bool:
    """Tell whether gRPC has threads, which end some milliseconds after the last channel closes.

    The threads of gRPC's core can be detected only on Linux.
    """
    if poller.is_running():
        return True
    try:
        for number in os.listdir("/proc/self/task"):  # A thread may end after it is listed.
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
