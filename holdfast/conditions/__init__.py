"""Evaluates conditions on records: a subset of CEL that clients and brokers share (docs/build/conditions.md).

``parser`` turns the text into a tree, ``compiler`` turns the tree into closures, and ``values`` holds CEL's
rules for operators and functions. A result depends on the record alone, so every leader decides the same.
``strict`` departs from CEL for readers that must not skip a record because a field has another type.

Code on an event loop evaluates through ``budget``, which counts the work and hands long evaluations to
``stepwise``. ``pacer`` shares one budget among the tasks of the loop.
"""

from holdfast.conditions.expression import Condition, KeyExpression
from holdfast.conditions.subject import Subject
from holdfast.conditions.values import EvaluationError

__all__ = ["Condition", "EvaluationError", "KeyExpression", "Subject"]
