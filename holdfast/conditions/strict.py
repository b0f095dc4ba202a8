"""Makes ``==``, ``!=`` and ``in`` fail on different types, which CEL just takes as not equal.

A field may have the type of each literal with which the condition compares it. So
``json.id == 5 || json.id == '5'`` fails neither on numbers nor on strings.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from holdfast.conditions import stepwise
from holdfast.conditions.compiler import compile_tree
from holdfast.conditions.expression import Condition
from holdfast.conditions.overlap import spelling
from holdfast.conditions.parser import Call, Constant, Node
from holdfast.conditions.subject import Subject
from holdfast.conditions.type_check import item_types, type_of
from holdfast.conditions.values import AbsentError, EvaluationError, TypeRule


class StrictCondition(Condition):
    """Fails on a comparison of different types. It is for readers that keep such records."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        expected: dict[str, set[type]] = defaultdict(set)
        for name, kind in _literal_types(self._tree):
            expected[name].add(kind)
        self._tree = _strict(self._tree, expected)
        self._evaluate = compile_tree(self._tree)

    def may_match(self, subject: Subject, error: EvaluationError) -> bool:
        """Tell whether a replay must not leave out a record on which the condition has failed."""
        # A deletion has no value, so it lacks every field.
        return not isinstance(error, AbsentError) and (bool(subject.value) or "json" not in self.variables)


class ReportingCondition(StrictCondition):
    """Matches the same records as ``Condition``, but fails on the others if it compares different types.

    It is for readers that skip and count the records on which a condition fails.
    """

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self._plain = Condition(text)

    def evaluate(self, subject: Subject) -> bool:
        """Return the result for a record, or raise ``EvaluationError``."""
        try:
            return super().evaluate(subject)
        except EvaluationError:
            if self._plain.evaluate(subject):
                return True
            raise

    def evaluate_stepwise(self, subject: Subject) -> stepwise.Pieces:
        """Do what ``evaluate`` does, in small pieces."""
        try:
            return (yield from super().evaluate_stepwise(subject))
        except EvaluationError:
            if (yield from self._plain.evaluate_stepwise(subject)):
                return True
            raise


def stored_condition(text: str, *, keeps: bool | None, has_letters: bool) -> Condition:
    """Compile the condition of a group or a route.

    Args:
        keeps: whether it keeps the records that it cannot judge. With None, nobody has chosen, so it must
            treat each record as release 1.4 does.
        has_letters: every failure makes a dead letter.
    """
    if keeps:
        return StrictCondition(text)
    return ReportingCondition(text) if keeps is None and not has_letters else Condition(text)


def _literal_types(node: Node) -> Iterator[tuple[str, type]]:
    """Yield the spelling of each operand that is compared with a literal, and the literal's type."""
    match node:
        case Call("in", [item, Constant(list(values))]):
            yield from ((spelling(item), type(value)) for value in values)
        case Call("in", [Constant(value), container]):
            yield _items_of(container), type(value)
        case Call(name, [operand, Constant(value)] | [Constant(value), operand]) if name != "has":
            yield spelling(operand), type(value)
    if isinstance(node, Call):
        for each in node.operands:
            yield from _literal_types(each)


def _items_of(container: Node) -> str:
    return f"{spelling(container)}[*]"


def _strict(node: Node, expected: Mapping[str, set[type]]) -> Node:
    """Return a tree in which each comparison that may meet different types has a ``TypeRule`` as operand."""
    match node:
        case Call("!", [Call("&&" | "||" as symbol, operands)]):
            # Which of two errors counts depends on the result that would be a match; see ``weightier``.
            negated = tuple(_strict(Call("!", (each,)), expected) for each in operands)
            return Call("||" if symbol == "&&" else "&&", negated)
        case Call("==" | "!=" | "in" as symbol, [left, right]) if _may_differ(symbol, left, right):
            name = _items_of(right) if symbol == "in" else spelling(right)
            rule = TypeRule(
                symbol,
                expected.get(spelling(left), ()) if isinstance(right, Constant) else (),
                expected.get(name, ()) if isinstance(left, Constant) else (),
            )
            return Call(symbol, (_strict(left, expected), _strict(right, expected), Constant(rule)))
        case Call(name, operands):
            return Call(name, tuple(_strict(each, expected) for each in operands))
    return node


def _may_differ(symbol: str, left: Node, right: Node) -> bool:
    kind, others = type_of(left), item_types(right) if symbol == "in" else [type_of(right)]
    return kind is None or kind not in others
