"""The option ``--backlog``, and how limits of groups' backlogs are shown."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

import typer

from holdfast.text.durations import human_duration, parse_duration_us

if TYPE_CHECKING:
    from holdfast import BacklogLimit, GroupBacklog, TopicInfo

_HINT = "'--backlog'"
_STATES = {
    "no group": "the group does not exist, so producers are not slowed",
    "not read": "the group does not read this topic, so producers are not slowed",
    "no members": "the group has no members, so the limit stops applying after a minute",
}


def parse_backlogs(given: Iterable[str]) -> list[BacklogLimit]:
    """Return the limits that ``ledger=100000``, ``ledger=5m`` or ``ledger=100000,5m`` stand for.

    Raises:
        typer.BadParameter: one is none of these.
    """
    from holdfast import BacklogLimit

    found = []
    for text in given:
        group, equals, limits = text.partition("=")
        numbers = {"max_records": 0, "max_lag_ms": 0}
        for limit in limits.split(","):
            name = "max_records" if limit.strip().isdecimal() else "max_lag_ms"
            try:
                number = int(limit) if name == "max_records" else parse_duration_us(limit) // 1_000
            except ValueError:
                number = 0
            if not (group and equals and number) or numbers[name]:
                raise typer.BadParameter(
                    f"{text!r}: write GROUP=100000 (records), GROUP=5m (age of the oldest) or "
                    "GROUP=100000,5m; neither may be 0.",
                    param_hint=_HINT,
                )
            numbers[name] = number
        found.append(BacklogLimit(group, **numbers))
    return found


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
