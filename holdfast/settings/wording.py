"""Describes a group's options for people, in the command line and in the console."""

from __future__ import annotations

from typing import Any, NamedTuple

from holdfast.settings.group_rules import unacked_limits
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.setting import Setting
from holdfast.settings.units import Seconds


class Option(NamedTuple):
    """Holds a group's value of a setting, written as in a set-up file."""

    setting: Setting
    value: str
    is_default: bool


def retry_policy_in_words(definition: Any) -> str:
    """Say what the group of a complete ``GroupDefinition`` does with a failed record."""
    retry = definition.retry
    first, longest = (Seconds().format(seconds or 0.0) for seconds in (retry.initial, retry.maximum))
    pauses = f"after {first}" if first == longest else f"after {first} to {longest}"
    if not retry.attempts:
        return f"failed records are retried {pauses}, without limit"
    if retry.attempts == 1:
        return f"failed records go to {definition.dead_letter} without a retry"
    return f"failed records are tried {retry.attempts} times, {pauses}, then go to {definition.dead_letter}"


def options_in_words(definition: Any) -> list[Option]:
    """Return each setting of a group with its value."""
    options = []
    for setting in GROUP_SETTINGS.values():
        default = unacked_limits(definition)[0] if setting.name == "max_unacked" else setting.default
        value = setting.format(setting.value_in(definition))
        text = ", ".join(value) if isinstance(value, list) else str(value)
        options.append(Option(setting, text, value == setting.format(default)))
    return options
