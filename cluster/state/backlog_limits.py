"""Checks and encodes the limits on how far groups may fall behind in a topic."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache

import msgspec

from holdfast.cluster.names import check_name
from holdfast.errors import InvalidArgumentError
from holdfast.v1 import topics_pb2

_LONGEST_LAG_MS = 31 * 86_400_000
#: The highest allowed limit. No cluster can hold this many records, and a float represents it exactly.
_MOST_RECORDS = 1 << 53
_FIELD = "limits.backlog"


class BacklogLimit(msgspec.Struct, frozen=True):
    """Holds one group's limits. One of the two may be 0, which means no limit."""

    group: str
    max_records: int
    max_lag_ms: int

    def used(self, records: int, lag_ms: float) -> float:
        """Return the used fraction of the record limit or of the lag limit, whichever is greater."""
        of_records = records / self.max_records if self.max_records else 0.0
        return max(of_records, lag_ms / self.max_lag_ms if self.max_lag_ms else 0.0)


def check(wanted: Sequence[topics_pb2.BacklogLimit], most: int) -> None:
    """Check a topic's new backlog limits. The groups need not exist, as they may be created later.

    Raises:
        InvalidArgumentError: there are too many limits, a group is named twice, or a limit is invalid.
    """
    if len(wanted) > most:
        raise _invalid(f"backlog limits for {len(wanted)} groups; at most {most} are allowed")
    seen: set[str] = set()
    for each in wanted:
        group = check_name(each.group, what="group", field=_FIELD)
        if group in seen:
            raise _invalid(f"two backlog limits for group {group!r}; give one with records and time")
        seen.add(group)
        if not (each.max_records or each.max_lag_ms):
            raise _invalid(
                f"the backlog limit of group {group!r} is 0, which would refuse every publish; give a "
                "number of records or a time, or leave the group out"
            )
        if each.max_records > _MOST_RECORDS:
            raise _invalid(f"a backlog of {each.max_records} records; at most {_MOST_RECORDS} are allowed")
        if not 0 <= each.max_lag_ms <= _LONGEST_LAG_MS:
            raise _invalid(f"max_lag_ms {each.max_lag_ms}: 0 to {_LONGEST_LAG_MS}, which is 31 days")


def to_stored(wanted: Iterable[topics_pb2.BacklogLimit]) -> bytes:
    """Encode checked limits for a topic's row. Without limits, the result is empty."""
    # Copy field by field, so that fields of later feature levels are not stored.
    kept = [(each.group, each.max_records, each.max_lag_ms) for each in wanted]
    message = topics_pb2.TopicLimits()
    for group, max_records, max_lag_ms in sorted(kept):
        message.backlog.add(group=group, max_records=max_records, max_lag_ms=max_lag_ms)
    return message.SerializeToString(deterministic=True)


@lru_cache(maxsize=1_024)
def from_stored(stored: bytes) -> tuple[BacklogLimit, ...]:
    """Return the limits that a topic's row has, by group."""
    return tuple(BacklogLimit(each.group, each.max_records, each.max_lag_ms) for each in to_messages(stored))


def to_messages(stored: bytes) -> Sequence[topics_pb2.BacklogLimit]:
    """Return the limits in a topic's row as protobuf messages."""
    return topics_pb2.TopicLimits.FromString(stored).backlog if stored else ()


def _invalid(message: str) -> InvalidArgumentError:
    return InvalidArgumentError(message, metadata={"field": _FIELD})
