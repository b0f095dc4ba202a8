"""Writes TOML as people do, and finds the lines of its keys."""

from __future__ import annotations

import re
import tomllib
from typing import Any

import tomlkit

#: The keys that lead to a table or a value, such as ``("topics", "orders")``.
Keys = tuple[str, ...]
Table = dict[str, Any]


def dotted(keys: Keys) -> str:
    """Write keys as in the header of a table."""
    return _as_toml_1_0(tomlkit.key(keys).as_string())


def write_value(value: Any) -> str:
    """Write a value. Only text with line breaks takes several lines."""
    if isinstance(value, dict):
        table = tomlkit.inline_table()
        table.update(value)
        return _as_toml_1_0(table.as_string())
    if isinstance(value, list):
        return f"[{', '.join(map(write_value, value))}]"
    # JSON is easier to read in a literal string, where quotes need no backslash.
    if isinstance(value, str) and '"' in value and value.replace("\n", "").isprintable():
        # TOML drops a line break at the start, which tomlkit before 0.15.1 does not make up for.
        if "\n" in value and not value.startswith("\n") and "'''" not in value:
            return tomlkit.string(value, literal=True, multiline=True).as_string()
        if "\n" not in value and "'" not in value:
            return tomlkit.string(value, literal=True).as_string()
    return _as_toml_1_0(tomlkit.item(value).as_string())


def _as_toml_1_0(text: str) -> str:
    r"""Replace the escape ``\e``, which some versions of tomlkit write and ``tomllib`` cannot read."""
    return re.sub(r"\\.", lambda escape: r"\u001b" if escape[0] == r"\e" else escape[0], text)


def write_tables(tables: dict[Keys, Table]) -> str:
    """Write each table under its own header."""
    lines = []
    for keys, table in tables.items():
        lines += [f"[{dotted(keys)}]", *(f"{key} = {write_value(each)}" for key, each in table.items()), ""]
    # Escape control characters, which a terminal would act on. This cannot break a literal string, because
    # `write_value` puts no control characters into one.
    return "".join(c if c.isprintable() or c == "\n" else f"\\U{ord(c):08x}" for c in "\n".join(lines))


def key_lines(text: str) -> dict[Keys, int]:
    """Return the first line of each key in valid TOML. The parsers keep no positions."""
    found: dict[Keys, int] = {}
    header: Keys = ()
    statement = ""
    for number, line in enumerate(text.split("\n"), 1):
        statement += line + "\n"
        try:
            value = tomllib.loads(statement)
        except tomllib.TOMLDecodeError:
            continue  # The value goes on in the next line.
        is_header = statement.lstrip().startswith("[")
        keys = () if is_header else header
        while isinstance(value, dict) and value:
            key, value = next(iter(value.items()))
            keys += (key,)
            found.setdefault(keys, number + 1 - statement.count("\n"))
        header, statement = keys if is_header else header, ""
    return found
