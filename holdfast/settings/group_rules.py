"""Holds the rules by which one setting of a group depends on another.

A definition here is any object with the attributes of ``GroupDefinition``, which a leaf must not import.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from holdfast.settings.groups import DEFAULT_UNACKED, GROUP_SETTINGS, MAX_UNACKED, MAX_UNACKED_FAR


def unacked_limits(definition: Any) -> tuple[int, int]:
    """Return the default and the maximum of a definition's ``max_unacked``."""
    reads_far = definition.fair_by or definition.where
    return (MAX_UNACKED_FAR, MAX_UNACKED_FAR) if reads_far else (DEFAULT_UNACKED, MAX_UNACKED)


def max_unacked_after(old: Any, new: Any) -> int:
    """Return ``max_unacked`` after a change that does not name it. A chosen limit stays if it is allowed."""
    default, maximum = unacked_limits(new)
    was_default = old.max_unacked == unacked_limits(old)[0]
    return default if was_default else min(old.max_unacked, maximum)


def with_changes(definition: Any, changes: Mapping[str, Any]) -> Any:
    """Return a ``GroupDefinition`` with new values, by the names of their settings, and what follows."""
    retry = {name.removeprefix("retry."): value for name, value in changes.items() if "." in name}
    fields = {name: value for name, value in changes.items() if "." not in name}
    if "fair_by" in fields and not fields["fair_by"]:
        fields = {"tenant_rate": None, "tenant_concurrency": None} | fields
    new = replace(definition, retry=replace(definition.retry, **retry), **fields)
    if "max_unacked" in fields or definition.max_unacked is None:
        return new
    limit = max_unacked_after(definition, new)
    return new if limit == new.max_unacked else replace(new, max_unacked=limit)


def split_backoff(text: str) -> dict[str, str]:
    """Return the texts of the two settings for which a range such as ``1s..60s``, or one delay, stands."""
    first, _, longest = text.partition("..")
    return {"retry.initial": first, "retry.maximum": longest or first}


def check_together(definition: Any) -> None:
    """Raise ``InvalidArgumentError`` for settings that contradict each other, before a broker does."""
    maximum = unacked_limits(definition)[1]
    _require((definition.max_unacked or 0) <= maximum, "max_unacked", f"must be 1 to {maximum}")
    if definition.fair_by:
        _require(definition.ordering in ("key", "none"), "fair_by", "needs ordering key or none")
    else:
        text = "needs fair_by, which says what a tenant is: key, or the name of a header"
        _require(definition.tenant_rate is None, "tenant_rate", text)
        _require(definition.tenant_concurrency is None, "tenant_concurrency", text)
    if not definition.dead_letter:
        text = "is missing: that is where records go after retry.attempts"
        _require(not (definition.retry and definition.retry.attempts), "dead_letter", text)
        _require(
            definition.on_filter_error != "dead_letter", "dead_letter", "is missing: on_filter_error needs it"
        )
    if definition.semantics == "at_most_once":
        text = "needs another semantics than at_most_once"
        _require(not definition.fair_by, "fair_by", text)
        _require(definition.ordering != "key", "ordering", f"by key {text}")
        _require(not definition.dead_letter, "dead_letter", text)


def _require(holds: bool, name: str, problem: str) -> None:
    if not holds:
        raise GROUP_SETTINGS[name].invalid(problem)
