"""Adds the questions of the manual's index to the site's search.

The search ranks headings above all text, and knows no synonyms. The index asks in a newcomer's words, such
as "poison message". So each question becomes a heading of the page that answers it.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from scripts.manual.pages import ManualError

#: An entry is the line that names a page, and the indented lines below it.
_ENTRY = re.compile(r"^\* \[[^]]+\]\((?P<page>[^)#]+)\.md\)(?P<questions>.*(?:\n +.*)*)", re.MULTILINE)
#: A question that is a link leads to its own target.
_QUESTION = re.compile(r"\[([^]]+\?)\]\(([^)#]+)\.md(#[^)]+)?\)|([A-Z][^?:[\]\n]*\?)")


def add_questions(index: Path, site: Path) -> None:
    """Add the questions of the page ``index`` to both copies of the site's search index.

    Raises:
        ManualError: the generator has changed the format of its files.
    """
    served, offline = site / "search.json", site / "search.js"
    before = served.read_text(encoding="utf-8")
    data = json.loads(before)
    sections = {item["location"]: item for item in data["items"]}
    for entry in _ENTRY.finditer(index.read_text(encoding="utf-8")):
        for linked, page, anchor, plain in _QUESTION.findall(entry["questions"]):
            # Pages from outside the manual, such as the changelog, are not searched.
            if section := sections.get(f"{page or entry['page']}.html{anchor}"):
                data["items"].append(section | {"title": linked or plain, "text": ""})
    script = offline.read_text(encoding="utf-8")
    if before not in script:
        raise ManualError(f"{offline} does not hold the search index")
    after = json.dumps(data)
    served.write_text(after, encoding="utf-8")
    offline.write_text(script.replace(before, after), encoding="utf-8")
