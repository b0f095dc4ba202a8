"""A large log entry is stored in pieces from feature level 10 on, and nothing above the store can tell."""

import random
from contextlib import contextmanager

import lmdb
import pytest

from holdfast.cluster.commands import encode_entry, encode_op
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.cluster.scrub import Scrub
from holdfast.cluster.state.machine import StateMachine
from holdfast.records import decode_batch, encode_batch
from holdfast.storage import journal, partitions, pieces, references, snapshot, topics
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.cold.cold_files import NOISE, append, command, set_level

SIZE, JOURNAL = pieces.SIZE, Table.JOURNAL
EDGES = [0, 1, SIZE - 1, SIZE, SIZE + 1, 2 * SIZE - 1, 2 * SIZE, 2 * SIZE + 1, 3 * SIZE + 5_000]


@contextmanager
def raw_pieces(store):
    """Close a store, and yield a transaction of LMDB itself on the private table."""
    store.close()
    with (
        lmdb.open(str(store.path), max_dbs=1, map_size=1 << 30) as env,
        env.begin(env.open_db(pieces.TABLE), write=True) as txn,
    ):
        yield txn
    (store.path.parent / "LOCK").unlink()  # It describes the file as it was before.


def count_pieces(store):
    with raw_pieces(store) as txn:
        return len(list(txn.cursor()))


def assert_shows(reader, model, rng):
    assert list(reader.scan(JOURNAL)) == sorted(model.items())
    assert list(reader.scan(JOURNAL, reverse=True)) == sorted(model.items(), reverse=True)
    assert (reader.count(JOURNAL), reader.last_key(JOURNAL)) == (len(model), max(model, default=None))
    for key, value in model.items():
        assert (reader.get(JOURNAL, key), reader.floor(JOURNAL, key)) == (value, (key, value))
        start, length = rng.choices(EDGES, k=2)
        assert reader.get_slice(JOURNAL, key, start, length) == value[start : start + length]
        assert reader.get_slices(JOURNAL, [key], [start], [length]) == [value[start : start + length]]


@pytest.mark.parametrize("seed", range(3))
def test_whole_rows_and_pieces_read_alike_through_overwrites_and_restarts(stores, seed):
    rng, store, model = random.Random(seed), stores.open(level=9), {}
    for step in range(40):
        if step == 10:
            set_level(store, 10)
        key = journal.row_key(rng.randrange(5))
        if rng.random() < 0.2:
            assert store.writer().delete(JOURNAL, key) == (model.pop(key, None) is not None)
        else:
            model[key] = NOISE[step:][: rng.choice(EDGES)]
            store.writer().put(JOURNAL, key, model[key])
        assert_shows(store.writer(), model, rng)
        rng.choice((store.commit, store.persist))()
        if rng.random() < 0.2:
            store.close()
            store = stores.open()
        with store.read(whole_rows=step % 2 == 0) as reader:
            assert_shows(reader, model, rng)
    for key in model:
        store.writer().delete(JOURNAL, key)
    store.commit()
    assert count_pieces(store) == 0


def test_the_quota_counts_all_pieces(stores):
    store = stores.open(level=10)
    append(store, [1_000_000])
    assert store.usage().used > 1_000_000


@pytest.mark.parametrize(("level", "expected"), [(9, 0), (10, 3)])
@pytest.mark.parametrize("way", ["append", "repair", "full copy", "restore"])
def test_pieces_are_written_only_from_level_10_on(stores, way, level, expected):
    store = stores.open(level=level if way == "append" else 9)
    (index,) = append(store, [200_000])
    references.add(store.writer(), index, 1)
    set_level(store, level)
    row = journal.expect(store.writer(), index)
    if way == "repair":
        journal.rewrite(store.writer(), row)
        store.commit()
    elif way != "append":
        source, store = store, stores.open("copy")
        importer = snapshot.Importer(store)
        with source.read() as reader:
            for data in snapshot.export(reader, payload=way == "full copy"):
                importer.feed(data)
        assert way == "full copy" or importer.add_entry(index, journal.value_of(row))
        importer.install()
    assert journal.expect(store.writer(), index) == row
    assert count_pieces(store) == expected


@pytest.mark.parametrize("number", [1, 2, 3])
@pytest.mark.parametrize("fault", ["missing", "short", "flipped"])
def test_a_bad_piece_is_a_damaged_entry_that_a_rewrite_repairs(stores, fault, number):
    store = stores.open(level=10)
    (index,) = append(store, [200_000])
    with raw_pieces(store) as txn:
        piece = txn.pop(key := pieces.key_of(journal.row_key(index), number))
        if fault != "missing":
            txn.put(key, piece[:-1] + (b"" if fault == "short" else bytes([piece[-1] ^ 1])))
    store, found = stores.open(), []
    Scrub(store, found.append, rate=1, step_bytes=1 << 20).step(0)
    assert [(each.table, each.key, each.is_repairable) for each in found] == [
        (JOURNAL, journal.row_key(index), True)
    ]
    with pytest.raises(DamagedRowError):
        journal.expect(store.writer(), index)
    journal.rewrite(store.writer(), journal.JournalRow(index, 1, 0, command(index, 200_000)))
    assert journal.expect(store.writer(), index).command == command(index, 200_000)


@pytest.mark.parametrize("level", [9, 10])
def test_a_vacuum_keeps_no_removed_byte_of_any_piece(stores, level):
    store, machine = stores.open(level=level), StateMachine()

    def apply(*ops):
        w, entry = store.writer(), encode_entry(1, ops)
        journal.append(w, index := journal.read_meta(w).last_index + 1, 1, 0, entry)
        assert not any(result.HasField("error") for result in machine.apply(w, index, entry).results)
        journal.set_applied(w, index)
        store.commit()

    def publish(partition, value):
        batch = encode_batch([value], None, 1)
        facts = {"partition": partition, "count": 1, "length": len(batch)}
        return encode_op(log_pb2.Op(append={"topic_id": topic, "batches": [facts]}), [batch])

    apply(encode_op(log_pb2.Op(create_topic={"name": "t", "partitions": 2})))
    topic = topics.find(store.writer(), "t").id
    apply(publish(0, b"secret" * 30_000), publish(1, NOISE[:100_000]), publish(0, b"secret" * 30_000))
    apply(encode_op(log_pb2.Op(trim={"topic_id": topic, "before_offset": 2})))
    assert b"secret" in (store.path / "data.mdb").read_bytes()
    vacuum(store)
    with store.read() as reader:
        kept = partitions.read_batch(reader, partitions.require_row(reader, topic, 1, 0), verify=True)
    assert decode_batch(kept).values == [NOISE[:100_000]]
    assert (count_pieces(store) > 0) == (level == 10)
    assert not [
        file for file in stores.folder.rglob("*") if file.is_file() and b"secret" in file.read_bytes()
    ]
