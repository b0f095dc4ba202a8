"""What partitions and the queues of keys are known by."""

from __future__ import annotations

import xxhash

#: (topic id, partition)
PartitionKey = tuple[int, int]

_hash = xxhash.xxh64_intdigest


def queue_id_of(key: bytes) -> int:
    """Give the number of a key's queue: its hash. 0, no key: the record has a queue of its own.

    Two keys of one hash share a queue, which is harmless.
    """
    return (_hash(key) or 1) if key else 0


def queue_ids_of(keys: list[bytes]) -> list[int]:
    """Give ``queue_id_of`` each key; mostly without a call of it for each."""
    queue_ids = list(map(_hash, keys))
    return queue_ids if all(keys) and all(queue_ids) else list(map(queue_id_of, keys))


#: The tenant of records that do not say whose they are: they have one turn, and one limit, together.
NOBODY = 1

#: Bits of a queue that tell the keys of one tenant apart; those above are the tenant's number.
_KEY_BITS = 24
_KEY_MASK = (1 << _KEY_BITS) - 1


def tenant_of(value: bytes) -> int:
    """Give the number of a tenant: 40 bits of a hash of its name.

    Two of 10,000 tenants share a number in one case of 20,000; then they share a turn and a limit.
    """
    return (_hash(value) >> _KEY_BITS or NOBODY) if value else NOBODY


def queue_id_within(tenant: int, queue_id: int) -> int:
    """Give the queue that a key has with its tenant; where the key is the tenant, the key's own queue."""
    return tenant << _KEY_BITS | queue_id & _KEY_MASK if queue_id else 0


def tenant_of_queue(queue_id: int) -> int:
    """Give the tenant of a queue made by ``queue_id_within``."""
    return queue_id >> _KEY_BITS
