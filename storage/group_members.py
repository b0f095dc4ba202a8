"""Stores the members of groups on every replica, so that a new leader keeps their partitions for them."""

from __future__ import annotations

import struct
from collections.abc import Iterator

import msgspec

from holdfast.storage import flow_keys
from holdfast.storage.damage import inconsistent
from holdfast.storage.port import Reader, Table, Writer

_ROW = struct.Struct(">BIqB")
_FIXED = 1
_HAS_LEASE = 2
_HAS_TOPICS = 4

#: A member's id and its stored name each have at most this many bytes of UTF-8.
MAX_MEMBER_BYTES = 64
MAX_NAME_BYTES = 200


class MemberRow(msgspec.Struct, frozen=True, gc=False):
    """Describes one member of a group."""

    name: str  # The name is only for display.
    fixed: bool  # If true, the member is static: it keeps its id and its partitions across restarts.
    grace_ms: int  # The member stays in the group for this long after its stream has ended.
    joined_at_us: int
    lease: bytes = b""  # From format 10 on, the `StoredLease` of a ``Receive`` call follows the name.
    # A handler's row has no lease. Its topics and patterns follow the name instead.
    topics: tuple[str, ...] = ()


def cut_name(name: str) -> str:
    """Truncate a name to ``MAX_NAME_BYTES`` of UTF-8."""
    return name.encode(errors="replace")[:MAX_NAME_BYTES].decode(errors="ignore")


def read(r: Reader, group: str, member: str) -> MemberRow | None:
    """Return a member's row, or None if the group has no such member."""
    value = r.get(Table.MEMBERS, _key(group, member))
    return None if value is None else _decode(value)


def write(w: Writer, group: str, member: str, row: MemberRow) -> None:
    """Set a member's row; a longer name is cut."""
    name = cut_name(row.name).encode()
    flags = (_FIXED if row.fixed else 0) | (_HAS_LEASE if row.lease else _HAS_TOPICS if row.topics else 0)
    rest = row.lease or " ".join(row.topics).encode()
    w.put(
        Table.MEMBERS,
        _key(group, member),
        _ROW.pack(flags, row.grace_ms, row.joined_at_us, len(name)) + name + rest,
    )


def delete(w: Writer, group: str, member: str) -> bool:
    """Delete a member, and tell whether it existed."""
    return w.delete(Table.MEMBERS, _key(group, member))


def scan(r: Reader, group: str) -> Iterator[tuple[str, MemberRow]]:
    """Yield ``(id, row)`` for each member of a group, sorted by id."""
    prefix = flow_keys.group_prefix(group)
    for key, value in flow_keys.scan_prefix(r, Table.MEMBERS, prefix):
        yield key[len(prefix) :].decode(), _decode(value)


def ids(r: Reader, group: str) -> list[str]:
    """List the ids of a group's members, in byte order."""
    prefix = flow_keys.group_prefix(group)
    return [key[len(prefix) :].decode() for key, _ in flow_keys.scan_prefix(r, Table.MEMBERS, prefix)]


def scan_all(r: Reader, after: tuple[str, str] | None = None) -> Iterator[tuple[str, str, MemberRow]]:
    """Yield ``(group, id, row)`` for the members of all groups that follow ``after``."""
    start = b"" if after is None else _key(*after) + b"\x00"
    for key, value in r.scan(Table.MEMBERS, start):
        length = int.from_bytes(key[:2])
        yield key[2 : 2 + length].decode(), key[2 + length :].decode(), _decode(value)


def count(r: Reader) -> int:
    """Count the members of all groups."""
    return r.count(Table.MEMBERS)


def _key(group: str, member: str) -> bytes:
    return flow_keys.group_prefix(group) + member.encode()


def _decode(value: bytes) -> MemberRow:
    flags, grace_ms, joined, length = _ROW.unpack_from(value)
    end = _ROW.size + length
    if len(value) < end or (len(value) > end) != bool(flags & (_HAS_LEASE | _HAS_TOPICS)):
        raise inconsistent("a member's row has the wrong length")
    lease, topics = (b"", tuple(value[end:].decode().split())) if flags & _HAS_TOPICS else (value[end:], ())
    return MemberRow(value[_ROW.size : end].decode(), bool(flags & _FIXED), grace_ms, joined, lease, topics)
