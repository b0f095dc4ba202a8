"""Generates the pages of ``docs/reference`` from the code: ``python -m scripts.reference``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

from scripts.reference import commands, errors, metrics, python, settings
from scripts.reference.subjects import SUBJECTS

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "reference"
_NOTICE = "<!-- Generated from the code by `make generate`. Change the code, not this page. -->\n\n"
PAGES: dict[str, Callable[[], str]] = {
    "python.md": python.index,
    **{f"python/{subject.page}.md": partial(python.page, subject) for subject in SUBJECTS},
    "commands.md": commands.page,
    "settings.md": settings.page,
    "metrics.md": metrics.page,
    "errors.md": errors.page,
}


def render(name: str) -> str:
    """Return the text that the page of this name must have."""
    return _NOTICE + PAGES[name]().rstrip() + "\n"
