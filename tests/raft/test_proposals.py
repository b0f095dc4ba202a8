"""The bounds of what waits for the log."""

from __future__ import annotations

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.raft.proposals import Proposal, ProposalQueue
from holdfast.errors import OverloadedError
from holdfast.v1 import log_pb2


def offer(queue: ProposalQueue, op: log_pb2.Op, blob: bytes = b"") -> None:
    queue.offer(Proposal(encode_op(op, [blob]), None, 0.0, 0.0))


def test_acks_and_transactions_go_on_when_publishes_are_too_many() -> None:
    publish = log_pb2.Op(append=log_pb2.AppendOp(topic_id=1))
    settle = log_pb2.Op(settle=log_pb2.SettleOp(group="g"))
    transact = log_pb2.Op(transact=log_pb2.TransactOp(appends=[log_pb2.AppendOp(topic_id=1)]))
    for queue, blob in ((ProposalQueue(16, 1 << 20), b""), (ProposalQueue(1000, 8000), bytes(480))):
        for _ in range(16):
            offer(queue, publish, blob)
        with pytest.raises(OverloadedError):
            offer(queue, publish, blob)
        offer(queue, settle)
        offer(queue, transact)
        assert queue.outstanding == 18
    with pytest.raises(OverloadedError):
        offer(queue, settle, bytes(2000))
