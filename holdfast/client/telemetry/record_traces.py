"""Marks the records of a request that belong to sampled traces, so that the broker adds its spans."""

from __future__ import annotations

from collections.abc import Mapping

from holdfast.common.trace_context import TraceContext, sampled_context
from holdfast.records import Headers
from holdfast.v1 import bus_pb2

#: At most this many records of a batch are traced, because a span costs a broker far more than a record.
_MOST = 64


def traces_of(headers: Mapping[int, Headers], partition: int = 0) -> list[bus_pb2.RecordTrace]:
    """Return the contexts of records, that of the first one for neighbours in the same trace.

    Args:
        headers: of records by their index, ascending.
    """
    found: list[bus_pb2.RecordTrace] = []
    last: Headers | None = None
    context: TraceContext | None = None
    trace = ""
    run: bus_pb2.RecordTrace | None = None
    for index, pairs in headers.items():
        if pairs is not last:
            last, context = pairs, sampled_context(pairs)
        if context is None:
            continue
        if run is not None and trace == context.trace_id and index == run.index + run.count:
            run.count += 1
        elif len(found) == _MOST:
            break
        else:
            trace = context.trace_id
            run = bus_pb2.RecordTrace(
                traceparent=context.traceparent,
                tracestate=context.tracestate,
                partition=partition,
                index=index,
                count=1,
            )
            found.append(run)
    return found
