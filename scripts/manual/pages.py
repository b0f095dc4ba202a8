"""Collects the pages of the site: the folder ``docs``, and each file or folder that a page links to."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

#: Code is matched too, so that `handlers[name](record)` is not taken for a link.
_CODE_OR_LINK = re.compile(r"(`+)(?s:.+?)\1|(?<=\]\()(?![a-z]+:)(?P<target>[^)#\s]+)")
_CODE = re.compile(r"`[^`]+`")
_TABLE_ROW = re.compile(r"^\|.*", re.MULTILINE)
_IMAGES = {".png", ".svg"}
#: A folder's page lists only files of these kinds, which leaves out what a compiler has put there.
_LISTED = {".go", ".java", ".js", ".md", ".proto", ".py", ".sh", ".toml", ".ts", ".txt", ".yaml", ".yml"}
_NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"


class ManualError(Exception):
    """The site cannot be built; the message says what to correct."""


class Pages:
    """Copies pages from the repository ``root`` into the folder that the generator reads."""

    def __init__(self, root: Path, folder: Path) -> None:
        self._root = root.resolve()
        self._docs = self._root / "docs"
        self._folder = folder
        self._sources = sorted(self._docs.rglob("*.md"))

    def write(self) -> None:
        """Write all pages.

        Raises:
            ManualError: a link leads to no file of the repository.
        """
        # The list grows during the loop, by the targets of each page's links.
        for source in self._sources:
            page = self._place(source)
            page.parent.mkdir(parents=True, exist_ok=True)
            if source.suffix in _IMAGES:
                shutil.copyfile(source, page)
                continue
            searched = source.suffix == ".md" and source.is_relative_to(self._docs)
            page.write_text(("" if searched else _NOT_SEARCHED) + self._markdown(source), encoding="utf-8")

    def _place(self, source: Path) -> Path:
        if source.is_relative_to(self._docs):
            place = source.relative_to(self._docs)
        else:
            # The generator skips names that begin with a dot.
            parts = source.relative_to(self._root).parts
            place = Path("repository", *(part.removeprefix(".") for part in parts))
        return self._folder / (place if source.suffix in {".md", *_IMAGES} else f"{place}.md")

    def _markdown(self, source: Path) -> str:
        title = f"# `{source.relative_to(self._root).as_posix()}`\n\n"
        if source.is_dir():
            files = sorted(file for file in source.iterdir() if file.suffix in _LISTED)
            return title + "".join(f"* [`{file.name}`]({self._link(source, file)})\n" for file in files)
        text = source.read_text(encoding="utf-8")
        if source.suffix != ".md":
            return f"{title}``````{source.suffix.removeprefix('.')}\n{text}\n``````\n"
        if "```mermaid" in text:
            # The theme would load Mermaid from a CDN. It has 3 MB, so other pages go without it.
            script = os.path.relpath(self._folder / "assets/mermaid.js", self._place(source).parent)
            text += f'\n<script src="{script}"></script>\n'

        def relink(match: re.Match[str]) -> str:
            return self._link(source, source.parent / match["target"]) if match["target"] else match[0]

        return _TABLE_ROW.sub(_unescape_pipes, _CODE_OR_LINK.sub(relink, text))

    def _link(self, source: Path, target: Path) -> str:
        """Add ``target`` to the site, and return its address on the page of ``source``."""
        target = target.resolve()
        if not target.exists() or not target.is_relative_to(self._root):
            raise ManualError(f"{source} links to {target}, which is not in the repository")
        if target not in self._sources:
            self._sources.append(target)
        return os.path.relpath(self._place(target), self._place(source).parent)


def _unescape_pipes(row: re.Match[str]) -> str:
    """Remove the backslash that Git hosts need before a pipe in a cell's code. The site would show it."""
    return _CODE.sub(lambda code: code[0].replace(r"\|", "|"), row[0])
