"""Shows programs what holds a group up."""

from __future__ import annotations

from typing import Any

from holdfast import GroupDiagnosis
from holdfast.cli.output.printing import attributes
from holdfast.text.plain_text import readable


def as_dict(found: GroupDiagnosis) -> dict[str, Any]:
    """Return the JSON form of a diagnosis."""
    topic, partition, offset = found.place or (None, None, None)
    return {
        **attributes(found, "bottleneck more_workers_help lag waiting members handlers busy"),
        **attributes(found, "records_per_second seconds_per_record"),
        "name": None if found.name is None else readable(found.name),
        "failing_share": found.failing_share,
        "error": found.error or None,
        **attributes(found, "paused_members open_breakers held_up suspects stuck overdue_seconds status"),
        **attributes(found, "postponed_share seconds_since_crash"),
        "stalled_members": list(found.stalled_members),
        "holding_members": list(found.holding_members),
        "retention_used": dict(found.retention_used),
        "place": found.place and {"topic": topic, "partition": partition, "offset": offset},
    }
