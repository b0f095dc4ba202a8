"""Stores the grants, and the tokens by which callers prove who they are."""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator

import msgspec

from holdfast.storage.port import Reader, Table, Writer

# GRANTS maps (action, pattern digest, identity digest) to the identity, a zero byte and the pattern. Keys
# hold digests because names may exceed the size limit of a key. All identities with the same right sort
# together. TOKENS maps an id to its expiry and a serialised TokenRow of log.proto. TOKEN_AGES has a key
# (expiry, id) for each token that expires. The tables are empty below feature level 3.
_DIGEST_BYTES = 16
_U64 = struct.Struct(">Q")
_SEPARATOR = b"\0"  # No name contains this byte.


class GrantRow(msgspec.Struct, frozen=True, gc=False):
    """Says what an identity may do. ``action`` is its number in access.proto."""

    identity: str
    action: int
    pattern: str


def has_grant(r: Reader, grant: GrantRow) -> bool:
    """Tell whether a grant is stored."""
    return r.get(Table.GRANTS, _key(grant)) is not None


def write_grant(w: Writer, grant: GrantRow) -> None:
    """Store a grant."""
    w.put(Table.GRANTS, _key(grant), _SEPARATOR.join((grant.identity.encode(), grant.pattern.encode())))


def delete_grant(w: Writer, grant: GrantRow) -> bool:
    """Delete a grant, and tell whether it existed."""
    return w.delete(Table.GRANTS, _key(grant))


def scan_grants(r: Reader) -> Iterator[GrantRow]:
    """Yield all grants, in no particular order."""
    for key, value in r.scan(Table.GRANTS):
        yield _decode(key, value)


def grants_of(r: Reader, action: int, pattern: str) -> Iterator[GrantRow]:
    """Yield the grants of all identities for one action on exactly this pattern."""
    prefix = _prefix(action, pattern)
    for key, value in r.scan(Table.GRANTS, prefix, prefix + b"\xff" * (_DIGEST_BYTES + 1)):
        yield _decode(key, value)


def count_grants(r: Reader) -> int:
    """Count the grants."""
    return r.count(Table.GRANTS)


def read_token(r: Reader, token_id: str) -> bytes | None:
    """Return a token's row, or None if the id is unknown or was revoked."""
    value = r.get(Table.TOKENS, token_id.encode()) if token_id else None
    return None if value is None else value[_U64.size :]


def write_token(w: Writer, token_id: str, row: bytes, expires_us: int = 0) -> None:
    """Store a token. If ``expires_us`` is 0, the token never expires."""
    key = token_id.encode()
    w.put(Table.TOKENS, key, _U64.pack(expires_us) + row)
    if expires_us:
        w.put(Table.TOKEN_AGES, _U64.pack(expires_us) + key, b"")


def delete_token(w: Writer, token_id: str) -> bool:
    """Delete a token, and tell whether it existed."""
    key = token_id.encode()
    value = w.get(Table.TOKENS, key)
    if value is None:
        return False
    w.delete(Table.TOKENS, key)
    w.delete(Table.TOKEN_AGES, value[: _U64.size] + key)
    return True


def scan_tokens(r: Reader) -> Iterator[tuple[str, bytes]]:
    """Yield the id and the row of each token, sorted by id."""
    for key, value in r.scan(Table.TOKENS):
        yield key.decode(), value[_U64.size :]


def expired_tokens(r: Reader, before_us: int) -> Iterator[str]:
    """Yield the ids of the tokens that have expired by ``before_us``, earliest expiry first."""
    for key in r.scan_keys(Table.TOKEN_AGES, stop=_U64.pack(max(before_us, 0) + 1)):
        yield key[_U64.size :].decode()


def count_tokens(r: Reader) -> int:
    """Count the tokens, including expired ones."""
    return r.count(Table.TOKENS)


def _prefix(action: int, pattern: str) -> bytes:
    return bytes((action,)) + _digest(pattern)


def _key(grant: GrantRow) -> bytes:
    return _prefix(grant.action, grant.pattern) + _digest(grant.identity)


def _digest(text: str) -> bytes:
    return hashlib.blake2b(text.encode(), digest_size=_DIGEST_BYTES).digest()


def _decode(key: bytes, value: bytes) -> GrantRow:
    identity, _, pattern = value.partition(_SEPARATOR)
    return GrantRow(identity.decode(), key[0], pattern.decode())
