"""Describes the loss of a group's records in the same way for workers, commands and the console."""

from __future__ import annotations

from datetime import UTC, datetime

from holdfast.v1 import groups_pb2

#: For one day after a group has missed records, new workers get a warning and ``doctor`` reports the loss.
_RECENT_US = 24 * 3600 * 1_000_000


def group_missed_in_words(missed: int, last_topic: str, last_at: datetime) -> str:
    """Say that records were removed before a group had settled them."""
    records = "1 record" if missed == 1 else f"{missed:,} records"
    return (
        f"missed {records}, last in {last_topic} at {last_at:%Y-%m-%d %H:%M:%S %Z}: retention, the "
        "deletion of a topic or a loss in the archive removed records that the group had not settled"
    )


def recent_loss_in_words(missed: groups_pb2.MissedRecords, now_us: int) -> str:
    """Say what a group has missed; empty if it has missed nothing recently."""
    if not missed.count or now_us - missed.last_at_us > _RECENT_US:
        return ""
    last_at = datetime.fromtimestamp(missed.last_at_us // 1_000_000, UTC)
    return group_missed_in_words(missed.count, missed.last_topic, last_at)
