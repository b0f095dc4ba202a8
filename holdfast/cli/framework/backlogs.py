"""Shows the backlog limits of a topic."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from holdfast.text.durations import human_duration

if TYPE_CHECKING:
    from holdfast import GroupBacklog, TopicInfo

_STATES = {
    "no group": "the group does not exist, so producers are not slowed",
    "not read": "the group does not read this topic, so producers are not slowed",
    "no members": "the group has no members, so the limit stops applying after a minute",
}


def limits_as_dicts(topic: TopicInfo) -> list[dict[str, Any]]:
    """Return a topic's limits as JSON has them, with what is used of them where that is known."""
    used = {each.group: each for each in topic.backlogs}
    found = []
    for limit in topic.backlog:
        shown: dict[str, Any] = {
            "group": limit.group,
            "max_records": limit.max_records or None,
            "max_lag_ms": limit.max_lag_ms or None,
        }
        now = used.get(limit.group)
        if now is not None:
            shown |= {"state": now.state, "records": now.records, "lag_ms": now.lag_ms, "used": now.used}
        found.append(shown)
    return found


def describe_limits(topic: TopicInfo) -> Iterator[str]:
    """Yield a line for each limit of a topic."""
    used = {each.group: each for each in topic.backlogs}
    for limit in topic.backlog:
        most = [f"{limit.max_records:,} records"] if limit.max_records else []
        if limit.max_lag_ms:
            most.append(human_duration(limit.max_lag_ms))
        line = f"producers wait when group {limit.group} is {' or '.join(most)} behind"
        now = used.get(limit.group)
        yield line if now is None else f"{line}: {_now(now)}"


def _now(backlog: GroupBacklog) -> str:
    if backlog.state in _STATES:
        return _STATES[backlog.state]
    effect = "refused" if backlog.used >= 1 else "slowed down" if backlog.used >= 0.5 else "not held up"
    seconds = f"{backlog.lag_ms / 1_000:.1f} s"
    return f"{backlog.records:,} records and {seconds} now, {backlog.used:.0%} used, producers are {effect}"
