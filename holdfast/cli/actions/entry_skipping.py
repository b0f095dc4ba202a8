"""Checks, shows and saves what ``holdfast recover --skip-entry`` gives up."""

from __future__ import annotations

import asyncio
import base64
import json
import os
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from holdfast.cli.actions.promotion_checks import ask_broker
from holdfast.cli.output.printing import note
from holdfast.common.flushing import flush_directory, flush_file
from holdfast.common.ownership import inherit_owner
from holdfast.errors import FailedPreconditionError, StorageError

#: The terminal shows at most this many later entries, and characters of an operation. The file is not cut.
_SHOWN_ENTRIES, _SHOWN_CHARACTERS = 20, 300


def check_others(addresses: Mapping[str, str], node_id: str, index: int) -> None:
    """Refuse to skip an entry that a reachable broker has applied, or may have applied."""
    for other in sorted(addresses.keys() - {node_id}):
        info = asyncio.run(ask_broker(other, addresses[other])) if addresses[other] else None
        if info is None:
            note(f"warning: {other} could not be asked. Check that it has not applied entry {index}")
        elif not info.last_log_index:  # A broker hides its indexes from a caller without credentials.
            raise FailedPreconditionError(
                f"{other} runs, but tells only a caller with credentials whether it has applied entry "
                f"{index}; use a context that has them. Nothing was changed"
            )
        elif info.applied_index >= index:
            raise FailedPreconditionError(
                f"{other} has applied entry {index}, so continue with its data. Treat {node_id} as a broker "
                f"with a lost disk, or recover {other} if it has no majority. Nothing was changed"
            )


def show(lost: Mapping[str, str], later: Sequence[str]) -> None:
    """Print the operations that are lost, and the entries that follow."""
    for why, text in lost.items():
        note(why)
        note(f"  this operation is lost: {text[:_SHOWN_CHARACTERS]}")
    note("any other operations of that entry are kept")
    if later:
        note("later entries are kept, but may get other offsets, or be refused without the lost operation:")
    for line in later[:_SHOWN_ENTRIES]:
        note(f"  {line}")
    if len(later) > _SHOWN_ENTRIES:
        note(f"  and {len(later) - _SHOWN_ENTRIES} more")


def save(path: Path, entry: bytes, report: Mapping[str, object]) -> None:
    """Write the report durably. Only its owner may read the file, because the entry can hold records."""
    report = {**report, "entry_base64": base64.b64encode(entry).decode()}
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
