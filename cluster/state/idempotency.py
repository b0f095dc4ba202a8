"""Remembers which record was stored under an idempotency key, for as long as its topic says.

A record's key comes as a digest of 16 bytes, beside its batch. All of an
append's digests are looked up before anything is written; if one of them is
known, nothing is stored, and the result tells where each known one lies: the
service takes those out and proposes the rest (``rpc/services/publish/keyed_publish.py``).

Times are stamped times, so all replicas know and forget the same. A timed key also comes with the time that
it contains, which says only where its entry is stored (``storage/idempotency.py``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.limits import UPGRADE_REMEDY
from holdfast.common.feature_levels import TIMED_KEYS, WIDE_LIMITS
from holdfast.common.timed_keys import NO_TIME, TIME_BYTES
from holdfast.errors import (
    DuplicateKeysError,
    FailedPreconditionError,
    InvalidArgumentError,
    MalformedBatchError,
    OverloadedError,
    UnavailableError,
)
from holdfast.storage import cursors, idempotency, topics
from holdfast.storage.idempotency import DIGEST_BYTES, NO_DIGEST, IdempotencyEntry
from holdfast.storage.topics import TopicRow
from holdfast.text.advice import idempotency_ttl_advice
from holdfast.v1 import bus_pb2, log_pb2

#: The offset reported for a key whose first occurrence is in the same operation.
NOT_STORED_YET = -1

#: An operation that writes idempotency entries also deletes expired ones, so that cleanup keeps up with any
#: rate. It deletes up to ``_PURGED_PER_ENTRY`` for each new entry, plus ``_PURGED_BESIDE``.
_PURGED_PER_ENTRY = 2
_PURGED_BESIDE = 8
_FULL_RETRY_MS = 1000


class RepeatedKeysError(DuplicateKeysError):
    """Refuses an append because some of its idempotency keys are known. Nothing was written.

    Attributes:
        repeats: which records, and where they were stored; ``NOT_STORED_YET`` for the second
            record of a key within the operation.
    """

    def __init__(self, repeats: Sequence[log_pb2.MarkedRecord]) -> None:
        super().__init__(f"{len(repeats)} records were stored before under their idempotency keys")
        self.repeats = repeats


def check_idempotency_keys(context: EntryContext, topic: TopicRow, op: log_pb2.AppendOp) -> None:
    """Check that all idempotency keys of an append are new, and that there is room to store them.

    Raises:
        RepeatedKeysError: a key is known.
        FailedPreconditionError: the topic takes no keys.
        InvalidArgumentError: a producer's append has keys.
        MalformedBatchError: not one digest per record, or not one time per digest.
        UnavailableError: an older release has prepared the append.
        OverloadedError: as many keys are remembered as there may be.
    """
    if op.producer_id:
        # Removing a duplicate record from its batch would leave a gap in the producer's sequence.
        raise InvalidArgumentError(
            "idempotency keys together with a producer_id", metadata={"field": "idempotency_keys"}
        )
    if not topic.idempotency_ttl_ms:
        raise takes_no_keys(topic.name)
    if context.level >= TIMED_KEYS.level and not op.HasField("mark_times"):
        # Such an append was on its way while the level rose. Its twin may be stored by now under a timed
        # digest, which cannot be found without the time. The client's retry is prepared anew.
        raise UnavailableError("a broker of an older release has prepared these records; retry")
    w, now_us, topic_id = context.w, context.time_us, topic.id
    first: dict[bytes, int] = {}
    repeats: list[log_pb2.MarkedRecord] = []
    partitions = [batch.partition for batch in op.batches]
    for number, index, digest, key_time in keys_in(op):
        partition, offset = first.get(digest, -1), NOT_STORED_YET
        if partition < 0:
            first[digest] = partitions[number]
            entry = idempotency.find(w, topic_id, digest, key_time, now_us)
            if entry is None:
                continue
            partition, offset = entry.partition, entry.offset
        repeats.append(log_pb2.MarkedRecord(batch=number, index=index, partition=partition, offset=offset))
    if repeats:
        raise RepeatedKeysError(repeats)
    check_room(context, topic_id, len(first))


def check_room(context: EntryContext, topic_id: int, wanted: int) -> None:
    """Check that ``wanted`` more idempotency entries fit, counting those that ``make_room`` will delete.

    Raises:
        OverloadedError: the entries do not fit until others expire.
    """
    w, limits = context.w, context.limits
    of_topic = cursors.idempotency_entries(w, topic_id) + wanted - limits.max_idempotency_keys_per_topic
    of_all = idempotency.count(w) + wanted - limits.max_idempotency_keys
    if of_topic <= 0 and of_all <= 0:
        return
    expired = [
        found for _, found, _ in islice(idempotency.expired(w, context.time_us), purged_beside(wanted))
    ]
    is_topic_full = of_topic > expired.count(topic_id)
    if is_topic_full or of_all > len(expired):
        bound = limits.max_idempotency_keys_per_topic if is_topic_full else limits.max_idempotency_keys
        raise OverloadedError(
            f"{bound} idempotency keys are remembered, which is the limit; "
            f"{too_many_keys_remedy(context.level)}",
            metadata={"limit": str(bound)},
            retry_after_ms=_FULL_RETRY_MS,
        )


def too_many_keys_remedy(level: int) -> str:
    """Say what helps when the cluster remembers too many idempotency keys."""
    return UPGRADE_REMEDY if level < WIDE_LIMITS.level else "shorten idempotency_ttl_ms of the busiest topics"


def store_idempotency_entries(
    context: EntryContext, topic: TopicRow, op: log_pb2.AppendOp, acks: Iterable[bus_pb2.PartitionAck]
) -> None:
    """Store the position of each record with an idempotency key. ``acks`` has one item per batch."""
    w, topic_id = context.w, topic.id
    expires_us = context.time_us + topic.idempotency_ttl_ms * 1000
    starts = [(ack.partition, ack.base_offset) for ack in acks]
    new = []
    for number, index, digest, key_time in keys_in(op):
        partition, base_offset = starts[number]
        entry = IdempotencyEntry(expires_us, partition, base_offset + index)
        new.append((idempotency.stored_digest(digest, key_time), entry))
    make_room(context, len(new))
    added = sum([idempotency.write(w, topic_id, digest, entry) for digest, entry in new])
    cursors.add_idempotency_entries(w, topic_id, added)


def make_room(context: EntryContext, wanted: int) -> None:
    """Delete expired idempotency entries, a bounded number, before ``wanted`` are written."""
    _forget(context, purged_beside(wanted))


def expire_idempotency_entries(context: EntryContext, op: log_pb2.ExpireMarksOp) -> log_pb2.OpResult:
    """Delete up to ``step_rows`` expired idempotency entries, for idle topics, which no append cleans up."""
    _shorten(context)
    _forget(context, min(op.limit, context.limits.step_rows))
    left = next(idempotency.expired(context.w, context.time_us), None)
    return log_pb2.OpResult(more=left is not None)


def begin_shortening(context: EntryContext, topic_id: int) -> None:
    """Have the next ExpireMarksOps apply a topic's shorter window, or its deletion, to its stored keys."""
    if context.level >= WIDE_LIMITS.level and cursors.idempotency_entries(context.w, topic_id):
        cursors.set_shortening(context.w, topic_id, NO_DIGEST)


def _shorten(context: EntryContext) -> None:
    """Keep the next ``step_rows`` idempotency entries no longer than a new one, as none tells its age."""
    w, step = context.w, context.limits.step_rows
    if context.level < WIDE_LIMITS.level or (position := cursors.shortening(w)) is None:
        return
    topic = topics.read(w, position[0])
    keys = list(islice(idempotency.keys_from(w, *position), step + 1))
    for key in keys[:step]:
        idempotency.shorten(w, key, context.time_us + (topic.idempotency_ttl_ms * 1000 if topic else 0))
    cursors.set_shortening(w, position[0], keys[step][-DIGEST_BYTES:] if len(keys) > step else b"")


def takes_no_keys(topic: str) -> FailedPreconditionError:
    return FailedPreconditionError(
        idempotency_ttl_advice(topic), metadata={"field": "idempotency_keys", "topic": topic}
    )


def purged_beside(wanted: int) -> int:
    """Return how many expired entries an operation deletes at most, if it writes ``wanted`` new ones."""
    return _PURGED_PER_ENTRY * wanted + _PURGED_BESIDE


def _forget(context: EntryContext, limit: int) -> None:
    forgotten = Counter(idempotency.expire(context.w, context.time_us, limit))
    for topic_id, count in forgotten.items():
        cursors.add_idempotency_entries(context.w, topic_id, -count)


def keys_in(op: log_pb2.AppendOp) -> Iterator[tuple[int, int, bytes, bytes]]:
    """Yield the batch's number, the record's index, the digest and the time of each idempotency key.

    Raises:
        MalformedBatchError: not one digest per record, or not one time per digest.
    """
    times, time_at = op.mark_times, 0
    if times and len(times) * DIGEST_BYTES != TIME_BYTES * sum([len(batch.marks) for batch in op.batches]):
        raise MalformedBatchError(f"{len(times)} bytes of times do not match the digests")
    for number, batch in enumerate(op.batches):
        packed = batch.marks
        if packed and len(packed) != DIGEST_BYTES * batch.count:
            raise MalformedBatchError(f"{len(packed)} bytes of digests for {batch.count} records")
        for index, at in enumerate(range(0, len(packed), DIGEST_BYTES)):
            digest = packed[at : at + DIGEST_BYTES]
            if digest != NO_DIGEST:
                yield number, index, digest, times[time_at : time_at + TIME_BYTES] or NO_TIME
            time_at += TIME_BYTES
