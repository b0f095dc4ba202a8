"""Detects gevent and eventlet, which replace Python's threads with greenlets."""

from __future__ import annotations

import _thread
import sys
from typing import Any

from holdfast.errors import FailedPreconditionError


def uses_gevent() -> bool:
    """Tell whether gevent has turned threads into greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def original(name: str) -> Any:
    """Return an attribute of the module ``_thread`` as it was before gevent replaced it."""
    if uses_gevent():
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    return getattr(_thread, name)


def check_threads(*, own_thread: bool = False) -> None:
    """Check that a client can run on the caller's thread, or on a thread of its own.

    Raises:
        FailedPreconditionError: a library has replaced the threads that the client needs.
    """
    if uses_gevent() and not (own_thread or hasattr(sys.modules["gevent"].getcurrent(), "has_client_loop")):
        raise FailedPreconditionError(
            "gevent has replaced Python's threads, which handlers and the asynchronous client need: use "
            "connect_sync without handlers, or call gevent.monkey.patch_all(thread=False)"
        )
    eventlet: Any = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise FailedPreconditionError(
            "eventlet has replaced Python's threads, and gRPC does not work without them: call "
            "eventlet.monkey_patch(thread=False), or use threads (gunicorn: worker class gthread)"
        )
