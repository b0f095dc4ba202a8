"""Creates a table safely while other processes may do the same."""

from __future__ import annotations


def in_postgres(table: str, create: str, lock: int) -> str:
    """Wrap a ``CREATE TABLE IF NOT EXISTS`` in one statement that is safe in PostgreSQL.

    The plain statement fails if another session creates the table at the same time, so ``lock`` is taken
    first. It also fails for a user who may not create tables, even if the table exists.
    """
    return f"""
DO $$ BEGIN
    PERFORM pg_advisory_xact_lock({lock});
    {create};
EXCEPTION WHEN insufficient_privilege THEN
    IF to_regclass('{table}') IS NULL THEN RAISE; END IF;
END $$
"""
