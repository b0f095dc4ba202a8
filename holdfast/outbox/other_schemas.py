"""Notices events that wait in another schema of PostgreSQL, where no relay reads them.

A service that migrates one schema for each tenant gets an outbox in each of them. ``put`` then follows the
request's ``search_path``, while the relay reads only the outbox of its own.
"""

from __future__ import annotations

import logging
import re
from typing import Any

from holdfast.client.handlers.definition.classify import describe
from holdfast.common.log_limit import LogLimit
from holdfast.outbox.rows import Rows

logger = logging.getLogger(__name__)


class OtherSchemas:
    """Watches the tables that have the name of a relay's outbox."""

    def __init__(self, outbox: Rows) -> None:
        self._outbox = outbox
        #: The schemas that had no relay at the last look, each with the id of its oldest row.
        self._waiting: set[tuple[str, int]] = set()
        self._warnings = LogLimit(1, seconds=600)

    def look(self, connection: Any, now: float) -> None:
        """Warn of rows that have waited since the last look. At one look, a relay may just be restarting."""
        table = self._outbox.table
        try:
            before, self._waiting = self._waiting, self._oldest_rows(connection)
        except Exception as error:  # noqa: BLE001  (publishing must not depend on other schemas)
            connection.rollback()
            if self._warnings.allows(now):
                logger.warning("outbox %s: cannot look into other schemas: %s", table, describe(error))
            return
        if (stuck := before & self._waiting) and self._warnings.allows(now):
            text = (
                "outbox %s: the table of this name has rows and no relay in other schemas: %s. Run a relay "
                "for each of them. If they belong to tenants, see docs/reference/relays.md#the-tables"
            )
            logger.warning(text, table, ", ".join(repr(schema) for schema, _ in sorted(stuck)))

    def _oldest_rows(self, connection: Any) -> set[tuple[str, int]]:
        def select(text: str) -> list[Any]:
            rows = self._outbox._query(connection, text, {})
            connection.commit()
            return [value for (value,) in rows]

        if not (namesakes := self._outbox._dialect(connection).namesakes):
            return set()
        name = self._outbox.table.rpartition(".")[2]
        return {
            (schema, oldest)
            for schema in select(namesakes)
            for oldest in select(f"SELECT id FROM {_quoted(schema)}.{name} ORDER BY id LIMIT 1")
        }


def _quoted(name: str) -> str:
    """Quote a name with Unicode escapes, because drivers take ``:`` and ``%`` for parameters."""
    return 'U&"' + re.sub(r"\W", lambda found: f"\\+{ord(found[0]):06X}", name) + '"'
