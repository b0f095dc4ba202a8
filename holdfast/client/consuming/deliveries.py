"""Reads and copies the delivery that a record carries. No I/O."""

from __future__ import annotations

from holdfast.client.model.delivery import SUBSCRIPTION_FIELD, Delivery
from holdfast.client.model.types import Acknowledger, Record


def settled_through(record: Record, wrapper: Acknowledger) -> Record:
    """Return a copy of the same delivery whose outcomes go through a wrapper of its member."""
    source = record[SUBSCRIPTION_FIELD]
    if type(source) is not Delivery:
        return record._replace(subscription=wrapper)
    copy = Delivery(wrapper, source.issuer, source.number, source.sent_us)
    copy.broken_at, copy.follows_loss = source.broken_at, source.follows_loss
    return record._replace(subscription=copy)


def break_run(record: Record) -> None:
    """Note that a record will be delivered again, so the later ones of its key and delivery must wait."""
    if record.key and type(source := record[SUBSCRIPTION_FIELD]) is Delivery and not is_behind_break(record):
        source.broken_at[record.topic, record.partition, record.key] = record.offset


def is_behind_break(record: Record) -> bool:
    """Tell whether an earlier record of the same key and delivery was nacked or lost."""
    if type(source := record[SUBSCRIPTION_FIELD]) is not Delivery or not source.broken_at:
        return False
    return source.broken_at.get((record.topic, record.partition, record.key), record.offset) < record.offset
