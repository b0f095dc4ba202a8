"""Compares the rows that replicas write for each entry, without relying on the brokers' own hashes."""

from __future__ import annotations

from typing import cast

from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.storage.port import Table, Writer
from holdfast.storage.views import View

#: These tables say what each broker keeps of the log, which may differ, or hold the hash itself.
LOCAL = (Table.META, Table.JOURNAL, Table.CLUSTER)

_Rows = dict[tuple[Table, bytes], bytes | None]


class Writes:
    """Holds the rows that the first replica has written for each entry.

    Attributes:
        differing: the log indexes of the entries for which another replica has written other rows.
    """

    def __init__(self) -> None:
        self.differing: set[int] = set()
        self._first: dict[int, _Rows] = {}

    def note(self, index: int, rows: _Rows) -> None:
        """Compare a replica's rows for one entry. The value None stands for a deletion."""
        shared = {place: value for place, value in rows.items() if place[0] not in LOCAL}
        if self._first.setdefault(index, shared) != shared:
            self.differing.add(index)


class NotingMachine(StateMachine):
    """Applies entries, and tells ``writes`` the rows of each."""

    def __init__(self, writes: Writes) -> None:
        super().__init__()
        self._writes = writes

    def apply(self, w: Writer, index: int, entry: bytes) -> Applied:
        noting = _NotingWriter(w)
        applied = super().apply(cast(Writer, noting), index, entry)
        self._writes.note(index, noting.rows)
        return applied


class _NotingWriter(View):
    def __init__(self, w: Writer) -> None:
        super().__init__(w, None, None)
        self._w = w
        self.rows: _Rows = {}

    def put(self, table: Table, key: bytes, value: bytes) -> None:
        self.rows[table, key] = value
        self._w.put(table, key, value)

    def append(self, table: Table, key: bytes, value: bytes) -> None:
        self.rows[table, key] = value
        self._w.append(table, key, value)

    def delete(self, table: Table, key: bytes) -> bool:
        self.rows[table, key] = None
        return self._w.delete(table, key)
