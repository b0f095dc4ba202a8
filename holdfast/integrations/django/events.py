"""Publishes events through the outbox, and handles them through an inbox.

The parts for handlers are imported on first use, so that a process that only publishes loads no client.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from types import FrameType, ModuleType
from typing import Any, ParamSpec, TypeVar

from django.core.exceptions import ImproperlyConfigured

import holdfast
from holdfast.integrations.django.database import Outbox, in_transaction
from holdfast.integrations.django.project import handler_modules, project_client

P = ParamSpec("P")
R = TypeVar("R")

logger = logging.getLogger("holdfast.integrations")

_outbox = Outbox()
#: The lines of code that have published outside of a transaction. Generated code could have any number.
_warned: set[tuple[str, int]] = set()
_MOST_WARNINGS = 1_000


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

    Outside of a transaction, the record commits by itself, and each such line of code gets one warning.

    Raises:
        InvalidArgumentError: the record is invalid.
        DatabaseError: a transaction is open only in another database than that of the outbox.
    """
    _outbox.put(_outbox.row(topic, value, key, headers, idempotency_key, timestamp))
    if not in_transaction():
        _warn_of_no_transaction(topic, sys._getframe(1))


def publish_many(
    topic: str,
    values: Iterable[object],
    keys: Iterable[str | bytes | None] | None = None,
    *,
    timestamps: Iterable[datetime] | None = None,
    headers: Mapping[str, str | bytes] | None = None,
    idempotency_keys: Iterable[str | bytes | None] | None = None,
) -> None:
    """Store many records in the outbox in their order, much faster than a loop of ``publish``.

    ``keys``, ``timestamps`` and ``idempotency_keys`` have one entry for each value, and ``headers`` apply to
    every record. Outside of a transaction, the records commit together, with the warning of ``publish``.

    Raises:
        InvalidArgumentError: a record is invalid, so none is stored.
        DatabaseError: a transaction is open only in another database than that of the outbox.
    """
    _outbox.put_many(_outbox._columns(topic, values, keys, headers, idempotency_keys, timestamps))
    if not in_transaction():
        _warn_of_no_transaction(topic, sys._getframe(1))


def publish_task(topic: str, value: str, key: str | bytes | None) -> None:
    """Store a task in the outbox. A task outside of a transaction is usual, and gets no warning."""
    _outbox.put(_outbox.row(topic, value, key, None, None, None))


def _warn_of_no_transaction(topic: str, caller: FrameType) -> None:
    site = caller.f_code.co_filename, caller.f_lineno
    if site not in _warned and len(_warned) < _MOST_WARNINGS:
        _warned.add(site)
        text = (
            "%s:%d publishes to %r outside of a transaction, so a crash can keep a change and lose its "
            "event. Put both in transaction.atomic(); for a signal, see "
            "docs/build/django.md#publish-from-a-signal (said once for this line)"
        )
        logger.warning(text, *site, topic, stacklevel=3)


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
