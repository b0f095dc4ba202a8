"""Serialises responses that carry stored batches, by joining slices of bytes.

A message class would copy a payload three times on its way to gRPC; here it is
copied once, by the final join. Tests compare the bytes with protobuf's own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from holdfast.cluster.delivery.fetching.fetched import Fetched, Picked, is_sent_sparse
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.log.slices import Slice
from holdfast.codec.wire_format import varint
from holdfast.common.offset_runs import runs_of_ranges
from holdfast.records import decode_batch
from holdfast.rpc.services.consume.decoding import add_records
from holdfast.storage import bits
from holdfast.v1 import bus_pb2, records_pb2

Parts = list[bytes]


def batches_field(topic: str, slices: Iterable[Slice]) -> tuple[Parts, int]:
    """Encode ``repeated StoredBatch batches = 1``; return its byte strings and their total length."""
    parts: Parts = []
    total = 0
    for item in slices:
        row = item.row
        data = item.data
        # The batch is the last field, so that clients can locate it without a copy.
        head = records_pb2.StoredBatch(
            topic=topic,
            partition=row.partition,
            base_offset=row.base_offset,
            append_time_us=row.append_time_us,
            first_offset=item.first,
            last_offset=item.last,
            append_time_deltas_us=item.append_deltas_us() if item.joined else None,
            removed=bits.pack_short(row.removed) if row.removed else None,
        ).SerializeToString()
        length = varint(len(data))
        size = len(head) + 1 + len(length) + len(data)
        prefix = b"\x0a" + varint(size) + head + b"\x3a" + length
        parts += (prefix, data)
        total += len(prefix) + len(data)
    return parts, total


def replay_response(batches: Parts, rest: bus_pb2.ReplayResponse) -> bytes:
    """Serialise a ReplayResponse from the parts of ``batches_field`` and the other fields in ``rest``."""
    return b"".join((*batches, rest.SerializeToString()))


def delivery_response(batches: Parts, length: int) -> bytes:
    """Serialise a SubscribeResponse around the encoded parts of a Delivery."""
    return b"".join((b"\x12", varint(length), *batches))


#: Returns a partition's alias, the number by which members refer to it.
AliasOf = Callable[[PartitionKey], int]

#: This notice goes to a member that waits for records without having granted credits.
NO_CREDITS = bus_pb2.SubscribeResponse(
    notice=bus_pb2.Notice(
        reason="NO_CREDITS",
        text="no records are sent before this member grants credits: in `start.credits`, or by a Credit",
    )
).SerializeToString()

_HEARTBEAT = bus_pb2.SubscribeResponse(heartbeat=bus_pb2.Heartbeat()).SerializeToString()


def heartbeat_response() -> bytes:
    """Return a serialised SubscribeResponse that holds a heartbeat."""
    return _HEARTBEAT


def fetched_response(fetched: Fetched, rest: bus_pb2.Delivery, alias_of: AliasOf) -> bytes:
    """Serialise a SubscribeResponse that delivers the fetched records as batches.

    Args:
        rest: the Delivery's other fields.
    """
    parts: Parts = []
    length = 0
    for flow, slices in fetched.whole:
        if is_sent_sparse(slices):
            _add_as_sparse(rest, alias_of(flow.key), slices)
            continue
        more, size = batches_field(flow.topic, slices)
        parts += more
        length += size
    rest.lease, rest.has_backlog, rest.is_suspect = fetched.lease, fetched.has_backlog, fetched.is_suspect
    rest.goes_first = fetched.goes_first
    rest.follows_loss = fetched.follows_loss
    for picked in fetched.sparse:
        base, runs = picked.runs()
        rest.sparse.add(
            slot=alias_of(picked.flow.key),
            base=base,
            runs=runs,
            append_time_us=picked.append_time_us,
            append_time_deltas_us=picked.append_deltas_us,
            attempts=picked.attempts,
            batch=picked.batch,
        )
    tail = rest.SerializeToString()
    parts.append(tail)
    return delivery_response(parts, length + len(tail))


def _add_as_sparse(delivery: bus_pb2.Delivery, alias: int, slices: list[Slice]) -> None:
    """Add whole slices as sparse batches, from which released clients read each record's append time."""
    for item in slices:
        base, runs = runs_of_ranges([(item.first, item.last + 1)])
        delivery.sparse.add(
            slot=alias,
            base=base,
            runs=runs,
            append_time_us=item.row.append_time_us,
            append_time_deltas_us=item.append_deltas_us(),
            batch=item.data,
        )


def plain_response(fetched: Fetched, rest: bus_pb2.Delivery) -> bytes:
    """Serialise a SubscribeResponse that delivers the fetched records decoded.

    Args:
        rest: the Delivery's other fields.
    """
    response = bus_pb2.SubscribeResponse(delivery=rest)
    add_plain(response.delivery, fetched)
    return response.SerializeToString()


def add_plain(delivery: bus_pb2.Delivery, fetched: Fetched) -> None:
    """Fill a Delivery with decoded records."""
    delivery.lease = fetched.lease
    for flow, slices in fetched.whole:
        for item in slices:
            batch = decode_batch(item.data)
            add_records(delivery.records.add, flow.topic, item, batch, None, 1 << 62)
    for picked in fetched.sparse:
        _add_picked(delivery, picked)


def _add_picked(delivery: bus_pb2.Delivery, picked: Picked) -> None:
    batch = decode_batch(picked.batch)
    headers = batch.headers if batch.has_headers else None
    for at, offset in enumerate(picked.offsets):
        record = delivery.records.add(
            key=batch.keys[at],
            value=batch.values[at],
            timestamp_us=batch.timestamps_us[at],
            topic=picked.flow.topic,
            partition=picked.flow.key[1],
            offset=offset,
            append_time_us=picked.append_time_us
            + (picked.append_deltas_us[at] if picked.append_deltas_us else 0),
            attempts=picked.attempts[at] if picked.attempts else 0,
        )
        for name, content in headers[at] if headers is not None else ():
            record.headers.add(name=name, value=content)
