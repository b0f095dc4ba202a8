"""Libraries that replace Python's threads, without which gRPC waits for ever."""

from __future__ import annotations

import sys
from typing import Any

from holdfast.errors import FailedPreconditionError


def check_threads() -> None:
    """
    Raises:
        FailedPreconditionError: threads are not what they are in Python.
    """
    gevent: Any = sys.modules.get("gevent.monkey")
    if gevent is not None and gevent.is_module_patched("threading"):
        raise FailedPreconditionError(
            "gevent has replaced Python's threads, and gRPC does not work without them: call "
            "gevent.monkey.patch_all(thread=False), or use threads (gunicorn: worker class gthread)"
        )
    eventlet: Any = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise FailedPreconditionError(
            "eventlet has replaced Python's threads, and gRPC does not work without them: call "
            "eventlet.monkey_patch(thread=False), or use threads (gunicorn: worker class gthread)"
        )
