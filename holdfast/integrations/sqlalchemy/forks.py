"""Keeps a worker's connections out of the processes that its handlers fork."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import cache
from typing import Any
from weakref import WeakSet

from sqlalchemy import Engine, Pool, event

from holdfast.database.sockets import descriptor_of
from holdfast.integrations.connections import drop_inherited

_engines: WeakSet[Engine] = WeakSet()
#: The drivers' connections to PostgreSQL. A pool does not list those that are in use.
_connections: WeakSet[Any] = WeakSet()
#: A child keeps its parent's pools, because a driver may end a session when it frees the connection.
_inherited: list[Pool] = []


def detach_forked_children(engine: Engine) -> None:
    """Make each child of this process drop the engine's connections, and open its own on demand."""
    _register()
    if engine not in _engines and engine.dialect.name == "postgresql":
        event.listen(engine, "checkout", _remember)
    _engines.add(engine)


@cache
def _register() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_detach)


def _remember(_connection: object, _record: object, proxy: Any) -> None:
    _connections.add(proxy.driver_connection)


def _detach() -> None:
    for each in list(_connections):
        # Each driver has another error for a connection that is closed or lost.
        with suppress(Exception):
            drop_inherited(descriptor_of(each))
    _connections.clear()
    for engine in list(_engines):
        _inherited.append(engine.pool)
        engine.dispose(close=False)
