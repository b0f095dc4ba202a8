"""Turns the delays of a TransactRequest into parts of an operation, and their results into the answer."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.cluster.state.delays import check_delayed_name
from holdfast.cluster.timers.timetable import MAX_DELAY_US
from holdfast.rpc.access.policy import WRITE_TRAIL, refusal
from holdfast.rpc.node.caller import CALLER
from holdfast.rpc.node.status import invalid
from holdfast.rpc.services.publish.publish_request import PublishEncoder, TopicFacts
from holdfast.v1 import bus_pb2, log_pb2

#: The maximum size of a delayed record, even in a topic that allows larger ones.
MAX_RECORD_BYTES = 1 << 20


def encode_delays(
    request: bus_pb2.TransactRequest, topics: Mapping[str, TopicFacts], encoder: PublishEncoder
) -> tuple[list[log_pb2.DelayItem], list[bytes]]:
    """Return the items for a ``TransactOp``, and the records for its blob.

    Raises:
        InvalidArgumentError, RecordTooLargeError: a change is not valid.
    """
    now_us = encoder.clock.wall_us()
    items, records = [], []
    for number, change in enumerate(request.delays):
        refuse_audit_topic(change.topic)
        topic = topics[change.topic]
        item = log_pb2.DelayItem(topic_id=topic.id, name=_name(request, number))
        check_delayed_name(item.name)
        if not change.cancel:
            item.schema_revision = topic.schema_revision
            item.due_us = _due_us(change, now_us)
            records.append(encoder.for_later(change.record, topic, MAX_RECORD_BYTES).SerializeToString())
            item.length = len(records[-1])
        items.append(item)
    return items, records


def name_outcomes(response: bus_pb2.TransactResponse, request: bus_pb2.TransactRequest) -> None:
    """Add the names to the outcomes of a response. The log keeps none, to stay small."""
    for number, outcome in enumerate(response.delays[: len(request.delays)]):
        outcome.name = _name(request, number)


def refuse_audit_topic(topic: str) -> None:
    """Refuse a timer for the audit topic, to which only the brokers write, under all settings."""
    if topic == WRITE_TRAIL.name:
        raise refusal(CALLER.get().identity, WRITE_TRAIL)


def _name(request: bus_pb2.TransactRequest, number: int) -> str:
    """Return the name of a change. A made-up name is the same in every retry of the transaction."""
    change = request.delays[number]
    return change.name if change.name or change.cancel else f"{request.transaction_id.hex()}-{number}"


def _due_us(change: bus_pb2.DelayChange, now_us: int) -> int:
    if change.HasField("delay_us"):
        field, delay_us = "delay", change.delay_us
    elif change.HasField("at_us"):
        field, delay_us = "at", change.at_us - now_us
    else:
        raise invalid("delay", "a delayed record needs either a delay or a time")
    if delay_us > MAX_DELAY_US:
        raise invalid(field, "a record can be delayed by at most ten years")
    return now_us + max(delay_us, 0)
