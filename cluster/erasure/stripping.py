"""Strips an applied log entry down to the batches that index rows still point to.

An entry stays in the store while any of its batches is wanted, and with it all that it ever carried: erased
batches, those that retention has dropped, delayed records, refused publishes. A stripped entry has zeros in
their place. It has the framing of ``cluster/commands.py`` and every wanted batch at its old position, so
index rows stay valid. One more empty operation at its end holds the log index at which it was stripped.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable

from google.protobuf.message import Message

from holdfast.cluster.commands import ENTRY_OVERHEAD, OP_OVERHEAD, decode_entry, encode_entry, encode_op
from holdfast.storage.damage import inconsistent
from holdfast.storage.journal import ROW_HEADER, EntryKind, JournalRow
from holdfast.v1 import log_pb2

_INDEX = struct.Struct(">Q")
_NOTHING = log_pb2.Op()
#: Stripping keeps these messages, which compaction needs to find an entry's batches. They hold no user text.
_BATCH_MESSAGES = (log_pb2.AppendOp, log_pb2.BatchRewrite)
#: Stripping keeps the caller's name too, so that an entry with only publishes stays unchanged. Such an entry
#: can still be used to repair any peer's copy.
_PRINCIPAL = log_pb2.Op.DESCRIPTOR.fields_by_name["principal"].full_name


def strip(row: JournalRow, wanted: Iterable[tuple[int, int]], applied_index: int) -> JournalRow:
    """Return an entry that holds only the wanted batches; the same row if it holds nothing else.

    Args:
        wanted: the position within the row's value and the length of each batch, by position.
        applied_index: the log index of the state whose index rows name these batches.

    Raises:
        StorageError: the entry does not decode, or a batch lies outside its operations.
    """
    entry = row.command
    time_us, decoded = decode_entry(entry)
    if row.kind == EntryKind.STRIPPED:
        decoded.pop()
    left = deque((position - ROW_HEADER, length) for position, length in wanted)
    framed, at = [], ENTRY_OVERHEAD
    for each in decoded:
        end = each.blob_start + each.blob_length
        if left and left[0][0] < end:
            blob = bytearray(each.blob_length)
            while left and each.blob_start <= left[0][0] <= end - left[0][1]:
                start, length = left.popleft()
                offset = start - each.blob_start
                blob[offset : offset + length] = entry[start : start + length]
            frame = encode_op(each.op, [bytes(blob)]) if _blank_texts(each.op) else b""
            framed.append(frame if len(frame) == end - at else entry[at : each.blob_start] + blob)
        else:
            framed.append(encode_op(_NOTHING, [bytes(end - at - OP_OVERHEAD)]))
        at = end
    if left:
        raise inconsistent(f"an index row points outside the batches of log entry {row.index}")
    if b"".join(framed) == entry[ENTRY_OVERHEAD:at]:
        return row
    framed.append(encode_op(_NOTHING, [_INDEX.pack(applied_index)]))
    return JournalRow(row.index, row.term, EntryKind.STRIPPED, encode_entry(time_us, framed))


def stripped_at(kind: int, command: bytes) -> int:
    """Return the log index of the state that an entry was stripped for; 0: the entry is whole.

    The entry serves that state and every later one, because no batch is wanted again once it is not.
    """
    return int.from_bytes(command[-_INDEX.size :], "big") if kind == EntryKind.STRIPPED else 0


def _blank_texts(message: Message) -> bool:
    """Overwrite the texts and bytes in an operation with as many spaces; tell whether there were any.

    They may quote another record, such as the payload of a schedule or the error of a retry.
    """
    if isinstance(message, _BATCH_MESSAGES):
        return False
    found = False
    for field, value in message.ListFields():
        if field.message_type is not None and not field.message_type.GetOptions().map_entry:
            for inner in (value,) if isinstance(value, Message) else value:
                found |= _blank_texts(inner)
        elif field.type in (field.TYPE_STRING, field.TYPE_BYTES) and field.full_name != _PRINCIPAL:
            found = True
            if isinstance(value, str | bytes):
                setattr(message, field.name, _spaces(value))
            else:
                value[:] = [_spaces(each) for each in value]
    return found


def _spaces(value: str | bytes) -> str | bytes:
    return " " * len(value.encode()) if isinstance(value, str) else b" " * len(value)
