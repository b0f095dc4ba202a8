"""The budget bounds the work between two iterations of the event loop, and changes no result."""

import asyncio
import json
from contextlib import suppress

import pytest

from holdfast.conditions import Condition, EvaluationError, Subject
from holdfast.conditions.budget import Budget, Evaluator, UnfinishedError
from holdfast.conditions.pacer import Pacer

from .kit import at_once, stepwise


def subject_of(value):
    return Subject("t", b"", json.dumps(value).encode(), (), 0)


@pytest.mark.parametrize("max_steps", [3, 8, 1_000])
def test_stepwise_evaluation_has_the_same_results_errors_and_steps(max_steps, monkeypatch):
    monkeypatch.setattr("holdfast.conditions.subject.MAX_STEPS", max_steps)
    samples = [1, True, "a", [], [1, [2]], [1.0, [2]], [True, [2]], [[], [1, [2]], "a", {"a": None}]]
    samples += [{"a": None}, {"b": None}, {"a": [1], "b": {}}, {"b": {}, "a": [1]}, {"a": [1], "b": []}]
    for text in ("json.a == json.b", "json.a in json.b || json.a != json.b", "json.a && json.b[1] == [2]"):
        condition = Condition(text)
        for subject in (subject_of({"a": a, "b": b}) for a in samples for b in samples):
            assert stepwise(condition, subject) == at_once(condition, subject), (text, subject.value)


@pytest.mark.parametrize(
    ("term", "value"),
    [
        ("json != json", [{}] * 90),
        ("json[0].contains(json[1])", ["a" * 5_000, "a" * 95 + "baa"]),
        ("json < json", "a" * 500_000),
        ("string(json) == ''", 10**4_000),
    ],
    ids=["empty maps", "near misses", "long strings", "long integers"],
)
def test_work_that_takes_few_steps_is_interrupted_too(term, value):
    with pytest.raises(UnfinishedError):
        Evaluator().evaluate(Condition("||".join([term] * 70)), subject_of(value))


def test_an_evaluation_disappears_with_its_owner():
    budget, evaluator = Budget(), Evaluator()
    evaluator.resume(budget)
    with pytest.raises(UnfinishedError):
        evaluator.evaluate(Condition("1 in json"), subject_of([0] * 20_000))
    assert len(budget.long_evaluations) == 1
    del evaluator
    assert not budget.long_evaluations


async def test_a_cheap_condition_does_not_wait_for_the_end_of_a_costly_one():
    pacer = Pacer()
    costly = asyncio.create_task(pacer.test(Condition("1 in json"), subject_of([0] * 60_000)))
    await asyncio.sleep(0)
    assert await pacer.test(Condition("json == 1"), subject_of(1))
    assert not costly.done()
    assert await costly is False


@pytest.mark.parametrize(
    ("value", "fewest", "most"),
    [
        ({"region": "us", "note": "x" * 990}, 1_000, 2_000),
        ({"region": [[[[[]]]]] * 180}, 10, 30),
        ({"region": "us"} | dict.fromkeys(range(180), 0), 30, 150),
        ({}, 200, 500),
    ],
    ids=["ordinary", "many lists", "many fields", "error"],
)
def test_a_turn_holds_many_cheap_records_and_few_costly_ones(value, fewest, most):
    budget, condition, records = Budget(), Condition("json.region == 'eu'"), 0
    evaluator = Evaluator(budget)
    while not budget.is_spent:
        records += 1
        with suppress(EvaluationError):
            evaluator.evaluate(condition, subject_of(value))
    assert fewest <= records <= most
