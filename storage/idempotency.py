"""Stores idempotency entries, by which repeated keys and transactions are recognised until they expire.

A topic's entry holds the position of the record with that idempotency key. Entries under the unused topic
id 0 hold the results of transactions. A second table orders the entries by expiry. All times are stamped in
the log, so every replica expires the same entries.

Digests are random, so each entry lies in a page of its own. The entry of a timed key
(``holdfast/common/timed_keys.py``) is therefore stored under a *timed digest*, which begins with the key's
time. Such entries are written and deleted next to each other.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import islice

import msgspec

from holdfast.common.timed_keys import NO_TIME, TIME_BYTES
from holdfast.storage.damage import inconsistent
from holdfast.storage.port import Reader, Table, Writer

_KEY = struct.Struct(">I16s")
_AGE = struct.Struct(">qI16s")
_PLACE = struct.Struct(">qIQ")
_EXPIRY = struct.Struct(">q")

DIGEST_BYTES = 16
#: The digest of a record without a key.
NO_DIGEST = bytes(DIGEST_BYTES)
#: The topic id under which the entries of transactions are stored.
TRANSACTIONS = 0


class IdempotencyEntry(msgspec.Struct, frozen=True, gc=False):
    """Says where the record of an idempotency key lies, and when the key expires."""

    expires_us: int
    partition: int
    offset: int


def stored_digest(digest: bytes, key_time: bytes) -> bytes:
    """Return the digest under which a new entry of a key is stored."""
    return digest if key_time == NO_TIME else key_time + digest[TIME_BYTES:]


def find(r: Reader, topic_id: int, digest: bytes, key_time: bytes, now_us: int) -> IdempotencyEntry | None:
    """Return the entry of a key, or None if it is missing or has expired by ``now_us``.

    Below feature level 11, timed keys were stored under their plain digests, so those are looked up too,
    whatever the key's time says. That is cheap once a topic has only timed digests: they fill a narrow range,
    so a plain digest leads to the page before or after that range.
    """
    entry = read(r, topic_id, stored_digest(digest, key_time), now_us)
    if entry is None and key_time != NO_TIME:
        return read(r, topic_id, digest, now_us)
    return entry


def read(r: Reader, topic_id: int, digest: bytes, now_us: int) -> IdempotencyEntry | None:
    """Return the entry under one digest, or None if it is missing or has expired by ``now_us``."""
    value = r.get(Table.MARKS, _KEY.pack(topic_id, digest))
    if value is None:
        return None
    if len(value) != _PLACE.size:
        raise inconsistent("the entry of an idempotency key has the wrong length")
    entry = IdempotencyEntry(*_PLACE.unpack(value))
    return entry if entry.expires_us > now_us else None


def write(w: Writer, topic_id: int, digest: bytes, entry: IdempotencyEntry) -> bool:
    """Store a key's entry, replacing an expired one. Return True if the row is new."""
    value = _PLACE.pack(entry.expires_us, entry.partition, entry.offset)
    return _put(w, topic_id, digest, entry.expires_us, value)


def read_transaction(r: Reader, transaction_id: bytes, now_us: int) -> bytes | None:
    """Return a transaction's result, or None if it is unknown or has expired by ``now_us``."""
    value = r.get(Table.MARKS, _KEY.pack(TRANSACTIONS, transaction_id))
    if value is None or _EXPIRY.unpack_from(value)[0] <= now_us:
        return None
    return value[_EXPIRY.size :]


def write_transaction(w: Writer, transaction_id: bytes, expires_us: int, answer: bytes) -> bool:
    """Store a transaction's result, replacing an expired one. Return True if the row is new."""
    return _put(w, TRANSACTIONS, transaction_id, expires_us, _EXPIRY.pack(expires_us) + answer)


def expired(r: Reader, now_us: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield ``(expires_us, topic id, digest)`` for each expired entry, earliest expiry first."""
    for key in r.scan_keys(Table.MARK_AGES, b"", _AGE.pack(now_us + 1, 0, NO_DIGEST)):
        yield _AGE.unpack(key)


def expire(w: Writer, now_us: int, limit: int) -> list[int]:
    """Delete up to ``limit`` expired entries, and return the topic id of each."""
    doomed: list[tuple[int, int, bytes]] = []
    if limit > 0:
        for found in expired(w, now_us):
            doomed.append(found)
            if len(doomed) == limit:
                break
    for expires_us, topic_id, digest in doomed:
        w.delete(Table.MARK_AGES, _AGE.pack(expires_us, topic_id, digest))
        w.delete(Table.MARKS, _KEY.pack(topic_id, digest))
    return [topic_id for _, topic_id, _ in doomed]


def keys_of(topic_id: int, digests: bytes) -> list[bytes]:
    """Return the keys in ``Table.MARKS`` for digests that follow one another."""
    return [
        _KEY.pack(topic_id, digests[at : at + DIGEST_BYTES]) for at in range(0, len(digests), DIGEST_BYTES)
    ]


def expired_keys(r: Reader, now_us: int, limit: int) -> list[bytes]:
    """Return the keys in ``Table.MARKS`` of the entries that ``expire`` would delete."""
    return [_KEY.pack(topic_id, digest) for _, topic_id, digest in islice(expired(r, now_us), limit)]


def keys_from(r: Reader, topic_id: int, digest: bytes) -> Iterator[bytes]:
    """Yield the keys of a topic's entries in ``Table.MARKS``, from a digest on."""
    return r.scan_keys(Table.MARKS, _KEY.pack(topic_id, digest), _KEY.pack(topic_id + 1, NO_DIGEST))


def age_keys(r: Reader, keys: Iterable[bytes]) -> list[bytes]:
    """Return the keys in ``Table.MARK_AGES`` of the entries with these keys in ``Table.MARKS``."""
    return [value[: _EXPIRY.size] + key for key in keys if (value := r.get(Table.MARKS, key))]


def topic_of(key: bytes) -> int:
    """Return the topic id of the entry with this key in ``Table.MARKS``."""
    topic_id: int = _KEY.unpack(key)[0]
    return topic_id


def shorten(w: Writer, key: bytes, expires_us: int) -> bool:
    """Make the entry with this key in ``Table.MARKS`` expire no later than then; tell whether it changed."""
    value = w.get(Table.MARKS, key)
    if value is None or _EXPIRY.unpack_from(value)[0] <= expires_us:
        return False
    topic_id, digest = _KEY.unpack(key)
    _put(w, topic_id, digest, expires_us, _EXPIRY.pack(expires_us) + value[_EXPIRY.size :])
    return True


def count(r: Reader) -> int:
    """Count the entries of all topics and transactions."""
    return r.count(Table.MARKS)


def _put(w: Writer, topic_id: int, digest: bytes, expires_us: int, value: bytes) -> bool:
    key = _KEY.pack(topic_id, digest)
    before = w.get(Table.MARKS, key)
    if before is not None:
        w.delete(Table.MARK_AGES, _AGE.pack(_EXPIRY.unpack_from(before)[0], topic_id, digest))
    w.put(Table.MARKS, key, value)
    w.put(Table.MARK_AGES, _AGE.pack(expires_us, topic_id, digest), b"")
    return before is None
