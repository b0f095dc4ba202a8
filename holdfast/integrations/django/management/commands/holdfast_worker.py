"""Defines ``manage.py holdfast_worker``."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from holdfast import HoldfastError
from holdfast.integrations.django.backend import Backend
from holdfast.integrations.django.framework import task_backends
from holdfast.integrations.django.worker import add_handler


class Command(BaseCommand):
    help = "Run tasks from Holdfast until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--backend", default="default", help="The backend's name in TASKS.")
        parser.add_argument("--queue", action="append", help="A queue to run; repeatable. Default: all.")
        parser.add_argument("--concurrency", type=int, default=1, help="Tasks at a time for each queue.")
        parser.add_argument("--grace", type=float, default=30, help="Seconds for tasks to finish at a stop.")

    def handle(self, *args: Any, **options: Any) -> None:
        alias = options["backend"]
        backend = task_backends[alias] if alias in task_backends else None  # noqa: SIM401  (It has no `get`.)
        if not isinstance(backend, Backend):
            raise CommandError(f"TASKS[{alias!r}] must use holdfast.integrations.django.Backend")
        queues = sorted(set(options["queue"] or backend.queues))
        if not queues:
            raise CommandError("QUEUES is empty, so name the queues with --queue")
        if backend.queues and (unknown := set(queues) - backend.queues):
            raise CommandError(f"unknown queue {min(unknown)!r}; QUEUES has {sorted(backend.queues)}")
        try:
            for queue in queues:
                add_handler(backend, queue, options["concurrency"])
            self.stdout.write(f"Running the tasks of: {', '.join(queues)}")
            backend.task_queues.bus.run(grace=options["grace"])
        except HoldfastError as error:
            raise CommandError(str(error)) from error
