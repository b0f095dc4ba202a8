"""Writes the values of settings as the options of a command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.setting import Setting
from holdfast.text.shell import command


def options_of(values: Mapping[Setting, Any]) -> dict[str, Any]:
    """Return the options that set these values, for ``shell.command``."""
    options: dict[str, Any] = {}
    for setting, value in values.items():
        option, text = setting.option.removeprefix("--"), setting.format(value)
        options |= {f"no-{option}": True} if text is False else {option: text}
    return options


def group_creation(name: str, definition: Any, at: object) -> str:
    """Return the command that creates a group with a ``GroupDefinition``, at a position."""
    values = {
        each: it for each in GROUP_SETTINGS.values() if (it := each.value_in(definition)) != each.default
    }
    if definition.max_unacked is not None and (definition.where or definition.fair_by):
        values[GROUP_SETTINGS["max_unacked"]] = definition.max_unacked  # Such a group has another default.
    return command("group create", name, **options_of(values) | {"start": at})
