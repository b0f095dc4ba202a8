"""Applies the operations of the archive. No rule reads the archive itself; see ../archive/DESIGN.md."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from itertools import islice, zip_longest

import xxhash
from msgspec.structs import replace

from holdfast.cluster.configuration import applied_configuration
from holdfast.cluster.state.catalog import check_partition, partition_state
from holdfast.cluster.state.context import EntryContext
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.storage import archive, partitions, rewrites
from holdfast.storage.archive import ObjectRow
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.partitions import Rewrites
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2

#: One operation evicts at most this many batches, or replaces this many chunks.
MAX_BATCHES = 1_000
#: One operation closes or forgets at most this many objects.
MAX_SETTLED = 256
#: The maximum length of a location, of a marker's token, and of a broker's problem.
MAX_TEXT = 1_024
#: Leaders write trace files to the archive to detect twins. The state remembers this many of the cluster's
#: own files, so that one that arrives late is not mistaken for a twin's.
MAX_TRACES = 64


def expect_location(r: Reader) -> log_pb2.ArchiveLocation:
    """Return the archive's location.

    Raises:
        FailedPreconditionError: the cluster has no archive.
    """
    location = archive.read_location(r)
    if location is None:
        raise FailedPreconditionError("the cluster has no archive; run `holdfast archive set LOCATION` first")
    return location


def set_archive(context: EntryContext, op: log_pb2.SetArchiveOp) -> log_pb2.OpResult:
    """Name the archive's location. Every voter has to confirm a new location.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    w = context.w
    if not (0 < len(op.url) <= MAX_TEXT and 0 < len(op.marker) <= MAX_TEXT):
        raise InvalidArgumentError(f"a location has 1 to {MAX_TEXT:,} characters", metadata={"field": "url"})
    old = archive.read_location(w) or log_pb2.ArchiveLocation()
    new = log_pb2.ArchiveLocation(url=op.url, marker=op.marker, taken_over_by=old.taken_over_by)
    history = applied_configuration(w).history
    new.traces.extend(old.traces)
    new.histories.extend(dict.fromkeys([*old.histories, history]))
    if (old.url, old.marker) == (op.url, op.marker):
        new.checks.extend(old.checks)
    elif has_objects(w) and (op.marker != old.marker or op.next_object != archive.next_number(w)):
        raise incomplete_copy(old.url, op.url)
    if op.take_over:
        new.taken_over_by = history
    if new != old:
        archive.write_location(w, new)
    return log_pb2.OpResult()


def has_objects(r: Reader) -> bool:
    """Tell whether the archive holds, or may hold, any object."""
    return next(archive.scan_objects(r), None) is not None


def incomplete_copy(old_url: str, new_url: str) -> FailedPreconditionError:
    """Build the refusal of a new location that lacks objects of the present one."""
    return FailedPreconditionError(
        f"the archive at {old_url} holds objects that {new_url} lacks. To move the archive, turn archiving "
        "off for all topics, copy all files, and set the location again"
    )


def check_archive(context: EntryContext, op: log_pb2.ArchiveCheck) -> log_pb2.OpResult:
    """Note whether a broker can read the marker, and forget the checks of former members.

    Raises:
        FailedPreconditionError: the location has changed since the check.
    """
    location = expect_location(context.w)
    if (op.url, op.marker) != (location.url, location.marker):
        raise FailedPreconditionError("the archive's location has changed since the broker checked it")
    members = applied_configuration(context.w)
    checks = {each.node_id: each for each in location.checks if each.node_id in members}
    confirmed = not op.problem or (op.node_id in checks and checks[op.node_id].confirmed)
    checks[op.node_id] = log_pb2.ArchiveCheck(
        node_id=op.node_id, problem=op.problem[:MAX_TEXT], confirmed=confirmed
    )
    location.ClearField("checks")
    location.checks.extend(checks.values())
    archive.write_location(context.w, location)
    return log_pb2.OpResult()


def open_object(context: EntryContext, op: log_pb2.OpenObjectOp) -> log_pb2.OpResult:
    """Reserve the name of an object, so that the cluster knows every object that may exist.

    Raises:
        HoldfastError: refused, nothing was written.
    """
    w = context.w
    location = expect_location(w)
    topic = context.catalog.topic(w, op.topic_id)
    history, salt = applied_configuration(w).history, op.salt and _checked_salt(op.salt)
    row = ObjectRow(archive.take_number(w), topic.id, history, context.time_us, salt=salt)
    archive.write_object(w, row)
    if row.history not in location.histories:
        location.histories.append(row.history)
        archive.write_location(w, location)
    return log_pb2.OpResult(object_number=row.number)


def add_trace(context: EntryContext, op: log_pb2.AddTraceOp) -> log_pb2.OpResult:
    """Remember a trace that the leader is about to leave in the archive."""
    location = expect_location(context.w)
    location.traces[:] = [*location.traces, _checked_salt(op.salt)][-MAX_TRACES:]
    archive.write_location(context.w, location)
    return log_pb2.OpResult()


def _checked_salt(salt: bytes) -> bytes:
    if len(salt) != archive.SALT_BYTES:
        raise InvalidArgumentError(f"a salt has {archive.SALT_BYTES} bytes")
    return salt


def settle_objects(context: EntryContext, op: log_pb2.SettleObjectsOp) -> log_pb2.OpResult:
    """Close objects, and forget dead ones that were deleted. A repeat changes nothing.

    Raises:
        InvalidArgumentError: the operation names too many objects.
    """
    w = context.w
    if len(op.close) + len(op.forget) > MAX_SETTLED:
        raise InvalidArgumentError(f"an operation settles at most {MAX_SETTLED} objects")
    for number in op.close:
        if (row := archive.read_object(w, number)) is not None:
            archive.write_object(w, replace(row, is_open=False))
    for number in op.forget:
        if (row := archive.read_object(w, number)) is not None and row.is_dead:
            archive.delete_object(w, number)
    return log_pb2.OpResult()


def store_op(
    chunks: Sequence[ChunkRow], size: int, replaces: Sequence[ChunkRow] = ()
) -> log_pb2.StoreChunksOp:
    """Build the operation for chunks of one object of ``size`` bytes, with the chunk that each replaces."""
    op = log_pb2.StoreChunksOp(object_number=chunks[0].object_number, object_size=size)
    for new, old in zip_longest(map(archive.encode_chunk, chunks), map(archive.encode_chunk, replaces)):
        op.chunks.add(row=new, replaces=old)
    return op


def store_chunks(context: EntryContext, op: log_pb2.StoreChunksOp) -> log_pb2.OpResult:
    """Put uploaded chunks in the place of local batches or of other chunks: all or none.

    Raises:
        FailedPreconditionError: the object is closed, or records have changed since they were packed.
        HoldfastError: refused for another reason. In both cases nothing was written.
    """
    w = context.w
    holder = archive.read_object(w, op.object_number)
    if holder is None or not holder.is_open:
        raise FailedPreconditionError(f"archive object {op.object_number} was given up meanwhile")
    topic = context.catalog.topic(w, holder.topic_id)
    changes = _decode(op, topic, holder)
    evicted: list[IndexRow] = []
    reached: dict[int, int] = {}
    for new, old in changes:
        if old is None:
            evicted += _local_rows(w, topic, new, reached.get(new.partition))
            reached[new.partition] = new.next_offset
        elif archive.chunk_at(w, topic.id, new.partition, new.base_offset) != old:
            raise _outdated(old)
    archive.write_object(w, replace(holder, size=op.object_size))
    partitions.delete_rows(w, evicted, context.time_us)
    for new, old in changes:
        if old is not None:
            archive.drop_chunk(w, old, context.time_us)
            if new.check != old.check:
                note_rewrite(context, topic, old, new)
        archive.put_chunk(w, new)
    return log_pb2.OpResult()


def _decode(
    op: log_pb2.StoreChunksOp, topic: TopicRow, holder: ObjectRow
) -> list[tuple[ChunkRow, ChunkRow | None]]:
    """Return each new chunk with the one that it replaces, after the checks that need no other row."""
    decode = archive.decode_chunk
    try:
        changes = [(decode(each.row), decode(each.replaces) if each.replaces else None) for each in op.chunks]
    except struct.error:
        raise InvalidArgumentError("the row of a chunk is malformed") from None
    if not 0 < sum(new.batches if old is None else 1 for new, old in changes) <= MAX_BATCHES:
        raise InvalidArgumentError(f"an operation archives 1 to {MAX_BATCHES:,} batches")
    if len({(new.partition, new.base_offset) for new, _ in changes}) < len(changes):
        raise InvalidArgumentError("a chunk is named twice")
    for new, old in changes:
        check_partition(topic, new.partition)
        inside = new.position < new.position + new.length <= op.object_size
        if (new.topic_id, new.object_number) != (topic.id, holder.number) or not inside or not new.batches:
            raise InvalidArgumentError(f"{new} do not lie in archive object {holder.number}")
        if old is not None and not (_offsets(old) == _offsets(new) and 0 <= new.records <= old.records):
            raise InvalidArgumentError(f"{new} cannot replace other offsets, or bring removed records back")
    return changes


def _offsets(chunk: ChunkRow) -> tuple[int, int]:
    return chunk.base_offset, chunk.next_offset


def _local_rows(r: Reader, topic: TopicRow, chunk: ChunkRow, start: int | None) -> list[IndexRow]:
    """Return the rows that a chunk evicts. It must begin at ``start``, or else with the first local row."""
    if not topic.archive_after_ms:
        raise FailedPreconditionError(f"topic {topic.name!r} is not archived any more")
    state = partition_state(r, topic, chunk.partition)
    if start is None:
        start = partitions.local_start(r, topic.id, chunk.partition, state)
    if not start == chunk.base_offset < chunk.next_offset <= state.next_offset:
        raise _outdated(chunk)
    rows = list(islice(rewrites.rows_between(r, topic.id, chunk.partition, *_offsets(chunk)), chunk.batches))
    if rows[-1].next_offset != chunk.next_offset or not same_records(rows, chunk):
        raise _outdated(chunk)
    return rows


def same_records(rows: Sequence[IndexRow], chunk: ChunkRow) -> bool:
    """Tell whether the rows are as they were packed. A removed record never comes back, so counts suffice."""
    removed, size = sum(row.removed_count for row in rows), sum(row.length for row in rows)
    return (removed, size) == (chunk.removed, chunk.size)


def note_rewrite(context: EntryContext, topic: TopicRow, old: ChunkRow, new: ChunkRow) -> None:
    """Update the state of a partition in which a chunk has lost records."""
    key = topic.id, new.partition
    state = partition_state(context.w, topic, new.partition)
    rewritten = Rewrites(
        context.index,
        state.rewrites.removed + new.removed - old.removed,
        max(state.rewrites.removed_below, new.next_offset),
        xxhash.xxh3_128_digest(state.rewrites.digest + new.check),
    )
    after = replace(state, bytes=state.bytes + new.size - old.size, rewrites=rewritten)
    partitions.write_state(context.w, *key, after)
    context.catalog.states.pop(key, None)
    context.touched.add(key)


def _outdated(chunk: ChunkRow) -> FailedPreconditionError:
    return FailedPreconditionError(f"{chunk} were trimmed, archived or erased since they were read")
