"""Changes restored data by the rules of the state machine."""

from __future__ import annotations

from holdfast.cluster.commands import encode_entry
from holdfast.cluster.configuration import Configuration, Member, applied_level
from holdfast.cluster.levels import level
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import StorageError
from holdfast.storage import configuration, journal
from holdfast.storage.port import Store
from holdfast.v1 import log_pb2


class OfflineLog:
    """Appends entries to the log of a store that no broker uses, and applies them at once."""

    def __init__(self, store: Store, time_us: int) -> None:
        self._store, self._time_us = store, time_us

    def raise_level(self, needed: int, node_id: str) -> None:
        """Move data from before an upgrade to the feature level that an operation needs."""
        w = self._store.writer()
        if applied_level(w) < needed:
            content = Configuration((Member(node_id),), needed, level(needed).release).encode()
            index = journal.read_meta(w).applied_index
            configuration.write_applied(w, configuration.StoredConfiguration(index, content))

    def apply(self, framed: bytes) -> log_pb2.OpResult:
        """Append and apply one operation, and return its result.

        Raises:
            StorageError: the state machine refused it.
        """
        w, entry = self._store.writer(), encode_entry(self._time_us, [framed])
        meta = journal.read_meta(w)
        index = meta.last_index + 1
        journal.append(w, index, meta.term, journal.EntryKind.COMMAND, entry)
        (result,) = StateMachine().apply(w, index, entry).results
        if result.HasField("error"):
            raise StorageError(f"a change cannot be applied to the restored data: {result.error.message}")
        journal.set_commit(w, index)
        journal.set_applied(w, index)
        self._store.commit()
        return result
