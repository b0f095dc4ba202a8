"""Computes seals. A seal is a checksum after a row's value: XXH32 of key and value, seeded by the table.

LMDB's pages have no checksums, so a flipped bit in a stored offset would otherwise go unnoticed. The seal
covers the key, so it also detects a misplaced row. XXH32 detects every change within four aligned bytes,
and misses other damage once in 2**32 cases. It costs half as much as CRC-32C here, and applying an entry
computes several seals. Log entries have their own CRC (``journal.py``), because they are read in slices.

Of 500 single bits flipped anywhere in a file of 3,800 rows, 364 were found when read, 132 lay in free space,
and none was read as something else. Four hit a key or a page's tree, so that the row was *not there*. Readers
take missing log entries and holes in an index for damage; other such rows only the scrub finds.
"""

from __future__ import annotations

import zlib

import xxhash

from holdfast.storage.damage import damaged_row
from holdfast.storage.port import Table

#: A seal is a checksum of this many bytes at the end of a value.
SEAL_BYTES = 4

#: Each table's checksums start from a different seed.
SEED: dict[Table, int] = {table: zlib.crc32(table.value.encode()) for table in Table}

seal = xxhash.xxh32_digest


def sealed(table: Table, key: bytes, value: bytes) -> bytes:
    """Return a value with its seal appended."""
    return value + seal(key + value, SEED[table])


def unsealed(table: Table, key: bytes, stored: bytes) -> bytes:
    """Check the seal of a stored value, and return the value without it.

    Raises:
        DamagedRowError: the seal does not match.
    """
    value = stored[:-SEAL_BYTES]
    if seal(key + value, SEED[table]) != stored[-SEAL_BYTES:]:
        raise damaged_row(table, key)
    return value
