"""Checks and stores the list of offsets that a withdrawal, a kind of erasure, has instead of keys."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from holdfast.cluster.names import AUDIT_TOPIC
from holdfast.cluster.state.catalog import check_partition, partition_state
from holdfast.cluster.state.results import topic_message
from holdfast.common.withdrawals import BLOCK_OFFSETS, bits_of, check_size, count_listed
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, UnknownTopicError
from holdfast.settings import protection
from holdfast.storage import bits, topics, withdrawn
from holdfast.storage.port import Reader, Writer
from holdfast.storage.topics import TopicRow
from holdfast.v1.erasures_pb2 import OffsetBlock, Withdrawal
from holdfast.v1.log_pb2 import EraseStepOp

_MAX_WINDOW_CHARACTERS = 100


def check_form(given: Withdrawal) -> None:
    """Check everything about a withdrawal that does not depend on the stored state.

    Raises:
        InvalidArgumentError: ``metadata["field"]`` names the field at fault.
        LimitExceededError: it is too large.
    """
    check_size(sum(len(topic.blocks) for topic in given.topics), given.ByteSize())
    if not given.cut.history or not given.cut.index:
        raise _invalid("cut", "a withdrawal needs the cut up to which its records were selected")
    for field, text in (("window_from", given.window_from), ("window_to", given.window_to)):
        if not (0 < len(text) <= _MAX_WINDOW_CHARACTERS and text.isascii() and text.isprintable()):
            raise _invalid(field, f"{field} needs 1 to {_MAX_WINDOW_CHARACTERS} printable ASCII characters")
    if len({topic.id for topic in given.topics}) < len(given.topics):
        raise _invalid("topics", "a withdrawal names a topic twice")
    if not any(topic.blocks for topic in given.topics):
        raise _invalid("topics", "a withdrawal needs at least one record")
    for topic in given.topics:
        check_blocks(topic.blocks)


def check_blocks(blocks: Iterable[OffsetBlock]) -> None:
    """Check that the blocks of one topic are well formed and sorted.

    Raises:
        InvalidArgumentError: they are not.
    """
    places = []
    for block in blocks:
        if block.first_offset < 0 or block.first_offset % BLOCK_OFFSETS:
            raise _invalid("blocks", f"a block must begin at a multiple of {BLOCK_OFFSETS:,}")
        if not 0 < len(block.bits) <= bits.CHUNK_BYTES or not block.bits[-1]:
            raise _invalid("blocks", f"a block has 1 to {bits.CHUNK_BYTES} bytes, and its last one is not 0")
        places.append((block.partition, block.first_offset))
    if any(before >= after for before, after in pairwise(places)):
        raise _invalid("blocks", "the blocks of a topic must be sorted by partition and offset, and differ")


def check_step(op: EraseStepOp) -> None:
    """Check the form of what a step says about the records that it removes.

    Raises:
        InvalidArgumentError: it is malformed.
    """
    check_blocks(op.late_copies)
    for each in op.fingerprints:
        if len(each.offsets) != len(each.values) or min(each.offsets, default=0) < 0:
            raise _invalid("fingerprints", "each fingerprint needs one offset, which is not negative")


def check_topics(r: Reader, given: Withdrawal) -> None:
    """Check that each topic is still the one from which records were selected, and has the listed offsets.

    Raises:
        HoldfastError: it is not, or nothing may be withdrawn from it.
    """
    for listed in given.topics:
        topic = topics.read(r, listed.id)
        if topic is None or topic.name != listed.name:
            raise UnknownTopicError(
                f"topic {listed.name[:256]!r} was deleted after the records were selected, so nothing was "
                "withdrawn; select them again",
                metadata={"field": "topics", "topic": listed.name[:256]},
            )
        check_withdrawable(topic)
        for partition, offset in last_offsets(listed.blocks).items():
            check_partition(topic, partition)
            if offset >= partition_state(r, topic, partition).next_offset:
                raise not_before_cut(topic.name, partition, offset)


def check_withdrawable(topic: TopicRow) -> None:
    """Check that records may be withdrawn from a topic.

    Raises:
        FailedPreconditionError: it is compacted or protected.
        InvalidArgumentError: it is the audit topic.
    """
    if topic.name == AUDIT_TOPIC:
        raise _invalid("topic", f"the records of {AUDIT_TOPIC} cannot be withdrawn")
    if topic.compact_after_ms:
        raise FailedPreconditionError(
            f"topic {topic.name!r} is compacted, so the earlier values of its keys may be gone, and a "
            "withdrawal cannot bring them back. Instead, publish the right value of each key",
            metadata={"topic": topic.name},
        )
    protection.check_withdrawal(topic.name, topic_message(topic).limits)


def last_offsets(blocks: Iterable[OffsetBlock]) -> dict[int, int]:
    """Return the highest offset that checked blocks list in each partition."""
    return {block.partition: block.first_offset + bits_of(block).bit_length() - 1 for block in blocks}


def not_before_cut(topic: str, partition: int, offset: int) -> InvalidArgumentError:
    """Return the error for a listed offset that the caller cannot have read."""
    return _invalid("blocks", f"offset {offset} of {topic}/{partition} does not lie before the cut")


def list_blocks(w: Writer, number: int, topic_id: int, blocks: Iterable[OffsetBlock]) -> None:
    """Add the offsets of checked blocks to the list of the withdrawal with this number."""
    for block in blocks:
        chunk = block.first_offset // bits.CHUNK_BITS
        withdrawn.add(w, number, topic_id, block.partition, chunk, bits_of(block))


def note_removed(w: Writer, op: EraseStepOp) -> None:
    """Store what a withdrawal needs to recognise the copies of the records that a checked step removes."""
    list_blocks(w, op.number, op.topic_id, op.late_copies)
    for each in op.fingerprints:
        found = zip(each.offsets, each.values, strict=True)
        withdrawn.add_fingerprints(w, op.number, op.topic_id, each.partition, found)


def counts_of(given: Withdrawal) -> dict[str, int]:
    """Count the listed records of each topic that has any."""
    return {topic.name: count_listed(topic) for topic in given.topics if topic.blocks}


def without_blocks(given: Withdrawal) -> Withdrawal:
    """Return what is kept of a withdrawal after its end."""
    kept = Withdrawal(cut=given.cut, window_from=given.window_from, window_to=given.window_to)
    for topic in given.topics:
        kept.topics.add(name=topic.name, id=topic.id)
    return kept


def _invalid(field: str, message: str) -> InvalidArgumentError:
    return InvalidArgumentError(message, metadata={"field": field})
