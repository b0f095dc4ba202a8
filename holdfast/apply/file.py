"""Reads a set-up file, and reports its mistakes with their places."""

from __future__ import annotations

import tomllib
from collections.abc import Collection
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from holdfast.apply.kinds import KINDS
from holdfast.apply.toml_text import Keys, Table, dotted, key_lines
from holdfast.common.text_files import decode_text
from holdfast.errors import ConfigurationError, HoldfastError


class SetupFile:
    """Holds the entries of a file, and the problems and notes that were found in them so far.

    Raises:
        OSError, HoldfastError: the file cannot be read, or is not TOML.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.entries: dict[Keys, Table] = {}
        self.problems: dict[Keys, str] = {}
        self.notes: list[str] = []
        try:
            self._text = decode_text(path.read_bytes())
            document = tomllib.loads(self._text)
        except UnicodeDecodeError as error:
            line = error.object.count(b"\n", 0, error.start) + 1
            raise ConfigurationError(f"{path}:{line}: this is not UTF-8; save the file as UTF-8") from None
        except tomllib.TOMLDecodeError as error:
            is_bare = str(error).startswith(("Invalid value", "Expected newline"))
            hint = '; text, durations and sizes need quotes, as in "7d"' if is_bare else ""
            raise ConfigurationError(f"{path}: {error}{hint}") from None
        for section, entries in document.items():
            if section in KINDS:
                self._add_entries((section,), entries)
            else:
                self.problems[section,] = f"unknown section; {_suggestion(section, KINDS)}"

    def raise_problems(self) -> None:
        """Raise a ``ConfigurationError`` with one line for each problem, if there are any."""
        if not self.problems:
            return
        lines = key_lines(self._text)

        def line_of(keys: Keys) -> int:
            return lines.get(keys) or line_of(keys[:-1])

        ordered = sorted(self.problems, key=line_of)
        found = [f"{self.path}:{line_of(keys)}: {dotted(keys)}: {self.problems[keys]}" for keys in ordered]
        raise ConfigurationError("\n".join(found), metadata={"problems": str(len(found))})

    def _add_entries(self, keys: Keys, entries: Any) -> None:
        if not isinstance(entries, dict) or not all(isinstance(each, dict) for each in entries.values()):
            self.problems[keys] = f"each entry needs a header with its name, as in [{dotted(keys)}.NAME]"
            return
        for name, table in entries.items():
            if keys == ("quotas",) and "topics" in table:
                self._add_entries((*keys, name, "topics"), table.pop("topics"))
                if not table:
                    continue
            self._add_entry((*keys, name), table)

    def _add_entry(self, keys: Keys, table: Table) -> None:
        kind = KINDS[keys[0]]
        entry = self.entries[keys] = {}
        for key, value in table.items():
            try:
                if key in kind.settings:
                    kind.value(table, key)
                    entry |= kind.resolve(key, table, self.path.parent)
                    continue
                problem = f"unknown key; {_suggestion(key, kind.settings)}"
            except (ValueError, OSError, HoldfastError) as error:
                problem = str(error)
            if isinstance(value, dict) and key not in kind.settings:
                quoted = dotted((*keys[:-1], f"{keys[-1]}.{key}"))
                problem += f" (a name with a dot needs quotes: [{quoted}])"
            self.problems[*keys, key] = problem


def _suggestion(typed: str, known: Collection[str]) -> str:
    close = get_close_matches(typed.lower(), known, 1)
    return f"did you mean {close[0]}?" if close else f"use one of {', '.join(known)}"
