"""Loads of cold rows serve many batches at once, and those of a publish wait for no reader."""

import asyncio
import random
import threading

from msgspec.structs import replace

from holdfast.cluster.archive.planning import ObjectDraft, Sizes
from holdfast.cluster.state import footprint
from holdfast.cluster.state.footprint import Footprint
from holdfast.rpc.runtime import loading
from holdfast.storage import topics
from holdfast.storage.cold import ColdRead, Need
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.cold.cold_files import counted
from tests.support import replica_kit as kit

RECORDS = 6_000


def mixed(stores, share):
    """Return a cold store of single records, of which topic 1 has a share, and that topic's count."""
    replica, seed = kit.Replica(store=stores.open()), 1
    wanted, other = replica.topic("wanted"), replica.topic("other")
    chosen = random.Random(seed).choices((wanted, other), (share, 1 - share), k=RECORDS)
    for topic_id in chosen:
        replica.do(kit.append(topic_id, fill=bytes(200)))
    replica.store.commit()
    return stores.cold(replica.store), chosen.count(wanted)


def test_the_archive_loads_the_batches_of_a_chunk_together(stores):
    store, count = mixed(stores, 0.05)
    with store.read() as reader, counted() as used:
        topic = replace(topics.read(reader, 1), archive_after_ms=1)
        rows = ObjectDraft(reader, topic, 2 * kit.T0, Sizes()).next_chunk(reader)
    assert [bytes(200) in row.data for row in rows] == [True] * count
    assert 0 < used.faults + store.waits.reads < count / 6


def test_an_entry_loads_the_rows_of_all_its_partitions_together(monkeypatch):
    replica, loads = kit.Replica(), []
    topic_id = replica.topic("wide", 100)
    for partition in range(100):
        replica.do(kit.append(topic_id, [(partition, 1)]))
    monkeypatch.setattr(footprint, "load_all", lambda r, table, places: loads.append((table, len(places))))
    trims = [
        log_pb2.Op(trim={"topic_id": topic_id, "partition": at, "before_offset": 1}) for at in range(100)
    ]
    reader = replica.store.writer()
    Footprint(reader, [op.SerializeToString() for op in trims], kit.T0).load(reader)
    assert loads == [(table, 100) for table in (Table.INDEX, Table.INDEX, Table.REFS, Table.WASTE)]


async def test_a_publish_with_cold_keys_does_not_queue_behind_the_loads_of_readers(monkeypatch):
    async def propose():
        return len(loaded)

    disk, loaded = threading.Event(), []
    monkeypatch.setattr(loading, "load_ahead", lambda reader, cold: disk.wait())
    monkeypatch.setattr(Footprint, "is_cached", lambda *_: False)
    monkeypatch.setattr(Footprint, "load", lambda _, reader: loaded.append(threading.current_thread()))
    loads = loading.Loading(asyncio.get_running_loop(), MemoryStore(), None, int)
    woken = [asyncio.Event() for _ in range(64)]
    try:
        for partition, event in enumerate(woken):
            loads.request(ColdRead(Need.BATCH, 1, partition), event.set)
        async with asyncio.timeout(20):
            assert await loads.propose(kit.keyed(1, (0, "abcdefghijklmnop")), propose) == 1
        assert loaded != [threading.current_thread()]
        assert not any(event.is_set() for event in woken)
    finally:
        disk.set()
        await asyncio.gather(*(event.wait() for event in woken))
        loads.close()
