"""Finds the log index at which a cluster was at a given time."""

from __future__ import annotations

from time import time_ns

from holdfast.backup_format.catalog import Catalog
from holdfast.backup_format.segments import read_log
from holdfast.client.model.times import Time, moment, moment_us
from holdfast.errors import StorageError


def index_at(catalog: Catalog, time: Time) -> int:
    """Return the index of the last entry that had been appended by a given time.

    Args:
        time: a datetime with a time zone, or microseconds since the Unix epoch.

    Raises:
        StorageError: the backup does not cover this time.
    """
    wanted = moment_us(time, "time", time_ns() // 1000)
    ranges = catalog.ranges()
    for found in reversed(ranges):
        if wanted < found.from_us:
            continue
        if wanted > found.until_us:
            break
        index = found.first
        # Only a few files can hold the wanted time, so the loop skips the other files.
        for segment in catalog.log():
            if segment.last <= index or segment.first > found.last or segment.first_time_us > wanted:
                continue
            if 0 < segment.last_time_us <= wanted and segment.unbroken == segment.last:
                index = segment.last
                continue
            # Times go back where an operator rewound the clock, so a later time does not end the search.
            for entry in read_log(catalog.target, [segment], index + 1, found.last):
                # An entry without a time, such as a new leader's first, is included if the one before it is.
                continues = not entry.time_us and entry.log_index == index + 1
                if continues or 0 < entry.time_us <= wanted:
                    index = entry.log_index
        return min(index, found.last)
    spans = " and ".join(f"{shown(r.from_us)} to {shown(r.until_us)}" for r in ranges[-3:])
    raise StorageError(f"the backup at {catalog.target} does not hold {shown(wanted)}; it holds {spans}")


def shown(time_us: int) -> str:
    """Format a time for a message, in UTC."""
    return moment(time_us).isoformat(timespec="milliseconds").replace("+00:00", "Z")
