"""Fills a stopped broker's store with single records, which is far quicker than publishing them."""

import time

from holdfast.cluster.commands import encode_entry, encode_op
from holdfast.cluster.state.machine import StateMachine
from holdfast.records import encode_batch
from holdfast.storage import journal, topics
from holdfast.v1 import log_pb2


def publish_singly(store, records):
    """Apply one log entry for each ``(topic, size of the value)``, and trim the log behind them."""
    w, machine, now_us = store.writer(), StateMachine(), time.time_ns() // 1000
    meta, known = journal.read_meta(w), {it.name: it for it in topics.scan(w)}
    for index, (name, size) in enumerate(records, meta.last_index + 1):
        data, op = encode_batch([bytes(size)], None, now_us), log_pb2.Op()
        op.append.topic_id = known[name].id
        op.append.batches.add(
            partition=index % known[name].partitions,
            count=1,
            length=len(data),
            min_timestamp_us=now_us,
            max_timestamp_us=now_us,
        )
        journal.append(w, index, max(meta.term, 1), 0, entry := encode_entry(now_us, [encode_op(op, [data])]))
        machine.apply(w, index, entry)
    journal.set_commit(w, index)
    journal.set_applied(w, index)
    journal.trim_to(w, index, max(meta.term, 1), 1 << 40)
    store.commit()
