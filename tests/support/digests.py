"""Checks the digests of partitions, even if retention has removed their first batches.

A partition's digest chains every batch that was ever appended (``partitions.next_digest``). From the
second feature level on an index row holds the digest before its batch, so that the chain can be taken up
at any of them. A batch from which records were removed cannot be hashed as it was appended: the chain is
checked up to its row and taken up behind it, and its bytes are checked against the hash in its row.
"""

from typing import NamedTuple

import xxhash

from holdfast.errors import StorageError
from holdfast.storage import partitions
from holdfast.storage.digests import digest_before
from holdfast.storage.port import Reader


class Recomputed(NamedTuple):
    """Holds a digest that was computed from the bytes of batches.

    Attributes:
        digest: equal to ``PartitionState.digest`` when these are the batches that were appended.
        from_offset: the first offset it covers. It lies behind the partition's start when the batches there
            are of the first feature level and retention has removed others before them: these cannot be
            checked.
    """

    digest: bytes
    from_offset: int


def recompute_digest(r: Reader, topic_id: int, partition: int) -> Recomputed:
    """Read every batch that a partition keeps, and work its digest out anew.

    Compare it with the digest in ``partitions.read_state``, or in an answer to GetDigest. Takes the time to
    read the whole partition, and the memory of one batch.

    Raises:
        StorageError: there is no such partition.
        DamagedRowError: a batch is missing or is not the one that was appended.
    """
    state = partitions.read_state(r, topic_id, partition)
    if state is None:
        raise StorageError(f"there is no partition {partition} of topic {topic_id}")
    digest = digest_before(r, topic_id, partition, state)
    covered = expected = state.start_offset
    rewritten = False  # If true, the digests were verified up to a batch that has lost records.
    for row in partitions.index_scan(r, topic_id, partition, state.start_offset):
        if row.base_offset != expected:
            break
        expected = row.next_offset
        data = partitions.read_batch(r, row, verify=True)
        if not digest:
            digest = row.digest_before
            covered = covered if rewritten else row.base_offset
        if row.removed_count:
            if row.digest_before and digest != row.digest_before:
                return Recomputed(digest, covered)
            digest, rewritten = b"", bool(digest) or rewritten
        elif digest:
            batch_hash = xxhash.xxh3_128_intdigest(data)
            digest = partitions.next_digest(
                digest, batch_hash, row.base_offset, row.count, row.append_time_us
            )
    if expected != state.next_offset:
        raise partitions.missing_batch(r, topic_id, partition, expected)
    return Recomputed(digest or state.digest, covered if digest or rewritten else state.next_offset)
