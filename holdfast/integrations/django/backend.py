"""Stores Django's tasks as JSON records."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from dataclasses import fields
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone

from holdfast.integrations.django.framework import BaseTaskBackend, base, signals
from holdfast.integrations.task_queues import QueueOptions, TaskQueues, shared_client

#: Django makes a backend for each thread or request. Those with equal options share what they declared.
_queues: dict[str, TaskQueues] = {}


class Backend(BaseTaskBackend):
    """Enqueues tasks for ``manage.py holdfast_worker``. It supports neither priorities nor results."""

    supports_defer = True
    supports_async_task = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        known = ["on_commit", *(option.name for option in fields(QueueOptions))]
        if unknown := sorted(self.options.keys() - known):
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has the unknown OPTIONS {unknown}; use {known}")
        options = {"prefix": "tasks.", **self.options}
        self._on_commit = options.pop("on_commit", True)
        self._queue_options = QueueOptions(**options)

    @property
    def task_queues(self) -> TaskQueues:
        """Return the queues. Only this connects, so that a project can be imported without a broker."""
        key = repr(self.options)
        if key not in _queues or _queues[key].bus is not shared_client(self._queue_options):
            _queues[key] = TaskQueues(self._queue_options)
        return _queues[key]

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        """Store a task, now or when the database's transaction commits, and return its ``TaskResult``."""
        self.validate_task(task)
        if "__main__" in task.module_path.split("."):
            raise ImproperlyConfigured(f"workers cannot import {task.module_path}: move it out of the script")
        result = self.new_result(task, uuid.uuid4().hex, args, kwargs)
        call = {"id": result.id, "task": task.module_path, "args": result.args, "kwargs": result.kwargs}
        store = partial(self._store, result, json.dumps(call, allow_nan=False))
        if self._on_commit:
            _after_commits(store)
        else:
            store()
        return result

    def new_result(self, task: Any, task_id: str, args: Any, kwargs: Any) -> Any:
        """Return the ``TaskResult`` of a task that has not started."""
        return base.TaskResult(
            task=task,
            id=task_id,
            status=base.TaskResultStatus.READY,
            enqueued_at=None,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )

    def announce(self, signal: Any, result: Any, **changes: Any) -> None:
        """Update a frozen ``TaskResult`` as Django's own backends do, and send a signal about it."""
        for name, value in changes.items():
            object.__setattr__(result, name, value)
        # Django logs a receiver's error. Raising it would repeat a task that has succeeded.
        signal.send_robust(type(self), task_result=result)

    def _store(self, result: Any, value: str) -> None:
        at = result.task.run_after
        if at is not None and timezone.is_naive(at):
            at = timezone.make_aware(at, timezone.get_default_timezone())
        self.task_queues.put(result.task.queue_name, value, at=at, task_id=result.id)
        self.announce(signals.task_enqueued, result, enqueued_at=timezone.now())


def _after_commits(action: Callable[[], None]) -> None:
    """Call a function once this thread's open transactions have committed in all databases."""
    waiting = {each for each in connections.all(initialized_only=True) if each.in_atomic_block}

    def committed(connection: Any) -> None:
        waiting.remove(connection)
        if not waiting:
            action()

    for connection in waiting:
        connection.on_commit(partial(committed, connection))
    if not waiting:
        action()
