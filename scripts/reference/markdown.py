"""Turns docstrings and rows into Markdown."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Sequence

_SECTION = re.compile(r"(Args|Raises(?: \([a-z ]+\))?|Attributes|Returns|Yields):\n")
_TITLES = {"Args": "Arguments"}


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose cells are each on one line."""
    lines = [head, ["---"] * len(head), *rows]
    return "".join("| " + " | ".join(_cell(cell) for cell in line) + " |\n" for line in lines)


def inline(text: str) -> str:
    """Return a paragraph of a docstring or a help text on one line."""
    parts = " ".join(text.replace("``", "`").split()).split("`")
    # Outside of code, Markdown would take a word in angle brackets for a tag and hide it.
    parts[::2] = [part.replace("<", "&lt;").replace("*", r"\*") for part in parts[::2]]
    return "`".join(parts)


def docstring(text: str) -> str:
    """Return a docstring in Google's style as paragraphs, lists and blocks of code."""
    blocks: list[str] = []
    # Indented paragraphs that follow each other are one block of code.
    for block in re.split(r"\n\n(?! )|(?<=::)\n\n", text):
        if section := _SECTION.match(block):
            blocks.append(_section(section[1], textwrap.dedent(block[section.end() :])))
        elif block.startswith(" "):
            blocks.append(f"```python\n{textwrap.dedent(block)}\n```")
        elif block.startswith("* "):
            blocks.append("\n".join(f"* {inline(item)}" for item in re.split(r"(?m)^\* ", block)[1:]))
        elif block != "::":
            prose, _, code = block.partition("\n\n")
            blocks.append(inline(prose.removesuffix(":") if prose.endswith("::") else prose))
            if code:
                blocks.append(f"```python\n{textwrap.dedent(code)}\n```")
    return "\n\n".join(blocks)


def _section(name: str, body: str) -> str:
    title = _TITLES.get(name, name)
    if name in ("Returns", "Yields"):
        return f"{title}: {inline(body)}"
    items = [item.partition(": ") for item in re.split(r"\n(?=\S)", body)]
    lines = [f"* `{names}`: {_item(text)}" if text else f"* {inline(names)}" for names, _, text in items]
    return f"{title}:\n\n" + "\n".join(lines)


def _item(text: str) -> str:
    """Return the text of a list's item, followed by the items of its nested list."""
    return "\n    * ".join(inline(part) for part in re.split(r"\n +\* ", text))


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", r"\|")
