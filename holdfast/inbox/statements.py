"""Holds the SQL of an inbox. ``marks`` explains the rules, and puts the statements in order."""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from typing import Any, NamedTuple, TypeAlias, TypeVar, cast

from holdfast.database import tables

_T = TypeVar("_T")
#: A generator that yields SQL statements with their parameters, so that all drivers share one logic. It is
#: sent the value that a query selects, or the number of rows that another statement changes. A
#: statement's error is thrown into it.
Steps: TypeAlias = Generator[tuple[str, Mapping[str, Any]], Any, _T]

#: The id of the advisory lock that is held while the table is created.
_LOCK = 0x686F6C64666173

# The append time is part of the key, because a topic that was created again reuses offsets, while dead
# letters of the old topic may still be redriven.
_CREATE = """
CREATE TABLE IF NOT EXISTS {table} (
    consumer text NOT NULL,
    topic text NOT NULL,
    part integer NOT NULL,
    off bigint NOT NULL,
    append_us bigint NOT NULL,
    at {time} NOT NULL,
    PRIMARY KEY (consumer, topic, part, off, append_us)
)
"""

_INSERT = "INSERT INTO {table} (consumer, topic, part, off, append_us, at)"
_UNLESS_THERE = "ON CONFLICT (consumer, topic, part, off, append_us) DO NOTHING"
_MARK = "consumer = :consumer AND topic = :topic AND part = :part AND off = :off AND append_us = :append_us"
_HORIZONS = """{table} AS horizon
WHERE horizon.consumer = :consumer AND horizon.topic = :topic AND horizon.part = -1 - CAST(:part AS integer)
"""
_COVERING = _HORIZONS + "AND horizon.off >= :off AND horizon.append_us >= :append_us"
_NEW_MARK = """
CAST(:consumer AS text), CAST(:topic AS text), CAST(:part AS integer), CAST(:off AS bigint),
CAST(:append_us AS bigint), {now}
"""

# The statement also reads the table, because ON CONFLICT alone would miss a mark that a concurrent prune
# deletes. The read sees either the mark or its horizon (the row that records how far marks were pruned). At
# SERIALIZABLE, the read would conflict with unrelated inserts, so a record too young to be pruned skips it.
_BEGIN = f"""
{_INSERT} SELECT {_NEW_MARK} {{source}}
WHERE CASE WHEN :is_young AND {{is_serializable}} THEN 1 = 1 ELSE
    NOT EXISTS (SELECT 1 FROM {{table}} WHERE {_MARK}) AND NOT EXISTS (SELECT 1 FROM {_COVERING})
END
{_UNLESS_THERE}
"""
# Without WHERE, SQLite could take ON for the start of a join's condition.
_MARK_ORIGIN = f"{_INSERT} SELECT {_NEW_MARK} {{source}} WHERE 1 = 1 {_UNLESS_THERE}"
# Limits an insert's wait for a lock, without a further round trip. PostgreSQL reads `lock_timeout` when a
# wait begins. Each part reads the part before it, which fixes their order: save the setting, change it,
# insert, and restore it. The changes are local to the transaction, so a pooler's other clients never see
# them. The limit stays below `statement_timeout`, whose error would not name a lock as its cause.
_LIMITED = """WITH saved AS (SELECT current_setting('lock_timeout') AS setting),
limited AS (
    SELECT set_config('lock_timeout', CAST(LEAST(CAST(:wait_ms AS integer), NULLIF(CAST(ceil(
        500 * extract(epoch FROM CAST(current_setting('statement_timeout') AS interval))
    ) AS integer), 0)) AS text), true) FROM saved
),
done AS ({insert} RETURNING 1)
SELECT count(*), set_config('lock_timeout', (SELECT setting FROM saved), true) FROM done
"""
_REFUSING = f"SELECT max(off) FROM {_COVERING} AND NOT EXISTS (SELECT 1 FROM {{table}} WHERE {_MARK})"
# Looks for the mark of a redriven record's original. The original's append time is unknown, so `append_us` is
# a lower bound. A negative result means that a horizon covers the original. With OR in place of UNION ALL,
# both databases would read all marks of the topic.
_OF_ORIGINAL = f"""SELECT max(part) FROM (
    SELECT part FROM {{table}}
    WHERE consumer = :consumer AND topic = :topic AND part = :part AND off = :off AND append_us >= :append_us
    UNION ALL SELECT part FROM {_COVERING}
) AS known
"""

_OLD = "consumer = :consumer AND topic = :topic AND part = :part AND off < :floor AND at <= {past}"
_ADD_HORIZON = f"""
{_INSERT} SELECT consumer, topic, -1 - part, max(off), max(append_us), {{now}}
FROM {{table}} WHERE {_OLD} GROUP BY consumer, topic, part {_UNLESS_THERE}
"""
# Several horizons of a partition can remain, because a recreated topic has lower offsets with later times.
_DROP_HORIZONS = f"""
DELETE FROM {{table}} AS passed
WHERE consumer = :consumer AND topic = :topic AND part = -1 - CAST(:part AS integer) AND EXISTS (
    SELECT 1 FROM {_HORIZONS} AND horizon.off >= passed.off AND horizon.append_us >= passed.append_us
    AND (horizon.off > passed.off OR horizon.append_us > passed.append_us)
)
"""
# Only marks that a stored horizon covers are deleted, even if more marks have grown old since.
_PRUNE = f"""
DELETE FROM {{table}} AS mark WHERE {_OLD} AND EXISTS (
    SELECT 1 FROM {_HORIZONS} AND horizon.off >= mark.off AND horizon.append_us >= mark.append_us
)
"""
# If the mark was pruned, a horizon may stand at its place.
_FORGET = """
DELETE FROM {table} WHERE consumer = :consumer AND topic = :topic
AND part IN (:part, -1 - CAST(:part AS integer)) AND off = :off AND append_us = :append_us
"""
_INSERTS = (_BEGIN, _MARK_ORIGIN)
_STEPS = (*_INSERTS, _REFUSING, _OF_ORIGINAL, _ADD_HORIZON, _DROP_HORIZONS, _PRUNE, _FORGET)


class Statements(NamedTuple):
    """Holds the SQL statements for one kind of database. Parameters are written ``:name``."""

    create: str
    begin: str
    mark_origin: str
    refusing: str
    of_original: str
    add_horizon: str
    drop_horizons: str
    prune: str
    forget: str
    #: These two also take ``wait_ms``. SQLite ignores it, because there one writer blocks all others anyway.
    begin_limited: str
    mark_origin_limited: str


def for_postgres(table: str) -> Statements:
    create = _CREATE.format(table=table, time="timestamptz")
    now, past = "clock_timestamp()", "clock_timestamp() - make_interval(secs => :keep)"
    level = "current_setting('transaction_isolation') = 'serializable'"
    words = {"table": table, "now": now, "past": past, "is_serializable": level}
    steps = (text.format(source="", **words) for text in _STEPS)
    limited = (_LIMITED.format(insert=text.format(source="FROM limited", **words)) for text in _INSERTS)
    return Statements(tables.in_postgres(table, create, _LOCK), *steps, *limited)


def for_sqlite(table: str) -> Statements:
    # Marks keep milliseconds, so that a repair can tell those of a deploy from those just before it. The
    # column takes fractions although its type is integer. `unixepoch('subsec')` would need SQLite 3.42.
    now = "round((julianday('now') - 2440587.5) * 86400, 3)"
    words = {"table": table, "now": now, "past": f"{now} - :keep", "is_serializable": "0", "source": ""}
    steps = (text.format(**words) for text in (*_STEPS, *_INSERTS))
    return Statements(_CREATE.format(table=table, time="integer"), *steps)


def is_query(text: str) -> bool:
    """Tell whether a statement selects its result."""
    return text.startswith(("SELECT", "WITH"))


def run(steps: Steps[_T], query: Callable[[str, Any], Any], change: Callable[[str, Any], int]) -> _T:
    """Execute the steps with a synchronous driver's two functions, and return their result."""
    try:
        text, values = next(steps)
        while True:
            try:
                answer = (query if is_query(text) else change)(text, values)
            except Exception as error:  # noqa: BLE001  (the steps raise it, or its replacement)
                text, values = steps.throw(error)
            else:
                text, values = steps.send(answer)
    except StopIteration as end:
        return cast("_T", end.value)
