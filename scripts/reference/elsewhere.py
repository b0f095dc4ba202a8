"""Names what the Python reference does not repeat, because another place of the manual describes it.

The docstrings stay complete, because an editor shows them without the manual. Before you list a name here,
check that the linked place has every fact of its description.
"""

from __future__ import annotations

import re

#: Maps an entry to its arguments or attributes, under the link to their descriptions.
_ITEMS = {
    "Client.allow": {"[Permissions](../../operate/permissions.md)": "action pattern"},
    "Client.create_topic": {
        "[the settings of a topic](../settings.md#topics)": (
            "retention_size idempotency_ttl priority compact_after tombstone_ttl archive_after protected"
        ),
    },
    "Client.subscribe": {"[`join`](#clientjoin)": "prefetch_bytes name give_up_after"},
    "connect": {"[Connecting](../../build/connecting.md)": "context"},
    "GroupDefinition": {
        "[Groups and order](../../build/consuming.md)": "semantics ordering",
        "[the settings of a group](../settings.md#groups)": "ack_timeout max_lease dead_letter max_retrying",
        "[the limits of a group](../limits.md#limits-of-a-group)": "max_unacked",
        "[the options of a handler](handlers.md#subscriber)": (
            "fair_by tenant_rate tenant_concurrency rate_limit on_filter_error time_basis"
        ),
    },
    "GroupDiagnosis": {"[the table of bottlenecks](../workers.md#bottlenecks)": "bottleneck"},
    "Relay": {"[how soon a row is published](../relays.md#how-soon-a-row-is-published)": "poll"},
    "Retry": {"[the settings of a group](../settings.md#groups)": "multiplier jitter"},
    "SqlAlchemyInbox": {"[`PostgresInbox`](#postgresinbox)": "consumer table now"},
    "SqliteInbox": {"[`PostgresInbox`](#postgresinbox)": "consumer table now"},
    "subscriber": {"[the guide to the inbox](../../build/exactly-once.md#inbox)": "once"},
    "Withdrawal": {"[`Erased`](#erased)": "holding_groups hidden_groups"},
}
#: Maps a class to the sentence that replaces the list of its fields or members.
FIELDS = {
    "ClientOptions": "The signature of [`connect`](#connect) has the types and the defaults.",
    "WorkerState": "The members are the [states of a worker](../workers.md#states), in upper case.",
}
#: Maps a class to its methods or properties, under the words that say where they are described.
METHODS = {
    "Membership": {
        "These methods take a record, and then work as in [Record](handlers.md#record)": (
            "extend nack park reject release"
        ),
    },
    "SqlAlchemyInbox": {
        "This method takes a session, and works as in [PostgresInbox](#postgresinbox)": "prune"
    },
    "SqliteInbox": {
        "This method takes a `sqlite3.Connection`, and works as in [PostgresInbox](#postgresinbox)": "prune"
    },
    "SqliteOutbox": {
        "These methods take a `sqlite3.Connection`, and work as in [PostgresOutbox](#postgresoutbox)": (
            "put put_many resend"
        ),
    },
    "SyncTestBus": {"These methods work as in [TestBus](#testbus), without `await`": "advance settle"},
    "TestBus": {
        "These calls work as the [client's](../python.md)": "cut group_position replay subscriber",
    },
    "TopicInfo": {
        "These properties return a [setting](../settings.md#topics) as a `timedelta` or a number of bytes, "
        "or None if it is off or was never set": (
            "archive_after compact_after idempotency_ttl max_record retention retention_size tombstone_ttl"
        ),
    },
}


def link_items(entry: str, text: str) -> str:
    """Replace the descriptions that stand elsewhere with one link, where the first of them stood."""
    for link, listed in _ITEMS.get(entry, {}).items():
        names = listed.split()
        replacement = f"\n* {', '.join(f'`{name}`' for name in names)}: see {link}."
        for name in names:
            text, count = re.subn(rf"\n\* `{name}`: .*(\n    \* .*)*", replacement, text)
            if count != 1:
                raise LookupError(f"{entry} does not describe {name!r}; correct {__file__}")
            replacement = ""
    return text
