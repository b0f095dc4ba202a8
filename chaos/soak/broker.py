"""Runs the ``holdfast`` command for a broker of the soak: it tells its heap, and can have a planted leak."""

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
from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.storage.port import Writer

#: A broker has the planted leak if this variable is set.
LEAK_VARIABLE = "HOLDFAST_CHAOS_LEAK"
#: The usual cache of 32 MiB fills between two backups and then empties, which would hide a smaller leak.
_LOG_CACHE_BYTES = 1 << 20
#: The leak keeps this share of each entry's bytes in one piece, and one small object for so many bytes.
_LEAKED_SHARE = 0.25
_BYTES_PER_LEAKED_OBJECT = 500


def _small_log_cache() -> AbstractContextManager[object]:
    """Shrink the cache of the newest log entries, which has no setting."""
    return patch.object(core, "StoreJournal", lambda store, _limit: StoreJournal(store, _LOG_CACHE_BYTES))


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
    """Answer questions about the heap in a thread, and run the command."""
    listener = socket.create_server(("127.0.0.1", int(os.environ[heap.PORT_VARIABLE])))
    threading.Thread(target=heap.answer, args=(listener,), name="heap", daemon=True).start()
    with _small_log_cache(), _planted_leak() if LEAK_VARIABLE in os.environ else nullcontext():
        cli.main()


if __name__ == "__main__":
    main()
