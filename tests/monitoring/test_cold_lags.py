"""No call about lags looks up the old index rows of many partitions in one step of the event loop."""

import threading

import pytest

from holdfast import GroupDefinition
from holdfast.rpc.services.groups.lag_rows import FEW_PARTITIONS
from holdfast.storage import partitions

PARTITIONS = 100


@pytest.mark.parametrize(
    ("call", "arguments"), [("summary", ()), ("diagnose_group", ("g",)), ("stuck_records", ("g",))]
)
async def test_a_thread_is_the_first_to_read_most_partitions(client, test, monkeypatch, call, arguments):
    await client.create_topic("t", partitions=PARTITIONS)
    await client.publish_many("t", [b"x"] * 1_000, list(map(str, range(1_000))))
    await client.create_group("g", GroupDefinition(topics=["t"]))
    first_readers, require_row = {}, partitions.require_row

    def noting(reader, topic_id, partition, offset):
        first_readers.setdefault(partition, threading.current_thread())
        return require_row(reader, topic_id, partition, offset)

    monkeypatch.setattr(partitions, "require_row", noting)
    await getattr(client, call)(*arguments)
    assert len(first_readers) == PARTITIONS
    assert list(first_readers.values()).count(threading.current_thread()) <= FEW_PARTITIONS
