"""Describes every command, with the texts that ``--help`` shows."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from holdfast.cli.framework import help_pages
from holdfast.cli.run import command_tree
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.topics import TOPIC_SETTINGS
from scripts.reference import markdown

_INTRODUCTION = "# Commands\n\n`holdfast COMMAND --help` shows the same texts.\n\n{}\n\n"
_USUAL = (
    "Every command takes {}, unless its section says otherwise. A section names the other shared options.\n"
)
#: An option that more commands than this share is described once, at the top.
_SHARED_BY = 3
#: The description of an argument such as ``TOPIC`` may only repeat its placeholder.
_ONLY_A_NAME = re.compile(r"The name of the \w+\.|The \w+'s name\.")
#: A command that repeats more words of an earlier command's options than this refers to that command.
_REPEATED = 16
#: A description of more words than this stands only once.
_LONG = 12
#: The page of settings describes these options of the commands ``create`` and ``update``.
_SETTINGS = {"topic": TOPIC_SETTINGS, "group": GROUP_SETTINGS}

_Row = tuple[str, str]


def page() -> str:
    commands = dict(_leaves("holdfast", command_tree()))
    shared = _shared(commands)
    usual = [row for row in shared if sum(_takes(it, row) for it in commands.values()) > len(commands) / 2]
    parts = [
        _INTRODUCTION.format("\n\n".join(_paragraphs(command_tree().epilog)[1:])) + _index(),
        "## Shared options\n\n" + markdown.table(("option", "meaning"), shared),
        _USUAL.format(", ".join(f"`{_names(row)[0]}`" for row in usual)),
    ]
    described: dict[str, list[_Row]] = {}
    first: dict[_Row, str] = {}
    for name, command in commands.items():
        rows = [row for row in _parameters(command) if row not in usual]
        references = _settings(name, rows) | _references(rows, shared, described)
        described[name] = [row for row in rows if not any(row in each for each in references.values())]
        references["Does not take"] = [row for row in usual if not _takes(command, row)]
        parts.append(
            _section(name, command, [_item(row, shared, first) for row in described[name]], references)
        )
        first = dict.fromkeys(described[name], name) | first
    return "\n".join(parts)


def _shared(commands: dict[str, Any]) -> list[_Row]:
    """Return the options that many commands have. Of an option's meanings, only the commonest is shared."""
    uses = Counter(row for command in commands.values() for row in _parameters(command))
    shared: dict[str, _Row] = {}
    for row, count in uses.most_common():
        if count > _SHARED_BY and _is_option(row):
            shared.setdefault(_names(row)[0], row)
    return list(shared.values())


def _takes(command: Any, option: _Row) -> bool:
    """Tell whether a command has an option of this name, whatever it means there."""
    return any(_names(row)[0] == _names(option)[0] for row in _parameters(command))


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


def _settings(name: str, rows: list[_Row]) -> dict[str, list[_Row]]:
    """Return the options that set a topic's or a group's settings, under a link to their table."""
    match = re.fullmatch(r"holdfast (topic|group) (create|update)", name)
    if not match:
        return {}
    options = {setting.option for setting in _SETTINGS[match[1]].values()}
    link = f"[Settings of a {match[1]}](settings.md#{match[1]}s)"
    return {link: [row for row in rows if _names(row)[0] in options]}


def _references(
    rows: list[_Row], shared: list[_Row], described: dict[str, list[_Row]]
) -> dict[str, list[_Row]]:
    """Return the options that the page has already described, under the words that say where."""
    options = [row for row in rows if _is_option(row)]
    repeats = {name: [row for row in options if row in earlier] for name, earlier in described.items()}
    closest = max(repeats, key=lambda name: _words(repeats[name]), default="")
    references = {}
    if _words(repeats.get(closest, [])) > _REPEATED:
        references[f"As for {_link(closest, closest)}"] = repeats[closest]
    if common := [row for row in options if row in shared]:
        references["[Shared options](#shared-options)"] = common
    return references


def _words(rows: list[_Row]) -> int:
    return sum(len(meaning.split()) for _, meaning in rows)


def _section(name: str, command: Any, items: list[str], references: dict[str, list[_Row]]) -> str:
    parts = [f"## {name}", *_paragraphs(command.help), *_paragraphs(command.epilog)]
    if examples := help_pages.examples(command.help):
        parts.append("\n".join(["```sh", *examples, "```"]))
    if items:
        parts.append("\n".join(items))
    for where, rows in references.items():
        if not rows:
            continue
        # No other place on this page has the further spellings of a setting's option.
        names = [_names(row) if "settings.md" in where else _names(row)[:1] for row in rows]
        parts.append(f"{where}: {', '.join(' or '.join(f'`{it}`' for it in each) for each in names)}.")
    return "\n\n".join(parts) + "\n"


def _item(row: _Row, shared: list[_Row], first: dict[_Row, str]) -> str:
    """Describe a parameter, without repeating its placeholder, a shared option or a long earlier text."""
    spelling, meaning = row
    if row in first and _words([row]) > _LONG:
        return f"* {spelling}: As for {_link(first[row], first[row].removeprefix('holdfast '))}."
    text, _, default = meaning.partition(" Default: ")
    if default and (spelling, text) in [(it, said.partition(" Default: ")[0]) for it, said in shared]:
        return f"* `{_names(row)[0]}` defaults to {default}"
    is_plain = not _is_option(row) and _ONLY_A_NAME.fullmatch(meaning)
    return f"* {spelling}" if is_plain else f"* {spelling}: {meaning}"


def _names(row: _Row) -> list[str]:
    """Return the spellings of a parameter, without the placeholder of its value."""
    return [each.split()[0] for each in row[0].strip("`").split(", ")]


def _is_option(row: _Row) -> bool:
    return row[0].startswith("`-")


def _parameters(command: Any) -> list[_Row]:
    shown = [each for each in command.params if not each.hidden]
    return [(f"`{help_pages.spelling(each)}`", markdown.inline(help_pages.meaning(each))) for each in shown]


def _paragraphs(text: str | None) -> list[str]:
    return [markdown.inline(paragraph) for paragraph in help_pages.paragraphs(text)]
