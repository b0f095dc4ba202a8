"""Describes every command, with the texts that ``--help`` shows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from holdfast.cli.framework import help_pages
from holdfast.cli.run import command_tree
from scripts.reference import markdown

_INTRODUCTION = "# Commands\n\n`holdfast COMMAND --help` shows the same texts.\n\n{}\n\n"
#: An option that more commands than this share is described once, at the top.
_SHARED_BY = 20

_Row = tuple[str, str]


def page() -> str:
    commands = dict(_leaves("holdfast", command_tree()))
    uses = Counter(row for command in commands.values() for row in _parameters(command))
    shared = [row for row, count in uses.items() if count > _SHARED_BY and row[0].startswith("`-")]
    index = [
        (f"[`{name}`](#{name.replace(' ', '-')})", _paragraphs(command.help)[0])
        for name, command in commands.items()
    ]
    return "\n".join(
        [
            _INTRODUCTION.format("\n\n".join(_paragraphs(command_tree().epilog)[1:]))
            + markdown.table(("command", "purpose"), index),
            "## Shared options\n\n" + markdown.table(("option", "meaning"), shared),
            *(_section(name, command, shared) for name, command in commands.items()),
        ]
    )


def _leaves(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    if not hasattr(command, "commands"):
        yield name, command
        return
    for word, below in sorted(command.commands.items()):
        if not below.hidden:
            yield from _leaves(f"{name} {word}", below)


def _section(name: str, command: Any, shared: list[_Row]) -> str:
    rows = _parameters(command)
    parts = [f"## {name}", *_paragraphs(command.help), *_paragraphs(command.epilog)]
    if own := [row for row in rows if row not in shared]:
        parts.append(markdown.table(("argument or option", "meaning"), own).rstrip())
    if also := [row[0] for row in rows if row in shared]:
        parts.append(f"[Shared options](#shared-options): {', '.join(also)}.")
    return "\n\n".join(parts) + "\n"


def _parameters(command: Any) -> list[_Row]:
    shown = [each for each in command.params if not each.hidden]
    return [(f"`{help_pages.spelling(each)}`", markdown.inline(help_pages.meaning(each))) for each in shown]


def _paragraphs(text: str | None) -> list[str]:
    return [markdown.inline(paragraph) for paragraph in help_pages.paragraphs(text)]
