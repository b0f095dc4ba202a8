"""Keeps a task's ``argsrepr`` and ``kwargsrepr`` for its retries.

Users hide secrets with these options, and the console's lists show them. Celery's ``retry`` drops both, and
describes the real arguments instead.
"""

from __future__ import annotations

from typing import Any

from celery import current_task


def keep_hidden(headers: dict[str, Any]) -> None:
    """If the running task is sending its own retry, describe unchanged arguments as its sender did."""
    if not (headers.get("retries") and current_task and current_task.request.id == headers.get("id")):
        return
    request = current_task.request
    args, kwargs = tuple(request.args or ()), request.kwargs or {}
    revealing = current_task.app.amqp.as_task_v2(request.id, current_task.name, args, kwargs).headers
    for name in ("argsrepr", "kwargsrepr"):
        # Any other text comes from the caller of `retry`, or describes new arguments.
        if headers.get(name) == revealing[name] and (given := request.get(name)) is not None:
            headers[name] = given
