"""Conditions give the same result as the reference implementation of CEL, errors included."""

import json
import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast.conditions import Condition, EvaluationError, Subject

from .kit import at_once, stepwise

if sys.version_info >= (3, 15):
    pytest.skip("the reference implementation has no build for this Python", allow_module_level=True)

#: The library takes no timestamp as a variable, so it gets the event time as a literal.
NOON, NOON_US = "timestamp('2026-01-31T12:00:00Z')", 1_769_860_800_000_000

NAMES = st.sampled_from(["a", "b", "c"])
TEXTS = st.sampled_from(
    ["", "a", "ab", "b", "1", " -2 ", "+07", "1.5", "1e3", "1_0", "nan", "é", "😀", "'\n"]
)
SCALARS = (
    st.none() | st.booleans() | st.integers(-2, 3) | st.sampled_from([-1.5, 0.0, 1.0, 2.5, 1e19]) | TEXTS
)
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner), max_leaves=6
)
LITERALS = (SCALARS | st.lists(SCALARS, max_size=3)).map(lambda value: json.dumps(value, ensure_ascii=False))
TIMES = st.sampled_from(
    ["NOW", NOON, "timestamp('2026-01-31T13:00:00+01:00')", "timestamp('2026-01-31T12:00:00.000000001Z')"]
)
COMPARISONS = st.sampled_from(["==", "!=", "<", "<=", ">", ">=", "in"])


def form(template, *parts):
    return st.tuples(*parts).map(lambda found: template.format(*found))


MAPS = st.sampled_from(["json", "headers", "json.a", "json['b']"])
OPERANDS = st.one_of(
    LITERALS,
    TIMES,
    MAPS,
    st.sampled_from(["key", "topic"]),
    form("{}.{}", MAPS, NAMES),
    form("{}[{}]", MAPS, LITERALS | st.sampled_from(["0", "1", "key"])),
)
TERMS = st.one_of(
    OPERANDS,
    form("{}({})", st.sampled_from(["size", "int", "double"]), OPERANDS),
    form("string({})", st.sampled_from(["key", "headers.a", "-3", "size(json)", "null", "[1]"])),
)
TESTS = st.one_of(
    form("{} {} {}", TERMS, COMPARISONS, TERMS),
    form("has({}.{})", MAPS, NAMES),
    form("({}).{}({})", TERMS, st.sampled_from(["startsWith", "endsWith", "contains"]), TERMS),
)
CONDITIONS = st.recursive(
    TESTS | TERMS,
    lambda inner: st.one_of(
        form("{} && {}", inner, inner),
        form("{} || {}", inner, inner),
        form("!({})", inner),
        form("({}) {} ({})", inner, COMPARISONS, inner),
    ),
    max_leaves=4,
)


@pytest.fixture(scope="module")
def reference():
    """Return a function that evaluates a condition with the reference implementation."""
    from cel_expr_python import cel

    environment = cel.NewEnv(variables=dict.fromkeys(("key", "headers", "topic", "json"), cel.Type.DYN))

    def evaluate(text, **data):
        result = environment.compile(text, disable_check=True).eval(data=data)
        return result.value() if result.type() == cel.Type.BOOL else "error"

    return evaluate


@pytest.mark.slow  # `make test` does not install the reference.
@settings(max_examples=400, deadline=None)
@given(
    st.lists(CONDITIONS | TESTS, min_size=3, max_size=3),
    TEXTS,
    st.dictionaries(NAMES, TEXTS),
    st.dictionaries(NAMES, VALUES) | VALUES,
)
def test_results_equal_those_of_the_reference(reference, texts, key, headers, value):
    pairs = [(name, text.encode()) for name, text in headers.items()]
    subject = Subject("a", key.encode(), json.dumps(value).encode(), pairs, NOON_US)
    for text in texts:
        try:
            ours = Condition(text.replace("NOW", "timestamp")).test(subject)
        except EvaluationError:
            ours = "error"
        condition = Condition(text.replace("NOW", "timestamp"))
        assert stepwise(condition, subject) == at_once(condition, subject), text
        theirs = reference(text.replace("NOW", NOON), key=key, headers=headers, topic="a", json=value)
        assert ours == theirs, text
