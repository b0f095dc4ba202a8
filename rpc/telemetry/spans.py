"""Makes spans afterwards, from the durations that events report.

What happens to a record of a sampled trace is a span in that trace, as a child of
the span that published it: its publish, its death, its redrive. A log entry serves
many publishes, so it has a trace of its own (queue, replicate, apply under
"holdfast.entry"); a publish span names the entry's log index.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Any

from opentelemetry.context import Context
from opentelemetry.trace import Span, SpanKind, Status, StatusCode, Tracer, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from holdfast.cluster import events as engine
from holdfast.cluster.delivery import events as delivery
from holdfast.cluster.routing.events import RouteStepped
from holdfast.common.trace_context import TraceContext
from holdfast.rpc.node import events as rpc

Handler = Callable[[Any], None]
_NS = 1_000_000_000


def handlers(tracer: Tracer, ratio: float = 1.0) -> dict[type, Handler]:
    """Return, for each type of event, a handler that makes its span.

    Args:
        ratio: the share of the broker's own traces that are kept. Sampling precedes the span, because making
            and dropping a span costs as much as serving many records.
    """
    propagator = TraceContextTextMapPropagator()

    def span(name: str, start_ns: int, end_ns: int, attributes: dict[str, Any], **more: Any) -> Span:
        made = tracer.start_span(name, start_time=start_ns, attributes=attributes, **more)
        made.end(end_time=end_ns)
        return made

    def kept() -> bool:
        return random.random() < ratio

    def context_of(trace: TraceContext) -> Context:
        # If the headers cannot be parsed, the span begins a trace of its own.
        return propagator.extract(trace._asdict())

    def publish(
        event: rpc.PublishHandled | rpc.TransactHandled,
        attributes: dict[str, Any],
        trace: TraceContext | None = None,
    ) -> None:
        end = time.time_ns()
        made = tracer.start_span(
            "holdfast.publish",
            context=None if trace is None else context_of(trace),
            kind=SpanKind.SERVER,
            start_time=end - int(event.seconds * _NS),
            attributes={"messaging.system": "holdfast", "messaging.operation.name": "publish"} | attributes,
        )
        if event.reason:
            made.set_status(Status(StatusCode.ERROR, event.reason))
            made.set_attribute("error.type", event.reason)
        made.end(end_time=end)

    def on_publish(event: rpc.PublishHandled) -> None:
        shared = {"messaging.destination.name": event.topic, "holdfast.log_index": event.log_index}
        for each in event.traced:
            publish(event, shared | _stored(each), each.context)
        if not event.traced and kept():
            publish(event, shared | {"messaging.batch.message_count": event.records})

    def on_transact(event: rpc.TransactHandled) -> None:
        for topic, each in event.traced:
            publish(event, {"messaging.destination.name": topic} | _stored(each), each.context)

    def on_died(event: delivery.RecordsDied) -> None:
        now = time.time_ns()
        for each in event.deaths:
            if each.context is None:
                continue
            attributes = _of_record("dead_letter", event.group, each.topic, each.partition, each.offset) | {
                "messaging.holdfast.attempt": each.attempts,
                "messaging.holdfast.dead_letter.topic": event.topic,
            }
            span("holdfast.dead_letter", now, now, attributes, context=context_of(each.context))

    def on_taken(event: rpc.DeadLettersTaken) -> None:
        now = time.time_ns()
        operation = {"redriven": "redrive", "discarded": "discard"}[event.how]
        for each in event.traced:
            attributes = _of_record(operation, each.group, *each.origin) | {
                "messaging.holdfast.redrives": each.redrives,
                "messaging.holdfast.dead_letter.topic": event.topic,
                "messaging.holdfast.dead_letter.partition": each.partition,
                "messaging.holdfast.dead_letter.offset": each.offset,
            }
            span(f"holdfast.{operation}", now, now, attributes, context=context_of(each.context))

    def on_routed(event: RouteStepped) -> None:
        now = time.time_ns()
        for each in event.traced:
            attributes = _of_record("route", f"_route/{event.route}", *each.origin) | {
                "messaging.holdfast.route": event.route,
                "messaging.holdfast.route.target": event.target,
            }
            if each.error:
                attributes["messaging.holdfast.route.error"] = each.error
            span("holdfast.route", now, now, attributes, context=context_of(each.context))

    def on_entry(event: engine.ProposalTimings) -> None:
        if not kept():
            return
        end = time.time_ns()
        applied = end - int(event.apply_s * _NS)
        appended = applied - int(event.replicate_s * _NS)
        queued = appended - int(event.queued_s * _NS)
        attributes = {
            "holdfast.log_index": event.index,
            "holdfast.operations": event.ops,
            "holdfast.bytes": event.bytes,
        }
        parent = tracer.start_span("holdfast.entry", start_time=queued, attributes=attributes)
        context = set_span_in_context(parent)
        index = {"holdfast.log_index": event.index}
        span("holdfast.queue", queued, appended, index, context=context)
        span("holdfast.replicate", appended, applied, index, context=context)
        span("holdfast.apply", applied, end, index, context=context)
        parent.end(end_time=end)

    def on_turn(event: engine.TurnCompleted) -> None:
        if event.flushed and kept():
            end = time.time_ns()
            attributes = {"holdfast.entries": event.appended_entries, "holdfast.bytes": event.appended_bytes}
            span("holdfast.commit", end - int(event.commit_s * _NS), end, attributes)

    def on_delivered(event: delivery.RecordsDelivered) -> None:
        if not kept():
            return
        end = time.time_ns()
        attributes = {
            "messaging.system": "holdfast",
            "messaging.operation.name": "deliver",
            "messaging.destination.name": event.topic,
            "messaging.consumer.group.name": event.group,
            "messaging.batch.message_count": event.records,
        }
        span("holdfast.deliver", end, end, attributes, kind=SpanKind.PRODUCER)

    return {
        rpc.PublishHandled: on_publish,
        rpc.TransactHandled: on_transact,
        rpc.DeadLettersTaken: on_taken,
        RouteStepped: on_routed,
        engine.ProposalTimings: on_entry,
        engine.TurnCompleted: on_turn,
        delivery.RecordsDelivered: on_delivered,
        delivery.RecordsDied: on_died,
    }


def _stored(each: rpc.TracedPublish) -> dict[str, Any]:
    attributes: dict[str, Any] = {}
    if each.partition is not None:
        attributes["messaging.destination.partition.id"] = str(each.partition)
    if each.offset >= 0:
        attributes["messaging.holdfast.offset"] = each.offset
    if each.records != 1:
        attributes["messaging.batch.message_count"] = each.records
    return attributes


def _of_record(operation: str, group: str, topic: str, partition: int, offset: int) -> dict[str, Any]:
    return {
        "messaging.system": "holdfast",
        "messaging.operation.name": operation,
        "messaging.destination.name": topic,
        "messaging.destination.partition.id": str(partition),
        "messaging.holdfast.offset": offset,
        "messaging.consumer.group.name": group,
    }
