"""Reads the site's navigation from the manual's index, so that there is only one list of pages."""

from __future__ import annotations

import re
from pathlib import Path

_PAGE_LINK = re.compile(r"\[([^]]+)\]\(([^)#:]+\.md)\)")

Entry = dict[str, "str | list[Entry]"]


def navigation(folder: Path) -> list[Entry]:
    """Return a section for each heading of the index, with the whole pages that the section links to."""
    entries: list[Entry] = [{"Contents": "README.md"}]
    for section in (folder / "README.md").read_text(encoding="utf-8").split("\n## ")[1:]:
        heading, _, text = section.partition("\n")
        entries.append({heading: [_entry(folder, title, page) for title, page in _PAGE_LINK.findall(text)]})
    return entries


def _entry(folder: Path, title: str, page: str) -> Entry:
    """Return the entry of a page. The pages in a folder of the same name go below that page."""
    title = title.capitalize() if title.islower() else title
    below: list[Entry] = [
        {_heading(child): child.relative_to(folder).as_posix()}
        for child in sorted((folder / page).with_suffix("").glob("*.md"))
    ]
    return {title: [{"Overview": page}, *below] if below else page}


def _heading(page: Path) -> str:
    lines = page.read_text(encoding="utf-8").splitlines()
    return next(line.removeprefix("# ") for line in lines if line.startswith("# "))
