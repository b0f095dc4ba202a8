"""Parses an expression into a tree, by recursive descent."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from holdfast.conditions.lexer import MistakeError, Token, tokens, unquote
from holdfast.conditions.subject import VARIABLES
from holdfast.conditions.values import FUNCTIONS, INT_MAX, INT_MIN, METHODS, parse_timestamp

MAX_LENGTH = 2048
MAX_NESTING = 16

_COMPARISONS = frozenset(("==", "!=", "<", "<=", ">", ">=", "in"))
_CONSTANTS = {"true": True, "false": False, "null": None}
#: Maps words from Python and SQL to their spelling in CEL, which the error message suggests.
_INSTEAD = {
    "and": "&&",
    "or": "||",
    "not": "!(...)",
    "is": "==",
    "none": "null",
    "header": "headers",
    "value": "json",
    **{name.lower(): name for name in (*VARIABLES, *_CONSTANTS, *FUNCTIONS, *METHODS, "has", "in")},
}


@dataclass(frozen=True, slots=True)
class Constant:
    """Stands for a literal."""

    value: Any


@dataclass(frozen=True, slots=True)
class Variable:
    """Stands for a part of the record."""

    name: str


@dataclass(frozen=True, slots=True)
class Path:
    """Stands for ``a.b[0]``. Each step has its index, and the text up to the step for error messages."""

    base: Node
    steps: tuple[tuple[Node, str], ...]


@dataclass(frozen=True, slots=True)
class Call:
    """Stands for an operator, a function or a method with its operands."""

    name: str
    operands: tuple[Node, ...]


Node = Constant | Variable | Path | Call


def parse(text: str) -> tuple[Node, frozenset[str]]:
    """Return the tree of an expression, and the variables that it names.

    Raises:
        MistakeError: the text is not in the supported subset of CEL, or exceeds a limit.
    """
    if len(text) > MAX_LENGTH:
        raise MistakeError(f"an expression has a maximum of {MAX_LENGTH} characters", MAX_LENGTH)
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise MistakeError("the text is not valid Unicode", error.start) from None
    parser = _Parser(text)
    return parser.whole(), frozenset(parser.variables)


class _Parser:
    """Reads one expression. Each method reads one level of precedence, and takes the depth of nesting."""

    def __init__(self, text: str) -> None:
        self.variables: set[str] = set()
        self._text = text
        self._tokens = tokens(text)
        self._next = self._last = next(self._tokens)

    def whole(self) -> Node:
        tree = self._either(0)
        if self._next.kind != "end":
            raise self._unexpected("an operator or the end")
        return tree

    def _either(self, depth: int) -> Node:
        operands = [self._both(depth)]
        while self._accept("||"):
            operands.append(self._both(depth))
        return Call("||", tuple(operands)) if len(operands) > 1 else operands[0]

    def _both(self, depth: int) -> Node:
        operands = [self._comparison(depth)]
        while self._accept("&&"):
            operands.append(self._comparison(depth))
        return Call("&&", tuple(operands)) if len(operands) > 1 else operands[0]

    def _comparison(self, depth: int) -> Node:
        left = self._negation(depth)
        while self._next.text in _COMPARISONS:
            left = Call(self._take().text, (left, self._negation(depth)))
            if self._next.text in _COMPARISONS:
                depth = self._deeper(depth, self._next)
        return left

    def _negation(self, depth: int) -> Node:
        if self._accept("!"):
            return Call("!", (self._negation(self._deeper(depth, self._last)),))
        return self._member(depth)

    def _member(self, depth: int) -> Node:
        start = self._next.at
        node = self._primary(depth)
        while self._next.text in (".", "["):
            index: Node
            if self._take().text == "[":
                index = self._nested(depth, "]")
            else:
                name = self._field_name()
                if self._accept("("):
                    self._check_known(name, name.text in METHODS, "method", "startsWith, endsWith, contains")
                    node = Call(name.text, (node, self._nested(depth, ")")))
                    depth += 1
                    continue
                index = Constant(name.text)
            step = (index, self._text[start : self._last.at + len(self._last.text)])
            node = Path(node.base, (*node.steps, step)) if isinstance(node, Path) else Path(node, (step,))
        return node

    def _field_name(self) -> Token:
        if self._next.kind != "name" or self._next.text in (*_CONSTANTS, "in"):
            raise self._unexpected("the name of a field, or ['...'] instead of the dot")
        name = self._take()
        if self._next.text == "-":
            raise MistakeError("write a name with a hyphen as ['a-b']", self._next.at)
        return name

    def _primary(self, depth: int) -> Node:
        if self._accept("("):
            return self._nested(depth, ")")
        if self._next.kind != "name" or self._next.text in _CONSTANTS:
            return Constant(self._literal(depth, "a value"))
        name = self._take()
        if self._next.text != "(" or name.text.lower() == "not":
            known = f"{', '.join(VARIABLES)}; a string needs quotes"
            self._check_known(name, name.text in VARIABLES, "name", known)
            self.variables.add(name.text)
            return Variable(name.text)
        if name.text == "timestamp":
            return Constant(self._timestamp())
        self._check_known(name, name.text in (*FUNCTIONS, "has"), "function", ", ".join(("has", *FUNCTIONS)))
        self._take()
        start = self._next.at
        operand = self._nested(depth, ")")
        if name.text != "has":
            return Call(name.text, (operand,))
        if not isinstance(operand, Path) or operand.steps[-1][1].endswith("]"):
            raise MistakeError("has() takes a field, as in has(json.id); else write 'name' in headers", start)
        *before, (field, _) = operand.steps
        return Call("has", (Path(operand.base, tuple(before)) if before else operand.base, field))

    def _literal(self, depth: int, expected: str) -> Any:
        if self._accept("["):
            depth = self._deeper(depth, self._last)
            items = []
            while not self._accept("]"):
                items.append(self._literal(depth, "a literal"))
                if self._next.text != "]" and not self._accept(","):
                    raise self._unexpected("',' or ']'")
            return items
        if self._next.text in _CONSTANTS:
            return _CONSTANTS[self._take().text]
        if self._accept("timestamp"):
            return self._timestamp()
        if self._next.kind == "string":
            return unquote(self._take())
        start = self._next.at
        sign = "-" if self._accept("-") else ""
        if self._next.kind != "number":
            raise self._unexpected("a number" if sign else expected)
        digits = self._take().text
        number = int(sign + digits) if digits.isdigit() else float(sign + digits)
        if not (INT_MIN <= number <= INT_MAX if digits.isdigit() else math.isfinite(number)):
            raise MistakeError("this number does not fit into 64 bits", start)
        return number

    def _timestamp(self) -> Any:
        self._expect("(")
        if self._next.kind != "string":
            raise MistakeError(
                "timestamp() takes only a literal; compare a field in UTC as text, "
                "such as json.due < '2026-01-31T12:00:00Z'",
                self._next.at,
            )
        time = parse_timestamp(unquote(self._next))
        if time is None:
            raise MistakeError("expected a time with its zone, such as '2026-01-31T12:00:00Z'", self._next.at)
        self._take()
        self._expect(")")
        return time

    def _nested(self, depth: int, closing: str) -> Node:
        """Read the expression behind an opening bracket, and the closing bracket."""
        node = self._either(self._deeper(depth, self._last))
        self._expect(closing)
        return node

    def _deeper(self, depth: int, token: Token) -> int:
        if depth >= MAX_NESTING:
            raise MistakeError(f"an expression has a maximum of {MAX_NESTING} levels of nesting", token.at)
        return depth + 1

    def _take(self) -> Token:
        self._last, self._next = self._next, next(self._tokens)
        return self._last

    def _accept(self, text: str) -> bool:
        return self._next.text == text and bool(self._take())

    def _expect(self, text: str) -> None:
        if not self._accept(text):
            raise self._unexpected(f"'{text}'")

    def _check_known(self, name: Token, known: bool, kind: str, choices: str) -> None:
        if not known:
            advice = _advice(name) or f"use one of {choices}"
            raise MistakeError(f"unknown {kind} {name.text!r}: {advice}", name.at)

    def _unexpected(self, expected: str) -> MistakeError:
        token = self._next
        found = "the text ends" if token.kind == "end" else f"found {token.text[:40]!r}"
        advice = _advice(token)
        return MistakeError(f"expected {expected}, but {found}{f': {advice}' if advice else ''}", token.at)


def _advice(token: Token) -> str:
    if token.text == "-":
        return "arithmetic is not supported"
    instead = _INSTEAD.get(token.text.lower(), token.text)
    return "" if instead == token.text else f"write {instead}"
