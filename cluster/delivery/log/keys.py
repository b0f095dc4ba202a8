"""What partitions and the queues of keys are known by."""

from __future__ import annotations

import xxhash

#: (topic id, partition)
PartitionKey = tuple[int, int]

_hash = xxhash.xxh64_intdigest


def lane_of(key: bytes) -> int:
    """Give the number of a key's lane: its hash. 0, no key: the record has a lane of its own.

    Two keys of one hash share a lane, which is harmless.
    """
    return (_hash(key) or 1) if key else 0


def lanes_of(keys: list[bytes]) -> list[int]:
    """Give ``lane_of`` each key; mostly without a call of it for each."""
    lanes = list(map(_hash, keys))
    return lanes if all(keys) and all(lanes) else list(map(lane_of, keys))


#: The tenant of records that do not say whose they are: they have one turn, and one limit, together.
NOBODY = 1

#: Bits of a lane that tell the keys of one tenant apart; those above are the tenant's number.
_KEY_BITS = 24
_KEY_MASK = (1 << _KEY_BITS) - 1


def tenant_of(value: bytes) -> int:
    """Give the number of a tenant: 40 bits of a hash of its name.

    Two of 10,000 tenants share a number in one case of 20,000; then they share a turn and a limit.
    """
    return (_hash(value) >> _KEY_BITS or NOBODY) if value else NOBODY


def lane_within(tenant: int, lane: int) -> int:
    """Give the lane that a key has with its tenant; where the key is the tenant, the key's own lane."""
    return tenant << _KEY_BITS | lane & _KEY_MASK if lane else 0


def tenant_of_lane(lane: int) -> int:
    """Give the tenant of a lane made by ``lane_within``."""
    return lane >> _KEY_BITS
