"""Defines what the sections of a set-up file have in common."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from holdfast import Client
from holdfast.apply.toml_text import Keys, Table
from holdfast.settings.setting import Setting

Entries = dict[Keys, Table]


@dataclass
class Change:
    """Describes an entry: as it is (None if it is new), as the file names it, and as it will be."""

    keys: Keys
    before: Table | None
    wanted: Table
    after: Table
    warnings: list[str]


class Kind(ABC):
    """Reads and writes the entries of one section. A table that it returns has no default values."""

    #: The keys that a new entry must have.
    required: tuple[str, ...] = ()
    #: The way to get another value of a fixed setting.
    remedy = ""

    def __init__(self, *settings: Setting) -> None:
        self.settings = {each.key: each for each in settings}

    @abstractmethod
    async def read(self, bus: Client, named: Collection[Keys] | None) -> Entries:
        """Return a cluster's entries. With ``named``, those that cannot affect these may be left out."""

    @abstractmethod
    async def write(self, bus: Client, keys: Keys, before: Table | None, wanted: Table) -> Table:
        """Set the wanted values, keep the others, and return the result."""

    def needs(self, change: Change) -> list[tuple[Any, ...]]:
        """Return each resource of a change, followed by the actions of which one must be allowed."""
        return [("*", "manage")]

    async def review(self, bus: Client, change: Change) -> list[str]:
        """Ask the real cluster what its copy cannot know. Return warnings, or raise its refusal."""
        return []

    def notes(self, keys: Keys, before: Table | None, wanted: Table) -> list[str]:
        """Return a note on each difference from the file that no run removes."""
        return []

    def resolve(self, key: str, table: Table, folder: Path) -> Table:
        """Return what a key of a file stands for, or raise ``ValueError``."""
        return {key: table[key]}

    def why_omitted(self, table: Table) -> str:
        """Return why an entry of a cluster cannot be copied, or else an empty text."""
        return ""

    def value(self, table: Table | None, key: str) -> Any:
        """Return the Python value of a key, or its default."""
        return self.settings[key].parse(table[key]) if table and key in table else self.settings[key].default

    def arguments(self, table: Table) -> dict[str, Any]:
        """Return a table's values as the client takes them."""
        return {each.name: each.parse(table[key]) for key, each in self.settings.items() if key in table}

    def describe(self, info: object, **values: Any) -> Table:
        """Return the table of a client's result. ``values`` take the place of its attributes."""
        table = {}
        for key, each in self.settings.items():
            value = values[each.name] if each.name in values else each.value_in(info)
            if value != each.default:
                table[key] = each.format(value)
        return table

    def check(self, before: Table | None, wanted: Table) -> None:
        """Raise ``InvalidArgumentError`` if a required key is missing, or a fixed setting would change."""
        for key, each in self.settings.items():
            old = self.value(before, key)
            if key in self.required and key not in wanted and before is None:
                raise each.invalid("is missing")
            if each.fixed and key in wanted and before is not None and old != self.value(wanted, key):
                raise each.invalid(f"is {each.format(old)}, and cannot change; {self.remedy}")

    def warnings(self, change: Change) -> list[str]:
        """Return a warning for each new value that removes or skips records, or has a surprising meaning."""
        found = []
        for key, each in self.settings.items():
            old, new = self.value(change.before, key), self.value(change.after, key)
            if each.loss and change.before is not None and old != new and each.loss.follows(old, new):
                found.append(f"the change of `{key}` {each.loss.warning}")
            if key in change.wanted and (surprise := each.surprise(change.wanted[key])):
                found.append(f"{key} = {surprise}")
        return found
