"""A new user can read the pages for a first service in order, and in one sitting."""

import re
from itertools import pairwise
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGES = [
    DOCS / f"{name}.md"
    for name in (
        "start/quickstart",
        "start/concepts",
        "start/first-service",
        "build/publishing",
        "build/handlers",
        "build/retries",
        "build/schemas",
        "build/exactly-once",
        "build/testing",
        "build/workers",
    )
]
WORDS_PER_MINUTE = 200


def first_reading(page):
    """Return a page without the section that is only for looking up rules."""
    return page.read_text().partition("\n## In detail\n")[0]


def test_each_page_ends_with_a_link_to_the_next():
    for page, following in pairwise(PAGES):
        targets = re.findall(r"\]\(([^)#]+)", first_reading(page).splitlines()[-1])
        assert following in [(page.parent / target).resolve() for target in targets], page.name


def test_the_pages_take_at_most_forty_minutes_to_read():
    words = sum(len(first_reading(page).split()) for page in PAGES)
    assert words / WORDS_PER_MINUTE <= 40, "move the rules for rare cases to a section 'In detail'"
