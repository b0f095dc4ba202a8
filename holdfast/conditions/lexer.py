"""Splits the text of an expression into tokens."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Literal, NamedTuple, cast

_Kind = Literal["name", "number", "string", "symbol", "end"]

_TOKEN = re.compile(
    r"""\s*(?:
        (?P<name>[A-Za-z_]\w*)
      | (?P<number>(?:\d*\.\d+|\d+)(?:[eE][+-]?\d+)?)
      | (?P<string>'(?:[^'\\\r\n]|\\.)*'|"(?:[^"\\\r\n]|\\.)*")
      | (?P<symbol>==|!=|<=|>=|&&|\|\||[-!<>()\[\],.])
      | (?P<end>\Z)
      | (?P<other>.)
    )""",
    re.VERBOSE | re.ASCII | re.DOTALL,
)
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPED = {"\\": "\\", "'": "'", '"': '"', "n": "\n", "t": "\t"}
_ADVICE = {
    "=": "write == to compare",
    "&": "write && for 'and'",
    "|": "write || for 'or'",
    "?": "the operator ?: is not supported",
    **dict.fromkeys("'\"", "this string has no closing quote in its line"),
    **dict.fromkeys("`\u2018\u2019\u201c\u201d\u201e", "write strings in straight quotes: '...'"),
    **dict.fromkeys("+*/%", "arithmetic is not supported"),
}


class MistakeError(Exception):
    """The text of an expression has a mistake that begins at the index ``at``."""

    def __init__(self, problem: str, at: int) -> None:
        super().__init__(problem)
        self.at = at


class Token(NamedTuple):
    """Holds a piece of the text, and the index at which the piece begins."""

    kind: _Kind
    text: str
    at: int


def tokens(text: str) -> Iterator[Token]:
    """Yield the tokens of a text. The last one is of the kind ``end``.

    Raises:
        MistakeError: a character begins no token.
    """
    for found in _TOKEN.finditer(text):
        kind = cast("str", found.lastgroup)
        if kind == "other":
            raise MistakeError(_ADVICE.get(found[kind], f"unexpected {found[kind]!r}"), found.start(kind))
        yield Token(cast("_Kind", kind), found[kind], found.start(kind))
        if kind == "end":
            return


def unquote(token: Token) -> str:
    """Return the string that a token of the kind ``string`` stands for.

    Raises:
        MistakeError: an escape sequence is not supported.
    """

    def unescape(found: re.Match[str]) -> str:
        code = found[1]
        if code in _ESCAPED:
            return _ESCAPED[code]
        if len(code) > 1 and not 0xD800 <= int(code[1:], 16) <= 0xDFFF:
            return chr(int(code[1:], 16))
        problem = "the supported escapes are \\\\ \\' \\\" \\n \\t and \\uXXXX of a whole character"
        raise MistakeError(problem, token.at + 1 + found.start())

    return _ESCAPE.sub(unescape, token.text[1:-1])
