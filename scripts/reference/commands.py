"""Describes every command, with the texts that ``--help`` shows."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from holdfast.cli.framework import help_pages
from holdfast.cli.run import command_tree
from scripts.reference import markdown

_INTRODUCTION = "# Commands\n\n`holdfast COMMAND --help` shows the same texts.\n\n{}\n\n"
#: An option that more commands than this share is described once, at the top.
_SHARED_BY = 20
#: A command that repeats more options of an earlier command than this refers to that command.
_REPEATED = 2

_Row = tuple[str, str]


def page() -> str:
    commands = dict(_leaves("holdfast", command_tree()))
    uses = Counter(row for command in commands.values() for row in _parameters(command))
    shared = [row for row, count in uses.items() if count > _SHARED_BY and _is_option(row)]
    parts = [
        _INTRODUCTION.format("\n\n".join(_paragraphs(command_tree().epilog)[1:])) + _index(),
        "## Shared options\n\n" + markdown.table(("option", "meaning"), shared),
    ]
    described: dict[str, list[_Row]] = {}
    for name, command in commands.items():
        rows = _parameters(command)
        references = _references(rows, shared, described)
        described[name] = [row for row in rows if not any(row in each for each in references.values())]
        parts.append(_section(name, command, described[name], references))
    return "\n".join(parts)


def _index() -> str:
    """Return a table of the commands at the top level, with links to their subcommands."""
    rows = []
    for word, command in sorted(command_tree().commands.items()):
        if command.hidden:
            continue
        top, purpose = f"holdfast {word}", _paragraphs(command.help)[0]
        if hasattr(command, "commands"):
            links = [_link(name, name.removeprefix(f"{top} ")) for name, _ in _leaves(top, command)]
            rows.append((f"`{word}`: {', '.join(links)}", purpose))
        else:
            rows.append((_link(top, word), purpose))
    return markdown.table(("command", "purpose"), rows)


def _link(name: str, text: str) -> str:
    return f"[`{text}`](#{name.replace(' ', '-')})"


def _leaves(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    if not hasattr(command, "commands"):
        yield name, command
        return
    for word, below in sorted(command.commands.items()):
        if not below.hidden:
            yield from _leaves(f"{name} {word}", below)


def _references(
    rows: list[_Row], shared: list[_Row], described: dict[str, list[_Row]]
) -> dict[str, list[_Row]]:
    """Return the options that the page has already described, under the words that say where."""
    options = [row for row in rows if _is_option(row)]
    repeats = {name: [row for row in options if row in earlier] for name, earlier in described.items()}
    closest = max(repeats, key=lambda name: len(repeats[name]), default="")
    references = {}
    if len(repeats.get(closest, [])) > _REPEATED:
        references[f"As for {_link(closest, closest)}"] = repeats[closest]
    if common := [row for row in options if row in shared]:
        references["[Shared options](#shared-options)"] = common
    return references


def _section(name: str, command: Any, own: list[_Row], references: dict[str, list[_Row]]) -> str:
    parts = [f"## {name}", *_paragraphs(command.help), *_paragraphs(command.epilog)]
    if examples := help_pages.examples(command.help):
        parts.append("\n".join(["```sh", *examples, "```"]))
    if own:
        parts.append("\n".join(f"* {spelling}: {meaning}" for spelling, meaning in own))
    for where, rows in references.items():
        names = [re.split("[ ,]", spelling.strip("`"))[0] for spelling, _ in rows]
        parts.append(f"{where}: {', '.join(f'`{each}`' for each in names)}.")
    return "\n\n".join(parts) + "\n"


def _is_option(row: _Row) -> bool:
    return row[0].startswith("`-")


def _parameters(command: Any) -> list[_Row]:
    shown = [each for each in command.params if not each.hidden]
    return [(f"`{help_pages.spelling(each)}`", markdown.inline(help_pages.meaning(each))) for each in shown]


def _paragraphs(text: str | None) -> list[str]:
    return [markdown.inline(paragraph) for paragraph in help_pages.paragraphs(text)]
