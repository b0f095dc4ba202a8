"""Judges compaction: what is read of a compacted partition, against a twin that keeps every record."""

from __future__ import annotations

from holdfast.chaos.checker.compaction_events import (
    CompactedLag,
    CompactedRead,
    Keyed,
    TwinAtRest,
    ValueWritten,
)
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View


def check(view: View, findings: Findings) -> None:
    """Compare every read of the compacted partition with the twin."""
    for twin in view.of(TwinAtRest):
        values = {record.value for record in twin.records}
        for written in view.of(ValueWritten):
            if written.value not in values:
                findings.add("compact-lost", f"{written.value!r} was confirmed, and the twin lacks it")
        successors = _successors(twin.records)
        for read in view.of(CompactedRead):
            _check_unchanged(twin, read, findings)
            _check_missing(twin, successors, read, findings)
            _check_left(twin, successors, read, findings)
        for lag in view.of(CompactedLag):
            if lag.records and twin.skew_us is not None:
                findings.add("compact-stuck", f"the group of the compacted topic stays {lag.records} behind")


def _successors(records: list[Keyed]) -> dict[int, Keyed]:
    """Map the offset of each superseded record to the next record of its key."""
    latest: dict[str, int] = {}
    found: dict[int, Keyed] = {}
    for record in records:
        if record.key in latest:
            found[latest[record.key]] = record
        if record.key:
            latest[record.key] = record.offset
    return found


def _check_unchanged(twin: TwinAtRest, read: CompactedRead, findings: Findings) -> None:
    appended = {record.offset: record for record in twin.records}
    for record in read.records:
        if appended.get(record.offset) != record:
            findings.add("compact-changed", f"{read.reader} got {record}, not {appended.get(record.offset)}")


def _check_missing(
    twin: TwinAtRest, successors: dict[int, Keyed], read: CompactedRead, findings: Findings
) -> None:
    """Check that compaction was allowed to remove each record that a read lacks."""
    got = {record.offset for record in read.records}
    keys = {record.key for record in read.records if record.value}
    for record in twin.records[: read.end]:
        if record.offset in got:
            continue
        successor, is_tombstone = successors.get(record.offset), bool(record.key) and not record.value
        if successor is None and not is_tombstone:
            findings.add("compact-lost", f"{read.reader} lacks {record}, which nothing has superseded")
        if twin.skew_us is None:
            continue
        times = [] if successor is None else [successor.appended_us + twin.compact_after_us]
        if is_tombstone:
            times.append(record.appended_us + twin.compact_after_us + twin.tombstone_ttl_us)
        if times and (early_us := min(times) - twin.skew_us - read.ended_us) > 0:
            findings.add("compact-early", f"{read.reader} lacks {record}, {early_us} µs before it may go")
        is_quick = read.ended_us - read.began_us + 2 * twin.skew_us < twin.tombstone_ttl_us
        if is_tombstone and successor is None and is_quick and record.key in keys:
            findings.add("compact-revived", f"{read.reader} got a value of a key that {record} has deleted")


def _check_left(
    twin: TwinAtRest, successors: dict[int, Keyed], read: CompactedRead, findings: Findings
) -> None:
    """Check that no record is back, or still there, after a pass that had to remove it."""
    if not read.compacted_us or twin.skew_us is None:
        return
    for record in read.records:
        successor = successors.get(record.offset)
        # A record that waits for its commit already has an append time, but a pass cannot see it yet.
        if successor is None or successor.offset >= read.compacted_end:
            continue
        if successor.appended_us + twin.compact_after_us + twin.skew_us < read.compacted_us:
            findings.add("compact-revived", f"{read.reader} got {record} after a pass that removes it")
