"""Evaluates a condition at once, or in steps."""

from __future__ import annotations

from holdfast.conditions import EvaluationError


def at_once(condition, subject):
    try:
        return condition.test(subject), subject.steps
    except EvaluationError as error:
        return str(error), subject.steps


def stepwise(condition, subject):
    pieces = condition.evaluate_stepwise(subject)
    try:
        while True:
            next(pieces)
    except StopIteration as end:
        return end.value, subject.steps
    except EvaluationError as error:
        return str(error), subject.steps
