"""Publishes events through the outbox, and handles them through an inbox."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from datetime import datetime
from functools import wraps
from importlib import import_module
from typing import Any, ParamSpec, TypeVar

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.utils.module_loading import module_has_submodule

from holdfast import Context, Handler, Record
from holdfast.integrations.django.database import Inbox, Outbox
from holdfast.integrations.django.project import fresh_connections, project_client

P = ParamSpec("P")
R = TypeVar("R")

_outbox = Outbox()


def publish(
    topic: str,
    value: object,
    key: str | bytes | None = None,
    *,
    headers: Mapping[str, str | bytes] | None = None,
    timestamp: datetime | None = None,
    idempotency_key: str | bytes | None = None,
) -> None:
    """Store a record in the outbox, as part of the current transaction. See ``Client.publish``.

    Raises:
        InvalidArgumentError: the record is invalid.
        DatabaseError: a transaction is open only in another database than that of the outbox.
    """
    _outbox.put(_outbox.row(topic, value, key, headers, idempotency_key, timestamp))


def resend(topic: str | None = None) -> int:
    """Return the rows of the outbox that were set aside to the relay, and count them."""
    return _outbox.resend(topic)


def subscriber(
    topics: str | Sequence[str], *, group: str, once: bool = False, **options: Any
) -> Callable[[Callable[P, R]], Handler[P, R]]:
    """Return a decorator that adds a handler to the project's client.

    Args:
        once: run each call in a transaction with an inbox, so that its writes and events happen once.
        options: those of ``holdfast.subscriber``.
    """

    def decorate(function: Callable[P, R]) -> Handler[P, R]:
        if inspect.iscoroutinefunction(function):
            raise ImproperlyConfigured(f"define the handler of group {group} without async")
        call, extra = _once(function, group, options) if once else (function, {})
        return project_client().subscriber(topics, group=group, **options | extra)(call)

    return decorate


def import_handlers() -> None:
    """Import the module ``handlers`` of each installed app, and add its handlers to the project's client."""
    bus = project_client()
    for app in apps.get_app_configs():
        if module_has_submodule(app.module, "handlers"):
            # Add the handlers that the client lacks. `isinstance` is avoided, as it evaluates lazy objects.
            for value in list(vars(import_module(f"{app.name}.handlers")).values()):
                for each in (*value.stacked_on, value) if issubclass(type(value), Handler) else ():
                    if each not in bus.handlers:
                        bus.include(each)


def _once(function: Callable[..., Any], group: str, options: Mapping[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Return a function that skips handled records, and the options that it needs."""
    if clashing := [name for name in ("batch", "prune") if options.get(name)]:
        raise ImproperlyConfigured(f"group {group}: once=True does not work with {clashing[0]}=")
    inbox, own_around = Inbox(group), options.get("around") or nullcontext
    # Only `around` sees the record, but only `call` can skip the handler, so the two share this variable.
    current: ContextVar[Record | None] = ContextVar("record", default=None)

    @contextmanager
    def around(context: Context) -> Iterator[None]:
        token = current.set(context.record)
        try:
            with own_around(context):
                yield
        finally:
            current.reset(token)

    @wraps(function, updated=())
    def call(*args: Any, **kwargs: Any) -> Any:
        record = current.get()
        current.set(None)  # If the handler calls itself, the inner call must bypass the inbox.
        with transaction.atomic(inbox.alias):
            if record is not None and not inbox.begin(record):
                return None
            result = function(*args, **kwargs)
            # This query fails if the handler has caught a database error. Without it, the transaction would
            # be rolled back silently, and the record would be acknowledged.
            with connections[inbox.alias].cursor() as cursor:
                cursor.execute("SELECT 1")
            if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                # The function returned before its work ran, so the worker will retry the record. Undo the
                # inbox's mark, or the retry would be skipped as done.
                transaction.set_rollback(True, inbox.alias)
            return result

    def prune(offsets: Mapping[tuple[str, int], int]) -> None:
        with fresh_connections(), transaction.atomic(inbox.alias):
            inbox.prune(offsets)

    return call, {"around": around, "prune": prune}
