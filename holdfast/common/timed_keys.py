"""Defines *timed keys*, the idempotency keys that an outbox makes for its rows.

A timed key says when it was made, so that brokers can store consecutive keys in the same pages. The time
decides only where a key is stored, so a wrong clock costs at most speed. Brokers find stored keys by this
layout, which therefore never changes.
"""

from __future__ import annotations

import struct

#: No text begins with this marker, because 0xff does not occur in UTF-8.
_MARKER = b"\xffhf1"
#: A timed key consists of the marker, the seconds since 1970, and 16 bytes that make it unique.
_LAYOUT = struct.Struct(">4sI16s")

TIME_BYTES = 4
#: The time of every other key.
NO_TIME = bytes(TIME_BYTES)


def timed_key(seconds: int, unique: bytes) -> bytes:
    """Make a timed key. A time before 1970 or after 2106 wraps around."""
    return _LAYOUT.pack(_MARKER, seconds % (1 << 32), unique)


def time_of(key: bytes) -> bytes:
    """Return the time of an idempotency key as bytes that sort by time, or ``NO_TIME``."""
    if len(key) == _LAYOUT.size and key.startswith(_MARKER):
        return key[len(_MARKER) : len(_MARKER) + TIME_BYTES]
    return NO_TIME
