"""A filter skips only what does not match: a group keeps the other records, and a route waits at them."""

from __future__ import annotations

from dataclasses import replace
from decimal import Decimal

import pytest

from holdfast import Condition, GroupDefinition
from holdfast.conditions import EvaluationError, Subject
from holdfast.conditions.values import AbsentError
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.operations.checkup import check_up
from holdfast.operations.findings import of_old_filters
from holdfast.v1 import groups_pb2, routes_pb2
from holdfast.v1.methods import Groups, Routes
from tests.apply.kit import apply, passes
from tests.filters.levels import set_level

LARGE = "json.amount >= 100"
#: The records at the offsets 0 to 6. The filter cannot judge those at 3 and 5.
VALUES = [
    {},
    {"amount": None},
    {"amount": 100},
    {"amount": Decimal(250)},
    {"amount": 1},
    b"\xff",
    {"amount": 900},
]
FILE = f"""
    groups.fraud = {{topics = "payments", ordering = "none", where = "{LARGE}"}}
    routes.large = {{topics = "payments", to = "large", where = "{LARGE}"}}
"""


@pytest.fixture
async def bus(client, test):
    async with client:
        for topic in ("payments", "large", "dead"):
            await client.create_topic(topic, partitions=1)
        yield client


async def pay(bus, test):
    await bus.publish_many("payments", VALUES, keys=list("abcdefg"))
    await test.advance(2)


def start(test, **options):
    @test.subscriber("payments", group="fraud", where=LARGE, **{"ordering": "none", **options})
    async def check(payment: bytes): ...


def handled(test):
    return [each.offset for each in test.calls("fraud")]


async def parked(bus):
    return [each.offset for each in await bus.retries("fraud")]


def copied(test):
    return [each.routed_from[2] for each in test.records("large")]


async def named_by_doctor(bus):
    return [each.title.split()[1] for each in of_old_filters(await bus.routes(), await bus.groups())]


@pytest.mark.parametrize(
    ("where", "is_absent"),
    [
        ("json.gone > 1", True),
        ("json.none > 1", True),
        ("json.none.below == 1", True),
        ("json.list[0] == 1", True),
        ("json.none", True),
        ("double(json.none) > 1.0", True),
        ("headers.gone == 'a'", True),
        ("json.text > 1 && json.gone > 1", True),
        ("json.gone > 1 && json.text > 1", True),
        ("json.gone > 1 || json.none > 1", True),
        ("json.gone > 1 || json.text > 1", False),
        ("json.text > 1 || json.gone > 1", False),
        ("json.text > 1", False),
        ("json.text.below == 1", False),
        ("int(json.text) == 1", False),
    ],
)
def test_only_a_missing_or_null_field_means_no_match(where, is_absent):
    condition, subject = (
        Condition(where),
        Subject("t", b"", b'{"none": null, "text": "a", "list": []}', (), 0),
    )
    for evaluate in (condition.evaluate, lambda it: list(condition.evaluate_stepwise(it))):
        with pytest.raises(EvaluationError) as caught:
            evaluate(subject)
        assert isinstance(caught.value, AbsentError) is is_absent


@pytest.mark.parametrize(
    ("choice", "dead"), [(None, [3, 5]), ("keep", [3, 5]), ("skip", []), ("dead_letter", [0, 1, 3, 5])]
)
async def test_a_record_that_the_filter_cannot_judge_becomes_a_dead_letter(bus, test, choice, dead):
    start(test, dead_letter="dead", on_filter_error=choice)
    await pay(bus, test)
    assert handled(test) == [2, 6]
    assert [each.origin_offset for each in test.dead_letters("dead")] == dead
    assert (await bus.group("fraud")).filter_errors == 4


@pytest.mark.parametrize(
    "options",
    [
        {"ordering": "partition"},
        {"ordering": "partition", "semantics": "exactly_once"},
        {"ordering": "key"},
        {"ordering": "key", "fair_by": "key"},
        {"ordering": "none"},
    ],
    ids=str,
)
async def test_without_a_dead_letter_topic_it_is_parked_until_it_is_restored(bus, test, options, caplog):
    start(test, **options)
    await pay(bus, test)
    assert "Such records are parked" in caplog.text
    test.restart_broker()
    await test.advance(10)
    assert handled(test) == ([2] if options["ordering"] == "partition" else [2, 6])
    assert await parked(bus) == [3, 5]
    assert (await bus.group("fraud")).filter_errors == 4
    await bus.restore_parked("fraud")
    await test.advance(2)
    assert sorted(handled(test)) == [2, 3, 5, 6]
    assert sum(each.records for each in await bus.lag("fraud")) == 0


async def test_a_parked_record_holds_up_its_key(bus, test):
    start(test, ordering="key")
    await bus.publish_many("payments", [{"amount": each} for each in ("100", 200, 300)], keys=list("aab"))
    await test.advance(2)
    assert handled(test) == [2]


async def test_a_partition_stops_when_too_many_records_are_parked(bus, test):
    await bus.create_group(
        "fraud", GroupDefinition(topics="payments", ordering="none", where=LARGE, max_retrying=2)
    )
    start(test)
    for _ in range(5):
        await bus.publish("payments", b"text")
        await test.advance(1)
    assert await parked(bus) == [0, 1]


async def test_an_at_most_once_group_skips(bus, test):
    start(test, semantics="at_most_once")
    await pay(bus, test)
    assert (handled(test), await parked(bus)) == ([2, 6], [])


async def test_a_handler_that_does_not_choose_keeps_the_choice_of_its_group(bus, test):
    await bus.create_group(
        "fraud", GroupDefinition(topics="payments", ordering="none", where=LARGE, on_filter_error="skip")
    )
    start(test, ack_timeout=9)
    await pay(bus, test)
    assert (handled(test), await parked(bus)) == ([2, 6], [])
    start(test, on_filter_error="keep")
    await test.advance(1)
    await pay(bus, test)
    assert await parked(bus) == [10, 12]


async def test_clients_of_the_last_release_get_the_default_and_undo_no_choice(bus):
    async def put(**fields):
        group = {"topics": ["payments"], "where": LARGE, **fields}
        await bus._connected.call(Groups.PutGroup, groups_pb2.PutGroupRequest(name="fraud", definition=group))
        route = {"topics": ["payments"], "target": "large", "where": LARGE}
        await bus._connected.call(Routes.SetRoute, routes_pb2.SetRouteRequest(name="large", definition=route))
        return (await bus.group("fraud")).definition.on_filter_error, (
            await bus.route("large")
        ).on_filter_error

    assert await put() == ("keep", "keep")
    await bus.set_route("large", "payments", to="large", on_filter_error="skip")
    assert await put(dead_letter_filter_errors=False) == ("skip", "skip")
    assert await put(where="key == 'a'") == ("skip", "skip")


async def test_a_route_waits_at_the_record_until_it_is_passed_or_corrected(bus, test):
    await bus.set_route("large", "payments", to="large", where=LARGE)
    await pay(bus, test)
    test.restart_broker()
    await test.advance(5)
    route = await bus.route("large")
    assert (copied(test), route.state, route.errors, route.lag) == ([2], "waiting", 2, 4)
    assert "`holdfast route skip large payments 0 3`" in route.reason
    assert "convert the string with double()" in route.reason
    with pytest.raises(FailedPreconditionError, match="has not come to"):
        await bus.skip_in_route("large", "payments", 0, 5)
    for place in (("dead", 0, 0), ("payments", 1, 0), ("payments", 0, -1)):
        with pytest.raises(InvalidArgumentError):
            await bus.skip_in_route("large", *place)
    for _ in range(2):  # A repeat passes no further record.
        await bus.skip_in_route("large", "payments", 0, 3)
        await test.advance(2)
    route = await bus.route("large")
    assert (route.errors, route.missed, route.lag) == (3, 0, 2)
    assert "payments[0]@5" in route.reason
    await bus.set_route("large", "payments", to="large", where=LARGE, dead_letter="dead")
    await test.advance(2)
    assert (copied(test), (await bus.route("large")).state) == ([2, 6], "running")
    assert [each.origin_offset for each in test.dead_letters("dead")] == [5]


async def test_a_route_waits_at_a_matching_record_that_it_cannot_copy(bus, test):
    await bus.set_route("large", "payments", to="large", new_key="json.id")
    await bus.publish_many("payments", [{"id": 1}, {}, {"id": 2}])
    await test.advance(2)
    assert (copied(test), (await bus.route("large")).state) == ([0], "waiting")


def test_the_commands_pass_a_record_and_choose_to_skip(commands):
    bus, test = commands.bus, commands.test
    for topic in ("payments", "large"):
        bus.create_topic(topic, partitions=1)
    commands(f"group create fraud -t payments --where '{LARGE}'")
    assert "are parked, unless they only lack a field" in commands("group describe fraud").out
    commands("group update fraud --on-filter-error skip")
    assert "filter fails are skipped" in commands("group describe fraud").out
    line = f"route set large -t payments --to large --where '{LARGE}'"
    commands(line)
    bus.publish_many("payments", VALUES)
    test.advance(2)
    commands(commands("route describe large").out.split("`")[1])
    test.advance(2)
    assert bus.route("large").lag == 2
    commands(f"{line} --on-filter-error skip")
    test.advance(2)
    assert copied(test) == [2, 6]
    commands(line)
    assert "--on-filter-error skip" in commands("changes route:large").out


@pytest.mark.parametrize("choice", [None, "skip"])
async def test_an_old_group_changes_when_a_worker_meets_the_new_level(bus, test, choice):
    set_level(test, 11)
    start(test, on_filter_error=choice)
    await pay(bus, test)
    assert (handled(test), await parked(bus), await named_by_doctor(bus)) == ([2, 6], [], ["fraud"])
    set_level(test, 12)
    await test.advance(30)
    await pay(bus, test)
    assert (await parked(bus), await named_by_doctor(bus)) == ([] if choice else [10, 12], [])


def test_a_choice_that_the_level_cannot_store_is_refused(commands):
    bus, skips = commands.bus, GroupDefinition(topics="payments", where=LARGE, on_filter_error="skip")
    bus.create_topic("payments", partitions=1)
    set_level(commands.test, 11)
    with pytest.raises(FailedPreconditionError, match="storing on_filter_error=skip needs feature level 12"):
        bus.create_group("fraud", skips)
    bus.create_group("fraud", replace(skips, on_filter_error=None))
    bus.create_group("fraud", skips)
    line = "group update fraud --on-filter-error skip"
    assert "needs feature level 12" in commands(line, status=1).err
    set_level(commands.test, 12)
    commands(line)
    assert bus.group("fraud").definition.on_filter_error == "skip"


async def test_a_worker_skips_nothing_of_the_backlog_of_an_old_group(bus, test):
    set_level(test, 11)
    definition = GroupDefinition(topics="payments", ordering="none", where=LARGE)
    await bus.create_group("fraud", definition)
    set_level(test, 12)
    await bus.put_group("fraud", replace(definition, ack_timeout=9))
    assert (await bus.group("fraud")).definition.on_filter_error is None
    await pay(bus, test)
    start(test)
    await test.advance(2)
    assert await parked(bus) == [3, 5]


@pytest.mark.parametrize("choice", ["keep", "skip"])
async def test_apply_changes_old_groups_and_routes_once(bus, test, choice):
    text = FILE.replace("}", ', on_filter_error = "skip"}') if choice == "skip" else FILE
    set_level(test, 11)
    await apply(bus, text)
    assert await passes(bus, text, strict=True, names=())
    await pay(bus, test)
    assert (copied(test), await named_by_doctor(bus)) == ([2, 6], ["large"])
    set_level(test, 12)
    assert len(await apply(bus, text)) == 2
    assert await passes(bus, text, strict=True, names=())
    assert (await bus.group("fraud")).definition.on_filter_error == choice
    assert ((await bus.route("large")).on_filter_error, await named_by_doctor(bus)) == (choice, [])


async def test_doctor_blames_the_filter_for_a_key_that_waits_behind_such_a_record(bus, test):
    start(test, ordering="key")
    await pay(bus, test)
    await bus.publish_many("payments", [{"amount": 100}] * 2, keys=list("df"))
    await test.advance(600)
    (stuck,) = [each for each in (await check_up(bus, limit=10)).findings if each.kind == "stuck"]
    assert stuck.advice.startswith("Correct the filter and restore the record, or retry it")
    await bus.retry_record("fraud", (await bus.retries("fraud"))[0])
    await test.advance(2)
    assert handled(test)[-2:] == [3, 7]
