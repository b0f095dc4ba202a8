"""Celery tasks that publish what they have done: `celery --app celery_tasks worker`."""

import os

from celery import Celery

import holdfast

app = Celery("shop", broker=os.environ.get("CELERY_BROKER_URL", "redis://127.0.0.1:6379/0"))

# Made once, before the worker forks its pool.
bus = holdfast.connect_sync(os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450"))
bus.create_topic("shipments", partitions=3, if_not_exists=True)


@app.task(acks_late=True)
def ship(order: int) -> None:
    # Celery runs a task again whose worker was lost; the record is stored once all the same.
    bus.publish("shipments", {"order": order}, idempotency_key=f"ship-{order}")
