"""`==`, `!=` and `in` fail on different types, except for readers that keep the rule of release 1.4."""

from __future__ import annotations

import itertools
import json

import pytest

from holdfast import Condition, GroupDefinition
from holdfast.conditions import EvaluationError, Subject
from holdfast.conditions.strict import ReportingCondition, StrictCondition
from holdfast.conditions.values import AbsentError
from tests.filters.levels import set_level

FAILS, ABSENT = "fails", "absent"
CASES = [
    ("json.a == 5", {True: [5, 5.0], False: [6, 5.5, None], FAILS: ["5", True, [5], {}]}),
    ("'5' == json.a", {True: ["5"], False: ["6", None], FAILS: [5]}),
    ("json.a == true", {True: [True], False: [False], FAILS: [1, "true"]}),
    ("json.a != 5", {True: [6, None], False: [5], FAILS: ["5"]}),
    ("!(json.a == '5')", {True: ["6"], False: ["5"], FAILS: [5]}),
    ("json.a != null", {True: [5, "5", []], False: [None]}),
    ("json.a == [5]", {True: [[5]], False: [[6], ["5"]], FAILS: [5]}),
    ("json.a == json.one || json.a in ['', 0]", {True: [1], False: [2], FAILS: ["1"]}),
    ("json.a in [5, 6]", {True: [6.0], False: [7, None], FAILS: ["5"]}),
    ("json.a in [5, '5', null]", {True: [5, "5", None], False: [7, "7"], FAILS: [True]}),
    ("5 in json.a", {True: [["5", 5]], False: [[], [None], ["5", 6.5], {}], FAILS: [["5"], {"5": 1}]}),
    ("5 in json.a || '5' in json.a", {True: [[5], ["5"]], False: [[7], ["7"]], FAILS: [[True]]}),
    ("json.a == 5 || json['a'] == '5'", {True: [5, "5"], False: [7, 7.5, "7"], FAILS: [True]}),
    ("json.a != 5 && json.a != '5'", {True: [7, "7"], False: [5, "5"]}),
    ("json.a == 'all' || json.a > 5", {True: ["all", 7], False: [3]}),
    ("json.a == 5 || json.one == '5'", {True: [5], FAILS: ["5", 7]}),
    ("json.a == 5 && json.gone == 5", {False: [7], ABSENT: [5, "5"]}),
    ("!(json.a == 5 && json.gone == 5)", {True: [7], ABSENT: [5], FAILS: ["5"]}),
    ("key == 5", {FAILS: [5]}),
]


def outcome(condition, value):
    """Return what both evaluators give."""
    subject, found = Subject("t", b"5", json.dumps({"a": value, "one": 1}).encode(), (), 0), set()

    def stepwise(subject):
        found.add((yield from condition.evaluate_stepwise(subject)))

    for evaluate in (lambda it: found.add(condition.evaluate(it)), lambda it: list(stepwise(it))):
        try:
            evaluate(subject)
        except EvaluationError as error:
            found.add(ABSENT if isinstance(error, AbsentError) else FAILS)
    (only,) = found
    return only


@pytest.mark.parametrize(("where", "expected"), CASES, ids=[where for where, _ in CASES])
def test_a_comparison_fails_on_a_type_that_the_condition_does_not_expect(where, expected):
    for result, values in expected.items():
        assert [outcome(StrictCondition(where), each) for each in values] == [result] * len(values)


def test_the_variants_never_contradict_cel():
    values = [5, 7.5, "5", "all", True, None, [5], ["5"], {}]
    for (first, _), (second, _) in itertools.combinations(CASES, 2):
        where = f"!(({first}) && !({second}))"
        kinds = Condition(where), StrictCondition(where), ReportingCondition(where)
        for value in values:
            plain, strict, reporting = (outcome(each, value) for each in kinds)
            assert strict in (plain, FAILS, ABSENT), (where, value)
            assert (reporting is True) == (plain is True), (where, value)


@pytest.fixture
async def bus(client, test):
    async with client:
        for topic in ("payments", "copies", "dead"):
            await client.create_topic(topic, partitions=1)
        yield client


async def pay(bus, test):
    await bus.publish_many("payments", [{"amount": each} for each in (5, "5", 6)])
    await test.advance(2)


@pytest.mark.parametrize(
    ("where", "options", "handled", "dead"),
    [
        ("json.amount == 5", {"dead_letter": "dead"}, [0], [1]),
        ("json.amount != 5", {"dead_letter": "dead"}, [2], [1]),
        ("json.amount in [5]", {"dead_letter": "dead", "on_filter_error": "dead_letter"}, [0], [1]),
        ("json.amount != 5", {"dead_letter": "dead", "on_filter_error": "skip"}, [1, 2], []),
        ("json.amount != 5", {"semantics": "at_most_once"}, [1, 2], []),
    ],
)
async def test_a_group_makes_a_dead_letter_unless_it_skips(bus, test, where, options, handled, dead):
    @test.subscriber("payments", group="g", where=where, **options)
    async def check(payment: bytes): ...

    await pay(bus, test)
    assert [each.offset for each in test.calls("g")] == handled
    assert [each.origin_offset for each in test.dead_letters("dead")] == dead


@pytest.mark.parametrize(("choice", "copied"), [("keep", []), ("skip", [1, 2])])
async def test_a_route_waits_unless_it_skips(bus, test, choice, copied):
    await bus.set_route("r", "payments", to="copies", where="!(json.amount == 5)", on_filter_error=choice)
    await pay(bus, test)
    assert [each.routed_from[2] for each in test.records("copies")] == copied
    assert ("'==' compares a string with an integer" in ((await bus.route("r")).reason or "")) == (not copied)


@pytest.mark.parametrize(("symbol", "matching", "errors"), [("==", [0], 1), ("!=", [1, 2], 0)])
@pytest.mark.parametrize("has_letters", [False, True])
async def test_old_groups_and_routes_match_as_before(bus, test, symbol, matching, errors, has_letters):
    where, dead = f"json.amount {symbol} 5", "dead" if has_letters else None
    choice = "dead_letter" if has_letters else None
    set_level(test, 11)
    await bus.set_route("r", "payments", to="copies", where=where, dead_letter=dead)
    await bus.create_group(
        "g",
        GroupDefinition(
            topics="payments", ordering="none", where=where, dead_letter=dead, on_filter_error=choice
        ),
    )
    set_level(test, 12)
    await pay(bus, test)
    assert [each.record.offset for each in await bus.receive("g", max_records=9, wait=1)] == matching
    await test.advance(2)
    assert [each.routed_from[2] for each in test.records("copies")] == matching
    assert test.dead_letters("dead") == []
    # `doctor` names those that have counted an error.
    counted = (await bus.group("g")).filter_errors, (await bus.route("r")).errors
    assert counted == ((0, 0) if has_letters else (errors, errors))
