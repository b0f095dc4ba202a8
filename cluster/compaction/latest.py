"""Maps keys to the offsets of their latest records, in bounded memory."""

from __future__ import annotations

from collections.abc import Sequence

#: The keys are spread over this many dictionaries. A dictionary holds the GIL while it grows or is freed, so
#: a single large one would stall the engine.
_SHARDS = 64
#: An entry takes this much memory in addition to its key: two objects, and its share of a hash table that has
#: just grown.
_ENTRY_BYTES = 150


class LatestOffsets:
    """Holds whole keys and not their hashes, so that no collision can remove a record.

    Args:
        max_bytes: the memory at which the map is full. The batch that fills it may exceed that.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._bytes = 0
        self._shards: list[dict[bytes, int]] = [{} for _ in range(_SHARDS)]

    @property
    def full(self) -> bool:
        """Tell whether the map has reached its memory limit."""
        return self._bytes >= self._max_bytes

    def add(self, keys: Sequence[bytes], base_offset: int) -> None:
        """Note the keys of a batch that follows all earlier ones. Empty keys are left out."""
        shards, added = self._shards, 0
        for offset, key in enumerate(keys, base_offset):
            if key:
                shard = shards[hash(key) % _SHARDS]
                if key not in shard:
                    added += _ENTRY_BYTES + len(key)
                shard[key] = offset
        self._bytes += added

    def superseded(self, keys: Sequence[bytes], base_offset: int) -> list[int]:
        """Return the offsets of a batch's records whose key has a later record."""
        shards = self._shards
        return [
            offset
            for offset, key in enumerate(keys, base_offset)
            if key and shards[hash(key) % _SHARDS].get(key, 0) > offset
        ]

    def free_some(self, entries: int) -> bool:
        """Free about this many entries, and tell whether all are freed. The map cannot be used afterwards."""
        while self._shards and entries > 0:
            entries -= len(self._shards.pop())
        return not self._shards
