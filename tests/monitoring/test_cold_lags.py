"""The summary of all groups looks up no old index row on the event loop."""

import threading

from holdfast import GroupDefinition
from holdfast.storage import partitions

PARTITIONS = 100


async def test_a_thread_is_the_first_to_read_each_partition(client, test, monkeypatch):
    await client.create_topic("t", partitions=PARTITIONS)
    await client.publish_many("t", [b"x"] * 1_000, list(map(str, range(1_000))))
    await client.create_group("g", GroupDefinition(topics=["t"]))
    first_readers, require_row = {}, partitions.require_row

    def noting(reader, topic_id, partition, offset):
        first_readers.setdefault(partition, threading.current_thread())
        return require_row(reader, topic_id, partition, offset)

    monkeypatch.setattr(partitions, "require_row", noting)
    await client.summary()
    assert len(first_readers) == PARTITIONS
    assert threading.current_thread() not in first_readers.values()
