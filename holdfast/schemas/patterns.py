"""Estimates how slow a regular expression can get.

Matching is linear in the text, and usually takes one table lookup for each character. But a pattern like
``a[ab]{200}c`` has many partial matches at once. Its table overflows, and each of them costs a step.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from holdfast.schemas.scalars import DECIMAL_OR_NAN

#: Up to this many partial matches cost no extra steps, as the matcher's table holds all their combinations.
_FREE_MATCHES = 12
_MAX_MATCHES = 1_000_000
#: A Unicode class, such as all letters, compiles to about the size of this many plain characters.
_UNICODE_CLASS = 30
_TOKEN = re.compile(
    r"\\[pP]\{[^{}]*\}|\\.|\[(?:\\.|[^\]\\])*+\]?|\{(?P<low>\d{1,9})(?:,(?P<high>\d{0,9}))?\}|\(\?:|.",
    re.DOTALL,
)


class PatternCost(NamedTuple):
    """Holds a pattern's size with its repetitions written out, and its further steps for each character."""

    size: int
    per_character: int


def pattern_cost(pattern: str) -> PatternCost:
    """Estimate the cost of compiling a pattern and of matching it."""
    groups, last = [0], 0  # These count the characters that each open group and the last item can match.
    # An anchored pattern without an endless repetition reads only the start of a text.
    reads_all = not pattern.startswith("^")
    for token in _TOKEN.finditer(pattern):
        text = token[0]
        reads_all |= text in ("*", "+") or token["high"] == "" or (text == "|" and len(groups) == 1)
        if text.startswith("("):
            groups.append(0)
        elif text == ")" and len(groups) > 1:
            last = groups.pop()
            groups[-1] += last
        elif token["low"]:
            repeated = min(last * max(1, int(token["high"] or token["low"])), _MAX_MATCHES)
            groups[-1] += repeated - last
            last = repeated
        elif text not in "^$|*+?":
            last = _UNICODE_CLASS if "\\p" in text.lower() else 1
            groups[-1] += last
    size = sum(groups)
    reads_all &= pattern != DECIMAL_OR_NAN  # This pattern fails or succeeds within its first characters.
    return PatternCost(size, size if reads_all and size > _FREE_MATCHES else 0)
