"""What holds a group up, in words and for programs."""

from __future__ import annotations

from typing import Any

from holdfast.cli.output import human_duration, readable
from holdfast.client.model.group_diagnosis import GroupDiagnosis
from holdfast.client.model.groups import GroupDefinition


def as_dict(found: GroupDiagnosis) -> dict[str, Any]:
    """A diagnosis for programs."""
    topic, partition, offset = found.place or (None, None, None)
    return {
        "bottleneck": found.bottleneck,
        "more_workers_help": found.more_workers_help,
        "lag": found.lag,
        "waiting": found.waiting,
        "members": found.members,
        "handlers": found.handlers,
        "busy": found.busy,
        "records_per_second": found.records_per_second,
        "seconds_per_record": found.seconds_per_record,
        "name": None if found.name is None else readable(found.name),
        "held_up": found.held_up,
        "place": found.place and {"topic": topic, "partition": partition, "offset": offset},
    }


def in_words(found: GroupDiagnosis, definition: GroupDefinition | None) -> str:
    """Say whether more workers would help, or what else the group waits for."""
    cause = _cause(found, definition)
    if found.bottleneck in ("none", "no members"):
        return cause
    if found.bottleneck == "workers":
        cause = f"more workers would help: {cause}"
    elif found.bottleneck != "unknown":
        cause = f"more workers would not help: {cause}"
    return cause + _pace(found)


def _cause(found: GroupDiagnosis, definition: GroupDefinition | None) -> str:
    waiting, held_up = _records(found.waiting), _records(found.held_up)
    name = _name(found, definition)
    topic, partition, offset = found.place or ("", 0, 0)
    wait = "waits" if found.waiting == 1 else "wait"
    match found.bottleneck:
        case "none":
            return "no record waits for a worker"
        case "no members":
            return f"{waiting} {wait}, and the group has no members: start a worker"
        case "workers":
            most = f", most of them of {name}" if found.name is not None else ""
            return f"all are busy ({found.busy:,} of {found.handlers:,} handlers), and {waiting} {wait}{most}"
        case "partitions":
            return (
                f"each partition that is behind has a member to itself, {topic}/{partition} most of all; "
                "more partitions or ordering by key share the work out further"
            )
        case "key":
            return f"of {waiting} about {found.held_up:,} are of {name}, and are handled one after the other"
        case "tenant limit":
            return f"{held_up} of {name} wait for the group's limits"
        case "record":
            return (
                f"{held_up} or more wait for {topic}/{partition}@{offset}, which failed, is parked or takes "
                f"long; see holdfast group retries {found.group}"
            )
        case "resting":
            return f"{waiting} {wait}, but members ask for none: they are paused, or a breaker is open"
        case "delivery":
            return f"{waiting} are on their way to free handlers; if it stays so, brokers or network are slow"
    return (
        f"{waiting} {wait}; the broker is of a later release, and names a cause that this one does not know"
    )


def _name(found: GroupDiagnosis, definition: GroupDefinition | None) -> str:
    by = None if definition is None else definition.fair_by
    if found.bottleneck == "key" or not by or by == "key":
        return f"key {readable(found.name or b'')}"
    return f"tenant {readable(found.name)}" if found.name else f"no tenant (without header {by})"


def _pace(found: GroupDiagnosis) -> str:
    if found.records_per_second is None:
        return ""
    rate = found.records_per_second
    pace = f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
    took = "" if found.seconds_per_record is None else f", {_duration(found.seconds_per_record)} for each"
    left = found.lag / rate
    if found.bottleneck == "key":
        left = max(left, found.held_up * (found.seconds_per_record or 0.0))
    return f"; {pace} records are handled in a second{took}: {_duration(left)} for those that are there"


def _duration(seconds: float) -> str:
    if seconds >= 120:
        return f"{seconds / 60:,.0f} min"
    return f"{seconds:.0f} s" if seconds >= 10 else human_duration(max(1, round(seconds * 1000)))


def _records(count: int) -> str:
    return f"{count:,} record{'' if count == 1 else 's'}"
