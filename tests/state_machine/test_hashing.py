"""The hash of the state covers what an entry leaves in the replicated tables, and nothing else."""

from itertools import permutations

import pytest

from holdfast.cluster.state.hashing import HashingWriter
from holdfast.storage import changes, groups, state_hash
from holdfast.storage.definitions import Kind
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from holdfast.v1.changes_pb2 import Change
from tests.support.replica_kit import Replica, append, create

ROWS = [(Table.TOPICS, b"a", b"1"), (Table.TOPICS, b"b", b""), (Table.MARKS, b"a", None)]


def hashed(*rows, index=5, before=()):
    """Return the hash after one entry that writes rows. The value None deletes a row."""
    store = MemoryStore()
    for row in before:
        store.writer().put(*row)
    hashing = HashingWriter(store.writer())
    for table, key, value in rows:
        hashing.delete(table, key) if value is None else hashing.put(table, key, value)
    hashing.finish(index)
    return state_hash.read(store.writer())


def test_only_the_last_value_of_each_replicated_row_counts():
    assert len({hashed(*rows) for rows in permutations(ROWS)}) == 1
    assert hashed((Table.TOPICS, b"a", b"0"), (Table.MARKS, b"a", b"0"), *ROWS) == hashed(*ROWS)
    assert hashed(*ROWS, (Table.META, b"k", b"v"), (Table.JOURNAL, b"k", None)) == hashed(*ROWS)
    assert hashed(*ROWS, before=[(Table.MARKS, b"a", b"exists")]) == hashed(*ROWS)
    assert hashed((Table.META, b"k", b"v")) == state_hash.EMPTY


def test_each_part_of_a_write_counts():
    rows = [
        (table, key, value)
        for table in (Table.TOPICS, Table.MARKS)
        for key in (b"a", b"b")
        for value in (None, b"", b"-", b"1")
    ]
    found = [*map(hashed, rows), hashed(rows[0], index=6), hashed(rows[0], rows[-1])]
    found.append(hashed(rows[0], before=[(Table.CLUSTER, b"hash", b"an older")]))
    assert len(set(found)) == len(found)


def test_a_difference_stays_in_the_hash():
    ours, theirs = Replica(), Replica()
    for replica, name in ((ours, "a"), (theirs, "b")):
        replica.do(create(name))
        replica.do(append(replica.topic("same")))
    assert state_hash.read(ours.w) != state_hash.read(theirs.w)


def field(number, payload):
    return bytes((number << 3 | 2, len(payload))) + payload


def with_map(path, pairs):
    """Serialise a message whose only content is a map of numbers at a path of fields, in the given order."""
    data = b"".join(field(path[-1], bytes((8, key, 16, value))) for key, value in pairs)
    for number in reversed(path[:-1]):
        data = field(number, data)
    return data


def path_to(message, *names):
    numbers, descriptor = [], message.DESCRIPTOR
    for name in names:
        numbers.append((found := descriptor.fields_by_name[name]).number)
        descriptor = found.message_type
    return numbers


START = path_to(Change, "before", "group", "start", "offsets", "offsets")
#: Each place of a stored message with maps: its table, key and prefix, a path to a map, and the hash that
#: feature level 11 gives it. No release may change these hashes.
WITH_MAPS = {
    "group": (
        Table.GROUPS,
        b"g",
        bytes(groups.DEFINITION_AT),
        path_to(log_pb2.GroupRow, "missed"),
        "2f496bd7ceac8b70",
    ),
    "replay": (
        Table.DEFINITIONS,
        bytes((Kind.REPLAY, 1)),
        b"",
        path_to(log_pb2.ReplayRow, "windows", "gaps"),
        "a0fb2dedb7fc55bd",
    ),
    "change": (
        Table.DEFINITIONS,
        bytes((Kind.CHANGE, 1)),
        bytes(changes.MESSAGE_AT),
        START,
        "f8f8f17a1d486c92",
    ),
    "annex": (Table.DEFINITIONS, bytes((Kind.ANNEX, 1)), b"", START, "5de1f8dfabe77c92"),
}


@pytest.mark.parametrize("name", WITH_MAPS)
def test_a_map_counts_by_its_content(name):
    table, key, prefix, path, expected = WITH_MAPS[name]

    def of(*pairs):
        return hashed((table, key, prefix + with_map(path, pairs))).hex()

    assert of((1, 5), (2, 7)) == of((2, 7), (1, 5)) == expected
    assert expected not in (of((1, 7), (2, 5)), of((1, 5)))


def has_map(descriptor, seen=()):
    inner = {each.message_type for each in descriptor.fields if each.message_type} - {*seen}
    return descriptor.GetOptions().map_entry or any(has_map(each, (*seen, descriptor)) for each in inner)


def test_the_hash_knows_every_stored_message_with_a_map():
    messages = log_pb2.DESCRIPTOR.message_types_by_name
    found = {name for name, each in messages.items() if has_map(each) and not name.endswith("Op")}
    # A result is not stored, and a window is a part of a ReplayRow.
    assert found - {"OpResult", "ReplayWindow"} == {"GroupRow", "ReplayRow"}, "see cluster/state/hashing.py"
