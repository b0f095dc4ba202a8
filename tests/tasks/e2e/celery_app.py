"""Defines the Celery application of the tests. Tasks leave their traces in the folder of the results."""

import os
import signal
import time
from pathlib import Path

from celery import Celery

import holdfast.integrations.celery  # noqa: F401


def make_app(address, folder, **options):
    app = Celery(broker=f"holdfast://{address}", backend=f"file://{folder}", set_as_current=False)
    app.conf.update(
        broker_transport_options={"attempts": 3, **options},
        task_acks_late=True,
        task_reject_on_worker_lost=True,
        worker_lost_wait=0.1,
    )

    @app.task(name="total", shared=False)
    def total(numbers, more=0):
        return sum(numbers) + more

    @app.task(name="note", shared=False, ignore_result=True)
    def note(name, gate=None):
        with Path(folder, f"started-{name}").open("a") as file:
            file.write("x")
        while gate and not Path(folder, gate).exists():
            time.sleep(0.05)
        Path(folder, f"done-{name}").touch()

    @app.task(name="mail", shared=False, bind=True)
    def mail(self, address, password):
        raise self.retry(countdown=900 if self.request.retries else 0)

    @app.task(name="crash", shared=False)
    def crash():
        os.kill(os.getpid(), signal.SIGKILL)

    return app


if "TASK_FOLDER" in os.environ:
    attempts = int(os.environ.get("TASK_ATTEMPTS", "3"))
    app = make_app(os.environ["HOLDFAST_ENDPOINTS"], os.environ["TASK_FOLDER"], attempts=attempts)
