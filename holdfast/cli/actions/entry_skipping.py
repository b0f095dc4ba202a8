"""Checks, shows and saves what ``holdfast recover --skip-entry`` gives up."""

from __future__ import annotations

import asyncio
import base64
import json
import os
from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from pathlib import Path

from google.protobuf.text_format import MessageToString

from holdfast.cli.actions.promotion_checks import ask_broker
from holdfast.cli.output.printing import note
from holdfast.cluster.commands import decode_entry
from holdfast.cluster.configuration import Configuration
from holdfast.cluster.entry_skip import Skip
from holdfast.common.flushing import flush_directory, flush_file
from holdfast.common.ownership import inherit_owner
from holdfast.errors import FailedPreconditionError, StorageError
from holdfast.storage import configuration, journal
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: The terminal shows so many later entries, and so many characters of an operation. The file has all.
_SHOWN_ENTRIES, _SHOWN_CHARACTERS = 20, 300


def check_others(r: Reader, node_id: str, index: int) -> None:
    """Refuse to skip an entry that a reachable broker has applied, or may have applied."""
    # The older configurations still name the members after a recovery that did not get past the entry.
    known = [Configuration.decode(each.content) for each in configuration.read_notes(r)]
    addresses = {member.node_id: member.client for each in known for member in each.members}
    for other in sorted(set(addresses or configuration.read_founders(r) or ()) - {node_id}):
        info = asyncio.run(ask_broker(other, addresses[other])) if addresses.get(other) else None
        if info is None:
            note(f"warning: {other} could not be asked. Check that it has not applied entry {index}")
        elif not info.last_log_index:  # A caller without credentials is told no indexes.
            raise FailedPreconditionError(
                f"{other} runs, but tells only a caller with credentials whether it has applied entry "
                f"{index}; use a context that has them. Nothing was changed"
            )
        elif info.applied_index >= index:
            raise FailedPreconditionError(
                f"{other} has applied entry {index}, so continue with its data. Treat {node_id} as a broker "
                f"with a lost disk, or recover {other} if it has no majority. Nothing was changed"
            )


def show(r: Reader, skip: Skip) -> dict[str, object]:
    """Print what is lost and what follows it, and return the full report."""
    row = skip.original
    ops = decode_entry(row.command)[1]
    lost = {why: MessageToString(ops[at].op, as_one_line=True) for at, why in skip.failures.items()}
    for why, text in lost.items():
        note(why)
        note(f"  this operation is lost: {text[:_SHOWN_CHARACTERS]}")
    note(f"other operations in that entry, which are kept: {len(ops) - len(lost)}")
    if later := list(_later_entries(r, row.index)):
        note("later entries are kept, but may get other offsets, or be refused without the lost operation:")
    for line in later[:_SHOWN_ENTRIES]:
        note(f"  {line}")
    if len(later) > _SHOWN_ENTRIES:
        note(f"  and {len(later) - _SHOWN_ENTRIES} more")
    return {"lost": lost, "later_entries": later, "entry_base64": base64.b64encode(row.command).decode()}


def save(path: Path, report: Mapping[str, object]) -> None:
    """Write the report durably. Only its owner may read the file, because the entry can hold records."""
    try:
        path.unlink(missing_ok=True)  # An interrupted command may have left the file.
        with open(path, "x", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
            inherit_owner(path)
            print(json.dumps(report, indent=2), file=file, flush=True)
            flush_file(file.fileno())
        flush_directory(path.parent)
    except OSError as error:
        raise StorageError(f"the entry cannot be saved: {error}. Nothing was changed") from None
    note(f"the original entry is saved in {path}; no erase reaches that file")


def _later_entries(r: Reader, skipped: int) -> Iterator[str]:
    for index in range(skipped + 1, journal.read_meta(r).last_index + 1):
        row = journal.expect(r, index)
        if row.kind == journal.EntryKind.COMMAND:
            kinds = Counter(_kind(each.op) for each in decode_entry(row.command)[1])
            yield f"entry {index}: {', '.join(f'{count} {kind}' for kind, count in kinds.items())}"


def _kind(op: log_pb2.Op) -> str:
    return op.audited.op.WhichOneof("op") or op.WhichOneof("op") or "unknown"
