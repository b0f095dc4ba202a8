"""Publishes events through the outbox, and handles them through an inbox.

The parts for handlers are imported on first use, so that a process that only publishes loads no client.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from types import ModuleType
from typing import Any, ParamSpec, TypeVar

from django.core.exceptions import ImproperlyConfigured

import holdfast
from holdfast.integrations.django.database import Outbox
from holdfast.integrations.django.project import handler_modules, project_client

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
) -> Callable[[Callable[P, R]], holdfast.Handler[P, R]]:
    """Return a decorator that adds a handler to the project's client.

    Args:
        once: run each call in a transaction with an inbox, so that its writes and events happen once. The
            transaction rolls back after ``nack``, ``park`` or ``release``, or if the handler has seen
            ``given_up`` or ``lost`` as true. A ``batch`` has only the records without a mark, and commits as
            a whole.
        options: those of ``holdfast.subscriber``.
    """

    def decorate(function: Callable[P, R]) -> holdfast.Handler[P, R]:
        from holdfast.integrations.django.once import run_once  # noqa: PLC0415

        if inspect.iscoroutinefunction(function):
            raise ImproperlyConfigured(f"define the handler of group {group} without async")
        call, extra = run_once(function, group, options) if once else (function, {})
        return project_client().subscriber(topics, group=group, **options | extra)(call)

    return decorate


def import_handlers() -> None:
    """Import the project's modules of handlers, and add their handlers to the project's client."""
    bus = project_client()
    for module in handler_modules():
        for handler in handlers_in(module):
            if handler not in bus.handlers:
                bus.include(handler)


def handlers_in(module: ModuleType) -> list[holdfast.Handler[Any, Any]]:
    """Return the handlers that a module defines or imports."""
    # `isinstance` is avoided, because it evaluates lazy objects.
    found = [value for value in list(vars(module).values()) if issubclass(type(value), holdfast.Handler)]
    return [each for handler in found for each in (*handler.stacked_on, handler)]
