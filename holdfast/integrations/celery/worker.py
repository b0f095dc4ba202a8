"""Adds a step to Celery's worker, which tells the transport about the worker and fails dead letters."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from celery import bootsteps, states
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.exceptions import Reject
from kombu.serialization import prepare_accept_content
from kombu.utils import json

from holdfast import GroupDefinition, Record
from holdfast.errors import HoldfastError, PermissionDeniedError
from holdfast.headers import DEAD_ATTEMPTS, DEAD_ERRORS
from holdfast.integrations.celery.channel import REJECTED
from holdfast.integrations.celery.readers import QueueReader, close_readers
from holdfast.integrations.celery.transport import Transport
from holdfast.integrations.task_queues import logger

_POLL_SECONDS = 1.0
_LETTERS_PER_POLL = 100


class WorkerStep(bootsteps.StartStopStep):
    """Starts after each connection of the worker, and before it consumes tasks."""

    requires = ("celery.worker.consumer.tasks:Tasks",)
    _letters: QueueReader | None = None

    def start(self, consumer: Any) -> None:
        if not isinstance(consumer.connection.transport, Transport):
            return
        worker, channel = consumer.controller, consumer.task_consumer.channel
        channel.concurrency = getattr(worker, "max_concurrency", None) or worker.concurrency
        # The brokers know one time limit for all tasks, so the longest limit is used.
        limited = (worker, *consumer.app.tasks.values())
        channel.time_limit = max(it.time_limit or it.soft_time_limit or 0 for it in limited) or None
        if consumer.event_dispatcher:
            consumer.event_dispatcher.connection.transport.carries_events = True
        # A task that kills its worker cannot report its own failure, so workers read the dead letters. The
        # group starts at "latest", so that old dead letters do not call their errbacks now.
        queues = consumer.connection.transport.queues
        topic = queues.dead_letter
        # A missing permission does not stop the worker. Its first poll logs the refusal.
        with suppress(PermissionDeniedError):
            queues.ensure_topic(topic)
        group = GroupDefinition(topics=[topic], ordering="none", start="latest")
        self._letters = QueueReader(queues.bus, topic, _LETTERS_PER_POLL, lambda: None, definition=group)
        self._timer = consumer.timer.call_repeatedly(_POLL_SECONDS, self._poll, (consumer, channel))

    def stop(self, consumer: Any) -> None:
        letters, self._letters = self._letters, None
        if letters is not None:
            self._timer.cancel()
            close_readers([letters])

    shutdown = stop

    def _poll(self, consumer: Any, channel: Any) -> None:
        for _ in range(_LETTERS_PER_POLL):
            try:
                letter = self._letters.take() if self._letters else None
            except HoldfastError as error:
                logger.error("this worker no longer stores failures for dead letters: %s", error)
                self.stop(consumer)
                return
            if letter is None:
                return
            try:
                _store_failure(consumer.app, letter, _request_of(letter, channel, consumer.app))
            except Exception as error:  # noqa: BLE001  (Each result backend has its own errors.)
                logger.error("cannot store the failure of %s@%d yet: %r", letter.topic, letter.offset, error)
                letter.nack(error=repr(error))
                return
            letter.ack()


def _request_of(letter: Record, channel: Any, app: Any) -> Any:
    """Return as much of a task's request as the worker's serializers can read."""
    request = Context(delivery_info={})
    try:
        accept = prepare_accept_content(app.conf.accept_content)
        message = channel.Message(json.loads(letter.value), channel=channel, accept=accept)
        request.update(message.headers, delivery_info=message.delivery_info)
        body = message.decode()
        # In Celery's first protocol, the body holds the whole request.
        request.update(body if isinstance(body, dict) else dict(body[2] or {}, args=body[0], kwargs=body[1]))
    except Exception as error:  # noqa: BLE001  (A dead letter can hold any bytes.)
        logger.warning("dead letter %s@%d is not a valid task: %r", letter.topic, letter.offset, error)
    return request


def _store_failure(app: Any, letter: Record, request: Any) -> None:
    """Fail a task with its chain and chord, and call its errbacks, unless Celery has done that."""
    if not isinstance(request.id, str) or not request.id:
        return
    task = app.tasks.get(str(request.get("task")))
    backend = task.backend if task else app.backend
    stored = not isinstance(backend, DisabledBackend) and (
        not request.ignore_result or bool(task and task.store_errors_even_if_ignored)
    )
    if stored and backend.get_task_meta(request.id, cache=False)["status"] in states.READY_STATES:
        return
    if not stored and REJECTED in (letter.header_text(DEAD_ERRORS) or ""):
        return
    reason = f"became a dead letter in {letter.topic} at attempt {letter.header_text(DEAD_ATTEMPTS)}"
    logger.error("task %r %s", request.id, reason)
    backend.mark_as_failure(request.id, Reject(f"the task {reason}"), request=request, store_result=stored)
