"""Recognises the conditions that may spell a record's key, which the audit trail must not hold."""

from __future__ import annotations

import re

#: The fields of definitions and requests that hold an expression.
EXPRESSION_FIELDS = ("where", "new_key")

# The state machine uses this rule, so it must not follow later changes of the language's lexer.
_LITERAL = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|\b[0-9]+""", re.DOTALL | re.ASCII)
_KEY = re.compile(r"(?<![\w.])key\b", re.ASCII)


def may_spell_key(expression: str) -> bool:
    """Tell whether an expression reads the record's key, and holds a number or a text that is not empty."""
    has_literal = any(each not in ("''", '""') for each in _LITERAL.findall(expression))
    return has_literal and _KEY.search(_LITERAL.sub(" ", expression)) is not None
