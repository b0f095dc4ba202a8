"""Stores the versions of topics' schemas among the definitions, from feature level 5 on."""

from __future__ import annotations

from holdfast.storage.definitions import Kind
from holdfast.storage.port import Reader, Table, Writer

# The name of a definition is the topic's id and the version, as eight hexadecimal digits each. The value is a
# serialised SchemaVersion of schemas.proto.


def read(r: Reader, topic_id: int, version: int) -> bytes | None:
    """Return the row of a version, or None if there is none."""
    return r.get(Table.DEFINITIONS, _key(topic_id, version))


def latest(r: Reader, topic_id: int) -> bytes | None:
    """Return the row of the highest version, or None if the topic has no schema."""
    found = r.floor(Table.DEFINITIONS, _key(topic_id, 0xFFFF_FFFF))
    return found[1] if found is not None and found[0] >= _key(topic_id, 0) else None


def write(w: Writer, topic_id: int, version: int, row: bytes) -> None:
    """Store or replace a version."""
    w.put(Table.DEFINITIONS, _key(topic_id, version), row)


def remove(w: Writer, topic_id: int) -> None:
    """Delete all versions of a topic's schema."""
    for key in list(w.scan_keys(Table.DEFINITIONS, _key(topic_id, 0), _key(topic_id + 1, 0))):
        w.delete(Table.DEFINITIONS, key)


def _key(topic_id: int, version: int) -> bytes:
    return b"%c%08x%08x" % (Kind.SCHEMA, topic_id, version)
