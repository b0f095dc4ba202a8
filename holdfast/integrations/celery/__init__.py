"""Registers the scheme ``holdfast://`` as a broker for Celery when it is imported."""

from __future__ import annotations

from typing import Any

from holdfast.integrations.extras import needs_extra

with needs_extra("celery"):
    from celery.signals import worker_init
    from kombu.transport import TRANSPORT_ALIASES

from holdfast.integrations.celery.channel import NO_RPC_RESULTS
from holdfast.integrations.celery.transport import Transport
from holdfast.integrations.task_queues import logger

__all__ = ["Transport"]


def _prepare_worker(sender: Any, **_: Any) -> None:
    """Stop a worker whose settings cannot work. Celery ignores a receiver's errors, except ``SystemExit``."""
    from celery.worker.consumer import Mingle  # noqa: PLC0415  (Publishers need not load the worker.)

    from holdfast.integrations.celery.worker import WorkerStep  # noqa: PLC0415

    # Let kombu read the setting, which may be a list of URLs. Making a connection object connects nothing.
    with sender.app.connection_for_read() as connection:
        kinds = [connection.transport_cls, *(url.partition(":")[0] for url in connection.alt)]
    if "holdfast" not in kinds:
        return
    if problem := _unsupported_setting(sender):
        if kinds[0] == "holdfast":
            raise SystemExit(problem)
        logger.warning("this worker cannot fail over to Holdfast. %s", problem)
    # Celery's Mingle step tells a new worker which tasks are revoked, but only on transports in this set.
    Mingle.compatible_transports.add(Transport.driver_type)
    sender.app.steps["consumer"].add(WorkerStep)


def _unsupported_setting(worker: Any) -> str:
    """Return why a worker cannot use Holdfast, or empty text."""
    if "eventlet" in str(worker.pool_cls):
        return "Holdfast does not support the pool eventlet: use --pool gevent or --pool threads"
    if str(worker.app.backend_cls or worker.app.conf.result_backend).partition(":")[0] == "rpc":
        return NO_RPC_RESULTS
    return ""


TRANSPORT_ALIASES["holdfast"] = f"{__name__}:Transport"
worker_init.connect(_prepare_worker)
