"""Names what the Python reference omits.

Other parts of the package use these names, or they are the former names of arguments. They keep working, but
programs do not need them.
"""

from __future__ import annotations

from fnmatch import fnmatchcase

_MEMBER = (
    "abandon absent_topics by_place check_ack compacted_topics consumed definition "
    "failure fence give_back handle_among hear holds in_order is_outdated is_overdue lease let_go "
    "max_lease_ms release_waiting report_abandoned report_late_call "
    "session settle settled_before subscription take_one "
    "wait_for_leases"
)

#: Maps a pattern of classes or functions to their internal methods or arguments.
INTERNALS = {
    "*": "message to_message",
    "*Inbox": "is_new mark pruned",
    "*Membership": _MEMBER,
    "Database": "backlog close count_failed database finish lock row take",
    "*Outbox": "backlog close finish lock row take",
    "*Subscription": _MEMBER,
    "Batch": "by_append_time select",
    "*Client": "seek_effects",
    "Condition": "evaluate* needing_headers test",
    "FailedPlaces": "as_of_us by_partition extend places",
    "GroupDefinition": "both_ends_in_words fate_of_filter_errors",
    "Handler": "parts redefines shapes",
    "Table": "progress",
    "VirtualClock": "due polling sleeps waiting wall_us",
    "change_topic": "*_ms *_bytes",
    "create_topic": "*_ms *_bytes",
    "subscribe": "initial",
    "subscriber": "on_made",
}


def is_internal(owner: str, name: str) -> bool:
    """Tell whether the reference omits a method of a class, or an argument of a function."""
    return any(
        fnmatchcase(owner, owners) and fnmatchcase(name, pattern)
        for owners, patterns in INTERNALS.items()
        for pattern in patterns.split()
    )
