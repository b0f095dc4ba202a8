"""Reads the site's navigation from the manual's index, so that there is only one list of pages."""

from __future__ import annotations

import re
from pathlib import Path

_LIST_ITEM = re.compile(r"^\* .*", re.MULTILINE)
_PAGE_LINK = re.compile(r"\[([^]]+)\]\(([^)#:]+\.md)\)")

Entry = dict[str, "str | list[Entry]"]


def navigation(folder: Path) -> list[Entry]:
    """Return a section for each heading of the index that has a list of pages."""
    return [{"Home": "README.md"}, *_sections(folder, (folder / "README.md").read_text(encoding="utf-8"), 2)]


def _sections(folder: Path, text: str, level: int) -> list[Entry]:
    """Return the sections of one level, each with the whole pages that it lists and with its subsections."""
    entries: list[Entry] = []
    for section in text.split(f"\n{'#' * level} ")[1:]:
        heading, _, body = section.partition("\n")
        items = "".join(_LIST_ITEM.findall(body.partition("\n#")[0]))
        pages = [_entry(folder, title, page) for title, page in _PAGE_LINK.findall(items)]
        if below := pages + _sections(folder, body, level + 1):
            entries.append({heading: below})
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
