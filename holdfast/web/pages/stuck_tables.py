"""Sorts a group's failed and held records into one table for each error."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from holdfast import RetryingRecord, StuckRecord
from holdfast.text.places import Place
from holdfast.web.pages.error_patterns import is_hidden, pattern_of

_MAX_TABLES = 20
#: A table shows at least this many of its records, so that an outage does not hide those of a rare error.
_MIN_ROWS = 3


@dataclass(frozen=True, slots=True)
class Row:
    """Describes one record. Only the records that the leader lists first have the details in ``stuck``."""

    place: Place
    retry: RetryingRecord | None
    stuck: StuckRecord | None = None

    @property
    def error(self) -> str:
        """Return the last error, with its traceback if that is known."""
        if self.retry is None or not self.retry.errors:
            return ""
        return self.retry.traceback or self.retry.errors[-1][1]


@dataclass(frozen=True, slots=True)
class Table:
    """Holds the first ``rows`` of the ``count`` records whose errors have one pattern.

    Attributes:
        pattern: empty for the records without an error.
        varies: the errors differ in their details.
    """

    pattern: str
    count: int
    varies: bool
    rows: list[Row]

    @property
    def is_hidden(self) -> bool:
        """Tell whether the visitor may not read the errors, so that the table may mix different ones."""
        return is_hidden(self.pattern)


def place_of(record: RetryingRecord | StuckRecord) -> Place:
    """Return a record's topic, partition and offset."""
    return record.topic, record.partition, record.offset


def tables_of(stuck: Sequence[StuckRecord], retries: Sequence[RetryingRecord]) -> list[Table]:
    """Return the tables with records of ``stuck`` first, and otherwise the largest first."""
    rows = {place_of(each): Row(place_of(each), each.retry, each) for each in stuck}
    for each in retries:
        rows.setdefault(place_of(each), Row(place_of(each), each))
    alike: dict[str, list[Row]] = {}
    for row in rows.values():
        alike.setdefault(pattern_of(row.retry) if row.retry else "", []).append(row)
    tables = [
        Table(
            pattern,
            len(found),
            any(row.error != found[0].error for row in found),
            [row for number, row in enumerate(found) if row.stuck or number < _MIN_ROWS],
        )
        for pattern, found in alike.items()
    ]
    return sorted(tables, key=lambda table: (table.rows[0].stuck is None, -table.count))[:_MAX_TABLES]
