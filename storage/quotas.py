"""Stores the quotas that limit how much each identity may publish."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

from holdfast.storage.port import Reader, Table, Writer

# A key holds digests of the identity and the topic, because the names may be too long for a key. A value is
# a serialised Quota of quotas.proto. The table is empty below feature level 3.
_DIGEST_BYTES = 16


def read(r: Reader, identity: str, topic: str) -> bytes | None:
    """Return the quota row of an identity and a topic, or None."""
    return r.get(Table.QUOTAS, _key(identity, topic))


def write(w: Writer, identity: str, topic: str, row: bytes) -> None:
    """Set a quota, in place of the one that was there."""
    w.put(Table.QUOTAS, _key(identity, topic), row)


def delete(w: Writer, identity: str, topic: str) -> bool:
    """Delete a quota, and tell whether it existed."""
    return w.delete(Table.QUOTAS, _key(identity, topic))


def scan(r: Reader) -> Iterator[bytes]:
    """Yield all quota rows, in no particular order."""
    for _, row in r.scan(Table.QUOTAS):
        yield row


def count(r: Reader) -> int:
    """Count the quotas."""
    return r.count(Table.QUOTAS)


def _key(identity: str, topic: str) -> bytes:
    return b"".join(
        hashlib.blake2b(text.encode(), digest_size=_DIGEST_BYTES).digest() for text in (identity, topic)
    )
