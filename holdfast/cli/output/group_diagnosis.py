"""Shows programs what holds a group up."""

from __future__ import annotations

from typing import Any

from holdfast import GroupDiagnosis
from holdfast.text.plain_text import readable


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
        "failing_share": found.failing_share,
        "error": found.error or None,
        "paused_members": found.paused_members,
        "open_breakers": found.open_breakers,
        "held_up": found.held_up,
        "place": found.place and {"topic": topic, "partition": partition, "offset": offset},
    }
