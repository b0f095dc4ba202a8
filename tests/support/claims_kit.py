"""Commits transactions that consume the records of a live group."""

from __future__ import annotations

from typing import Any

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.group.outcomes.claims import Claim
from holdfast.errors import (
    HoldfastError,
    from_reason,
)
from holdfast.records import encode_batch
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Client, Place, World


def consumed(client: Client, *places: Place, **change: Any) -> bus_pb2.Consumed:
    assert client.session is not None
    message = bus_pb2.Consumed(group=GROUP, session=client.session.id)
    for place in places:
        it = client.handed[place]
        slot = it.slot or client.slot(*place[:2])
        message.offsets.add(**({"slot": slot, "lease": it.lease, "base": place[2], "runs": [0, 1]} | change))
    return message


def commit(world: World, claim: Claim, number: int = 1, topic: str = "") -> HoldfastError | None:
    """What the log says to the transaction, which also appends a record to ``topic`` if that is given."""
    op = log_pb2.TransactOp(transaction_id=number.to_bytes(16, "big"), keep_ms=60_000, consume=[claim.settle])
    batches = [encode_batch([b"result"])] if topic else []
    for batch in batches:
        op.appends.add(topic_id=world.topics[topic]).batches.add(count=1, length=len(batch))
    (result,) = world.apply(encode_op(log_pb2.Op(transact=op), batches))
    if not result.HasField("error"):
        return None
    error = result.error
    return from_reason(error.reason, error.message, metadata=dict(error.metadata))
