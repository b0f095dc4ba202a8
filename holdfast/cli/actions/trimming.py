"""Finds what narrower limits of a topic would delete."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import holdfast
from holdfast.operations.seek_preview import first_offset
from holdfast.text.sizes import human_bytes


async def lost_by(bus: holdfast.Client, name: str, changes: dict[str, int], timeout: float) -> str:
    """Describe the records that a topic would lose by new limits; empty: none.

    Args:
        changes: the new limits, by the names that ``Client.change_topic`` has for them.
    """
    topic = await bus.topic(name, timeout=timeout)
    retention_ms, size = changes.get("retention_ms", 0), changes.get("retention_bytes", 0)
    lost = []
    if retention_ms and (not topic.retention_ms or retention_ms < topic.retention_ms):
        kept_from = datetime.now(UTC) - timedelta(milliseconds=retention_ms)
        older = [await _appended_before(bus, name, part, kept_from) for part in topic.partition_info]
        if any(older):
            lost.append(f"{sum(older):,} records that are older")
    larger = [part for part in topic.partition_info if size and part.bytes > size]
    if larger:
        excess = sum(part.bytes - size for part in larger)
        lost.append(f"the oldest {human_bytes(excess)} of {len(larger)} partitions")
    if changes.get("compact_after_ms") and not topic.compact_after_ms:
        records = sum(part.records for part in topic.partition_info)
        if records:
            lost.append(f"all but the latest record of each key, among {records:,} records")
    return " and ".join(lost)


async def _appended_before(
    bus: holdfast.Client, topic: str, part: holdfast.PartitionInfo, time: datetime
) -> int:
    """Count the records of a partition that were appended before a time, or give an upper bound."""
    if part.start_offset == part.end_offset:
        return 0
    # Records that are gone already do not matter to a trim.
    batches = bus.replay_batches(
        topic, start=time, partitions=[part.partition], time_basis="append", on_missed=lambda _: None
    )
    return min(part.records, await first_offset(batches, part.end_offset) - part.start_offset)
