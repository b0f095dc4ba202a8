"""Runs the ``holdfast`` command for the soak. A broker tells its heap, and can have a planted leak."""

from __future__ import annotations

import os
import socket
import threading
from contextlib import AbstractContextManager, nullcontext
from unittest.mock import patch

from holdfast import cli
from holdfast.chaos.soak import heap
from holdfast.cluster.raft import core
from holdfast.cluster.raft.journal import StoreJournal
from holdfast.cluster.state import saved_ops
from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.storage.port import Writer

#: A broker has the planted leak if this variable is set.
LEAK_VARIABLE = "HOLDFAST_CHAOS_LEAK"
#: The usual cache of 32 MiB fills between two backups and then empties, which would hide a smaller leak.
_LOG_CACHE_BYTES = 1 << 20
#: Each deleted group leaves rows for its undo. They usually stay for a day, and must go within the run.
_UNDO_US = 5_000_000
#: The leak keeps this share of each entry's bytes in one piece, and one small object for so many bytes.
_LEAKED_SHARE = 0.25
_BYTES_PER_LEAKED_OBJECT = 500


def _small_log_cache() -> AbstractContextManager[object]:
    """Shrink the cache of the newest log entries, which has no setting."""
    return patch.object(core, "StoreJournal", lambda store, _limit: StoreJournal(store, _LOG_CACHE_BYTES))


def _short_undos() -> AbstractContextManager[object]:
    """Let saved states expire soon. This changes a rule, so every process that applies the log needs it."""
    return patch.object(saved_ops, "KEEP_US", _UNDO_US)


def _planted_leak() -> AbstractContextManager[object]:
    """Keep some memory for each applied log entry, of both kinds that ``Heap`` counts."""
    stock = StateMachine.apply
    kept: list[object] = []

    def apply(self: StateMachine, w: Writer, index: int, entry: bytes) -> Applied:
        kept.append(bytearray(int(len(entry) * _LEAKED_SHARE)))
        kept.extend(object() for _ in range(len(entry) // _BYTES_PER_LEAKED_OBJECT))
        return stock(self, w, index, entry)

    return patch.object(StateMachine, "apply", apply)


def main() -> None:
    """Run the command. If it has a port for that, a thread answers questions about the heap."""
    if port := os.environ.get(heap.PORT_VARIABLE):
        listener = socket.create_server(("127.0.0.1", int(port)))
        threading.Thread(target=heap.answer, args=(listener,), name="heap", daemon=True).start()
    leak = _planted_leak() if LEAK_VARIABLE in os.environ else nullcontext()
    with _small_log_cache(), _short_undos(), leak:
        cli.main()


if __name__ == "__main__":
    main()
