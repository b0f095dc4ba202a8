"""Says what a protected topic refuses. These are replicated rules, which commands also check in advance."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from holdfast.errors import FailedPreconditionError
from holdfast.settings.losses import tightens
from holdfast.text.shell import command

#: A lower value of one of these limits removes records. With 0, the limit is off.
_GUARDED = {
    "retention_ms": "get a shorter retention",
    "retention_bytes": "get a smaller size limit",
    "compact_after_ms": "be compacted, or be compacted sooner",
}


def unprotect_command(topic: str) -> str:
    """Return the command that removes a topic's protection."""
    return command("topic update", topic, no_protected=True)


def check_deletion(name: str, present: Any) -> None:
    """Refuse to delete a topic whose ``TopicLimits`` or ``TopicInfo`` says that it is protected."""
    if present.protected:
        raise _refusal(name, "be deleted")


def check_change(name: str, present: Any, wanted: Mapping[str, Any]) -> None:
    """Refuse limits that remove records of a protected topic, even if the same change ends the protection."""
    for limit, harm in _GUARDED.items():
        if present.protected and tightens(getattr(present, limit), wanted.get(limit, 0)):
            raise _refusal(name, harm, field=f"limits.{limit}")


def _refusal(name: str, harm: str, **facts: str) -> FailedPreconditionError:
    return FailedPreconditionError(
        f"topic {name!r} is protected, so it cannot {harm}. If you mean it, first remove the protection in a "
        f"separate change: `{unprotect_command(name)}`",
        metadata={"topic": name, **facts},
    )
