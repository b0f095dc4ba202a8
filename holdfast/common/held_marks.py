"""Holds what workers, brokers and ``doctor`` share about an inbox's mark that another transaction holds."""

#: A worker parks such a record with this error, by which brokers tell it from a planned wait. Workers of
#: 1.4 and stored retries have the same text, so it must not change.
HELD_MARK = "another transaction holds its mark in the inbox"
#: The record counts as stuck this many seconds after its first parking.
STUCK_SECONDS = 60
#: The query names no table, because an inbox may have any name.
ADVICE = (
    "A transaction of a frozen or lost worker holds its mark in the inbox. Connect to PostgreSQL with the "
    "workers' role, and list the open transactions, oldest first: `SELECT pid, xact_start, client_addr, "
    "state, query FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND datname = current_database() "
    "ORDER BY xact_start`. End that worker's transaction with `SELECT pg_terminate_backend(PID)`. The record "
    "then goes on by itself."
)
