"""Finds where the records of sampled traces were stored. It runs only with telemetry on."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

import grpc

from holdfast.common.trace_context import TraceContext, is_sampled, sampled_context
from holdfast.rpc.node.events import TracedPublish
from holdfast.v1 import bus_pb2

#: At most this many traces of one request are recorded.
MOST = 64

_PartitionAndOffset = tuple[int | None, int]
_NOWHERE: _PartitionAndOffset = None, -1


def traced(
    traces: Iterable[bus_pb2.RecordTrace], response: bus_pb2.PublishResponse | None
) -> tuple[TracedPublish, ...]:
    """Return the records of a request that it names traces for.

    Args:
        response: None: it failed.
    """
    return tuple(
        [
            TracedPublish(
                TraceContext(item.traceparent, item.tracestate),
                *_place(item, response),
                records=max(1, item.count),
            )
            for item in islice(traces, MOST)
            if is_sampled(item.traceparent.encode())
        ]
    )


def traced_by_call(
    context: grpc.aio.ServicerContext[bytes, bytes], response: bus_pb2.PublishResponse | None
) -> tuple[TracedPublish, ...]:
    """Return all records, if the call's metadata name a trace, as instrumented clients of gRPC do."""
    metadata = dict(context.invocation_metadata() or ())
    parent, state = metadata.get("traceparent"), metadata.get("tracestate", "")
    if not isinstance(parent, str) or not isinstance(state, str):
        return ()
    place, records = _NOWHERE, 0
    if response is not None:
        records = len(response.positions) or sum([ack.count for ack in response.acks])
        places = [(each.partition, each.offset) for each in response.positions]
        places = places or [(ack.partition, ack.base_offset) for ack in response.acks]
        if len({partition for partition, _ in places}) == 1:
            place = places[0]
    return (TracedPublish(TraceContext(parent, state), *place, records=records),)


def traced_by_headers(
    request: bus_pb2.TransactRequest, response: bus_pb2.TransactResponse | None
) -> tuple[tuple[str, TracedPublish], ...]:
    """Return the records of a transaction whose headers name a sampled trace, with their topics."""
    places = {} if response is None else {item.topic: item.positions for item in response.appends}
    found: list[tuple[str, TracedPublish]] = []
    for item in request.appends:
        known = places.get(item.topic, ())
        for number, record in enumerate(item.records):
            context = sampled_context([(header.name, header.value) for header in record.headers])
            if context is None:
                continue
            if len(found) == MOST:
                return tuple(found)
            place = _NOWHERE
            if number < len(known):
                place = known[number].partition, known[number].offset
            found.append((item.topic, TracedPublish(context, *place, records=1)))
    return tuple(found)


def _place(item: bus_pb2.RecordTrace, response: bus_pb2.PublishResponse | None) -> _PartitionAndOffset:
    """Return partition and offset of the first of some records."""
    if response is None:
        return _NOWHERE
    # A response has positions only if the request had plain records instead of batches.
    if response.positions:
        if item.index >= len(response.positions):
            return _NOWHERE
        position = response.positions[item.index]
        return position.partition, position.offset
    for ack in response.acks:
        if ack.partition == item.partition:
            known = ack.base_offset >= 0 and item.index < ack.count
            return ack.partition, ack.base_offset + item.index if known else -1
    return _NOWHERE
