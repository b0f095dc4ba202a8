"""Stores the definitions of consumer groups, and their committed offsets."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import islice

import msgspec
import xxhash

from holdfast.storage import cursors, flow_keys
from holdfast.storage.port import Reader, Table, Writer

# GROUPS maps a name to the group's number of offsets and, once the group is defined, its generation and
# definition. OFFSETS maps a flow key to the committed offset.
_U32 = struct.Struct(">I")
_DEFINED = struct.Struct(">IQ")
DEFINITION_AT = _DEFINED.size
_PARTITION = struct.Struct(">II")
_OFFSET = struct.Struct(">q")

#: These tables hold all state of groups, transactions and idempotency keys.
_TABLES = (
    Table.GROUPS,
    Table.OFFSETS,
    Table.FLOWS,
    Table.ACKS,
    Table.RETRIES,
    Table.MEMBERS,
    Table.MARKS,
    Table.MARK_AGES,
    Table.CURSORS,
)
_LENGTHS = struct.Struct(">II")


class GroupRow(msgspec.Struct, frozen=True, gc=False):
    """Holds one group's stored row."""

    held: int = 0  # The number of partitions in which the group has an offset.
    generation: int = 0  # The log index of the last change of the definition, members or owners.
    definition: bytes = b""  # This is a serialised GroupRow of log.proto, or empty for an undefined group.


class CommittedOffset(msgspec.Struct, frozen=True, gc=False):
    """Holds a group's position in a partition, which is the offset of the next record to deliver."""

    topic_id: int
    partition: int
    offset: int


def read(r: Reader, group: str) -> GroupRow | None:
    """Return a group's row, or None if the group does not exist."""
    value = r.get(Table.GROUPS, group.encode())
    if value is None:
        return None
    if len(value) == _U32.size:
        return GroupRow(_U32.unpack(value)[0])
    held, generation = _DEFINED.unpack_from(value)
    return GroupRow(held, generation, value[_DEFINED.size :])


def write(w: Writer, group: str, row: GroupRow) -> None:
    """Make a group or change it."""
    if row.generation or row.definition:
        value = _DEFINED.pack(row.held, row.generation) + row.definition
    else:
        value = _U32.pack(row.held)
    w.put(Table.GROUPS, group.encode(), value)


def commit_offset(w: Writer, group: str, topic_id: int, partition: int, offset: int) -> None:
    """Set a group's offset. The first offset creates the group."""
    key = flow_keys.flow_key(group, topic_id, partition)
    if w.get(Table.OFFSETS, key) is None:
        _add_held(w, group, 1)
    w.put(Table.OFFSETS, key, _OFFSET.pack(offset))


def commit_offsets(w: Writer, group: str, offsets: Iterable[CommittedOffset]) -> None:
    """Set many offsets of a group: its row, which counts them, is written once."""
    new = 0
    for each in offsets:
        key = flow_keys.flow_key(group, each.topic_id, each.partition)
        new += w.get(Table.OFFSETS, key) is None
        w.put(Table.OFFSETS, key, _OFFSET.pack(each.offset))
    if new:
        _add_held(w, group, new)


def set_generation(w: Writer, group: str, generation: int) -> None:
    """Note that the definition, the members or the owners of a group that exists have changed."""
    row = read(w, group) or GroupRow()
    write(w, group, GroupRow(row.held, generation, row.definition))


def committed(r: Reader, group: str, topic_id: int, partition: int) -> int | None:
    """Return a group's offset in a partition, or None if it has none."""
    value = r.get(Table.OFFSETS, flow_keys.flow_key(group, topic_id, partition))
    return None if value is None else _OFFSET.unpack(value)[0]


def offsets(r: Reader, group: str, topic_id: int | None = None) -> Iterator[CommittedOffset]:
    """Yield a group's offsets, of one topic or of all, by topic and partition."""
    prefix = flow_keys.group_prefix(group) if topic_id is None else flow_keys.topic_prefix(group, topic_id)
    for key, value in flow_keys.scan_prefix(r, Table.OFFSETS, prefix):
        topic, partition = _PARTITION.unpack(key[-8:])
        yield CommittedOffset(topic, partition, _OFFSET.unpack(value)[0])


def exists(r: Reader, group: str) -> bool:
    """Tell whether a group was defined or has committed an offset, and was not deleted since."""
    return r.get(Table.GROUPS, group.encode()) is not None


def scan_names(r: Reader, after: str = "") -> Iterator[str]:
    """Yield the group names that sort after ``after``, in byte order."""
    return (key.decode() for key in r.scan_keys(Table.GROUPS, after.encode() + b"\x00" if after else b""))


def list_groups(r: Reader, after: str = "", limit: int | None = None) -> list[str]:
    """List up to ``limit`` group names that sort after ``after``, in byte order."""
    return list(islice(scan_names(r, after), limit))


def count(r: Reader) -> int:
    """Count the groups."""
    return r.count(Table.GROUPS)


def delete_group(w: Writer, group: str, limit: int) -> bool:
    """Delete up to ``limit`` offsets, and the group once none is left. Return True when done."""
    done = drop_offsets(w, group, flow_keys.group_prefix(group), limit) < limit
    if done:
        w.delete(Table.GROUPS, group.encode())
    return done


def forget(w: Writer, group: str) -> None:
    """Delete only a group's own row. Later sweeps delete its other rows."""
    w.delete(Table.GROUPS, group.encode())


def delete_topic(w: Writer, topic_id: int, limit: int, looks: int = 1_000) -> bool:
    """Run one step of deleting all groups' offsets in a topic. Return True when done.

    A step deletes up to ``limit`` offsets and visits up to ``looks`` groups. The next call continues from a
    stored cursor, until ``cursors.set_topic`` clears it. A group without offsets is kept, because its
    members may come back.
    """
    left = limit
    after = cursors.topic_after(w, topic_id)
    names = list_groups(w, after, looks)
    for group in names:
        left -= drop_offsets(w, group, flow_keys.topic_prefix(group, topic_id), left)
        if left <= 0:
            break
        after = group
    cursors.set_topic(w, topic_id, after)
    return left > 0 and len(names) < looks


def drop_offsets(w: Writer, group: str, prefix: bytes, limit: int) -> int:
    """Delete up to ``limit`` of a group's offsets with this key prefix, and return their number."""
    doomed = flow_keys.first_keys(w, Table.OFFSETS, prefix, limit)
    for key in doomed:
        w.delete(Table.OFFSETS, key)
    if doomed and exists(w, group):
        _add_held(w, group, -len(doomed))
    return len(doomed)


def digest(r: Reader) -> bytes:
    """Hash all rows of groups, idempotency keys and transactions with XXH3-128.

    Equal on replicas that have applied the same entries. Reads everything: for tests and drills.
    """
    hashed = xxhash.xxh3_128()
    for table in _TABLES:
        name = table.value.encode()
        for key, value in r.scan(table):
            hashed.update(name)
            hashed.update(_LENGTHS.pack(len(key), len(value)))
            hashed.update(key)
            hashed.update(value)
    return hashed.digest()


def _add_held(w: Writer, group: str, n: int) -> None:
    row = read(w, group) or GroupRow()
    # Clamp at 0. If a group is deleted and created again, its count restarts at 0 while its old offsets still
    # await deletion, and deleting them lowers the new count.
    write(w, group, GroupRow(max(row.held + n, 0), row.generation, row.definition))
