"""Frames log entries, each of which holds many operations with an opaque blob each.

An entry is what one engine turn proposes. Its bytes are::

    u8  layout version (1)
    i64 stamped time, microseconds since the Unix epoch
    u32 number of operations
    then per operation:
    u32 length of op, u32 length of blob, op (a serialised Op), blob

all integers big-endian. The blob holds the batches of an AppendOp one after
the other, so that a broker reaches and stores them without parsing or copying
them, and an index row can name the exact place of a batch within an entry.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass

from holdfast.errors import StorageError
from holdfast.v1 import log_pb2

_VERSION = 1
_HEAD = struct.Struct(">BqI")
_OP = struct.Struct(">II")

#: The first bytes of a serialised Op that holds an AuditedOp: the tag of field 18.
_AUDITED = b"\x92\x01"

#: The first bytes of a serialised Op that holds a RewriteOp: the tag of field 36.
_REWRITE = b"\xa2\x02"

#: The first byte of a serialised Op that holds an AppendOp: the tag of field 1.
_APPEND = b"\x0a"

#: The first bytes of a serialised Op that holds an EraseStepOp: the tag of field 40.
_ERASE_STEP = b"\xc2\x02"

#: The first bytes of a serialised Op that holds a MeasureOp: the tag of field 45.
_MEASURE = b"\xea\x02"

#: Framing adds this many bytes to each entry and to each operation.
ENTRY_OVERHEAD = _HEAD.size
OP_OVERHEAD = _OP.size


def encode_op(op: log_pb2.Op, batches: Sequence[bytes] = ()) -> bytes:
    """Frame an operation and its batches, ready to be proposed or forwarded to a leader."""
    head = op.SerializeToString()
    return b"".join((_OP.pack(len(head), sum(map(len, batches))), head, *batches))


def encode_audited(
    op: log_pb2.Op | None,
    record: bytes,
    timestamp_us: int,
    batches: Sequence[bytes] = (),
    *,
    is_decision: bool = False,
    address: str = "",
    is_unlisted: bool = False,
) -> bytes:
    """Frame an operation with an audit record, which is appended if the operation changes anything.

    Args:
        op: the operation, or None to record a change that was made outside the state machine.
        record: a batch with one record that says who asked for the change and why.
        timestamp_us: the timestamp of that record.
        is_decision: append the record even if nothing changes.
        address: the host from which the call came.
        is_unlisted: keep the record outside the audit topic. ``record`` is then its JSON, not a batch.
    """
    wrapped = log_pb2.AuditedOp(
        op=op,
        batch_length=len(record),
        timestamp_us=timestamp_us,
        is_decision=is_decision,
        address=address,
        is_unlisted=is_unlisted,
    )
    return encode_op(log_pb2.Op(audited=wrapped), (*batches, record))


def encode_entry(time_us: int, ops: Sequence[bytes]) -> bytes:
    """Build an entry of operations framed by ``encode_op``."""
    return b"".join((_HEAD.pack(_VERSION, time_us, len(ops)), *ops))


@dataclass(frozen=True, slots=True)
class DecodedOp:
    """Holds an operation and the position of its blob within the entry."""

    op: log_pb2.Op
    blob_start: int
    blob_length: int


def check_op(framed: bytes) -> log_pb2.Op:
    """Parse a framed operation that came from a peer.

    Raises:
        StorageError: the framing or the operation is malformed.
    """
    if len(framed) < _OP.size:
        raise StorageError("operation too short for its framing")
    op_length, blob_length = _OP.unpack_from(framed)
    if _OP.size + op_length + blob_length != len(framed):
        raise StorageError("operation length does not match its framing")
    return _parse_op(framed[_OP.size : _OP.size + op_length])


def decode_entry(entry: bytes) -> tuple[int, list[DecodedOp]]:
    """Return the timestamp and the operations of an entry.

    Raises:
        StorageError: unknown layout, or lengths that do not add up.
    """
    if len(entry) < _HEAD.size:
        raise StorageError("log entry too short")
    version, time_us, count = _HEAD.unpack_from(entry)
    if version != _VERSION:
        raise StorageError(f"log entry of layout {version}; this version reads layout {_VERSION}")
    ops = []
    at = _HEAD.size
    for _ in range(count):
        if at + _OP.size > len(entry):
            raise StorageError("log entry ends inside an operation")
        op_length, blob_length = _OP.unpack_from(entry, at)
        start = at + _OP.size
        blob = start + op_length
        at = blob + blob_length
        if at > len(entry):
            raise StorageError("log entry ends inside an operation")
        ops.append(DecodedOp(_parse_op(entry[start:blob]), blob, blob_length))
    if at != len(entry):
        raise StorageError("log entry has bytes after its last operation")
    return time_us, ops


def op_head(framed: bytes) -> bytes:
    """Return the serialised ``Op`` of a framed operation."""
    return framed[_OP.size : _OP.size + _OP.unpack_from(framed)[0]]


def head_length(framed: bytes) -> int:
    """Return the length of the serialised ``Op`` of a framed operation."""
    length: int = _OP.unpack_from(framed)[0]
    return length


def entry_heads(entry: bytes) -> list[bytes]:
    """Return each serialised ``Op`` of an entry, without checking or parsing it."""
    heads, at = [], _HEAD.size
    while at + _OP.size <= len(entry) and entry[0] == _VERSION:
        op_length, blob_length = _OP.unpack_from(entry, at)
        at += _OP.size + op_length
        heads.append(entry[at - op_length : at])
        at += blob_length
    return heads


def blank_op(entry: bytes, position: int) -> bytes:
    """Replace one operation of an entry with an empty one, which every release refuses without effect."""
    ends = [ENTRY_OVERHEAD, *(each.blob_start + each.blob_length for each in decode_entry(entry)[1])]
    return entry[: ends[position]] + encode_op(log_pb2.Op()) + entry[ends[position + 1] :]


def _parse_op(data: bytes) -> log_pb2.Op:
    try:
        return log_pb2.Op.FromString(data)
    except Exception as error:  # Protobuf raises DecodeError from its C core.
        raise StorageError(f"operation does not parse: {error}") from error


def entry_time_us(entry: bytes) -> int:
    """Return the stamped time of an entry, without parsing its operations.

    Raises:
        StorageError: unknown layout.
    """
    if len(entry) < _HEAD.size or entry[0] != _VERSION:
        raise StorageError("log entry of an unknown layout")
    time_us: int = _HEAD.unpack_from(entry)[1]
    return time_us


def is_publish(framed: bytes) -> bool:
    """Tell whether a framed operation only appends records."""
    return framed.startswith(_APPEND, _OP.size)


def frees_space(framed: bytes) -> bool:
    """Tell whether a framed operation rewrites or measures batches, which takes space to free more."""
    has_blob = bool(_OP.unpack_from(framed)[1])
    return framed.startswith(_REWRITE if has_blob else _MEASURE, _OP.size)


def carries_batches(framed: bytes) -> bool:
    """Tell whether a framed operation carries records that a full broker must refuse.

    An audit record does not count, so that a topic can be deleted to make room. Nor does a step of an
    erasure, which must not wait for free space, or a rewrite that is marked ``on_full_disk``.
    """
    op_length, blob_length = _OP.unpack_from(framed)
    if not blob_length or framed.startswith(_ERASE_STEP, _OP.size):
        return False
    if framed.startswith(_REWRITE, _OP.size):
        return not _parse_op(framed[_OP.size : _OP.size + op_length]).rewrite.on_full_disk
    if not framed.startswith(_AUDITED, _OP.size):
        return True
    recorded: int = _parse_op(framed[_OP.size : _OP.size + op_length]).audited.batch_length
    return bool(blob_length != recorded)
