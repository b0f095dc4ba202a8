"""Runs the statements of the inbox on Django's connections."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TypeVar

from django.db import connections

from holdfast import Record
from holdfast.inbox.marks import Marks
from holdfast.inbox.statements import Statements, Steps, for_postgres, for_sqlite, run
from holdfast.integrations.django.database import execute
from holdfast.integrations.django.project import database_alias

_T = TypeVar("_T")


class Inbox(Marks):
    """Keeps a group's inbox in the project's database."""

    def __init__(self, group: str) -> None:
        super().__init__(group)
        self.alias = database_alias()
        is_sqlite = connections[self.alias].vendor == "sqlite"
        self._sql: Statements = (for_sqlite if is_sqlite else for_postgres)(self.table)

    def begin(self, record: Record) -> bool:
        """Mark a record as handled in the current transaction. Return False if it was handled before."""
        return self._run(self._beginning(self._sql, record))

    def prune(self, offsets: Mapping[tuple[str, int], int]) -> None:
        """Delete the old marks below the group's offsets."""
        self._run(self._pruning(self._sql, list(self.pruned(offsets, None))))

    def _run(self, steps: Steps[_T]) -> _T:
        change = partial(execute, connections[self.alias])
        return run(steps, lambda *given: change(*given)[0][0], change)
