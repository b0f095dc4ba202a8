"""A failing filter is reported everywhere, and a record is "done" only if a member acknowledged it."""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from decimal import Decimal

import pytest

from holdfast import GroupDefinition, Nack
from holdfast.cli.commands import route as route_command
from holdfast.cli.output import groups as group_output
from holdfast.cli.output.printing import to_json
from holdfast.cli.output.results import print_text
from holdfast.errors import FailedPreconditionError, InvalidArgumentError

WRONG, RIGHT = "json.amount >= 100", "double(json.amount) >= 100"
FRAUD = GroupDefinition(topics="payments", ordering="none", where=WRONG, dead_letter="dead")


@pytest.fixture
async def bus(client, test):
    async with client:
        for topic in ("payments", "dead"):
            await client.create_topic(topic, partitions=1)
        await pay(client, Decimal("199.99"), 5, 500)
        yield client


async def pay(bus, *amounts):
    await bus.publish_many("payments", [{"amount": each} for each in amounts], keys=["ada"] * len(amounts))


async def take(bus, test, definition=None, nack=None):
    """Settle all records that the group gets, and return their offsets."""
    offsets = []
    for _ in range(3):
        while got := await bus.receive("fraud", 100, definition=definition):
            offsets += [each.record.offset for each in got]
            if nack:
                await bus.settle(nacks=[Nack(each.token, "a bug", nack) for each in got])
            else:
                await bus.settle([each.token for each in got])
        await test.advance(0.5)
    return offsets


async def find(bus, offset):
    return (await bus.find_record("payments", 0, offset)).groups[0]


async def outcomes(bus, count=3):
    return [(await find(bus, offset)).outcome for offset in range(count)]


async def test_count_error_and_advice_reach_the_log_the_description_and_where(bus, test, caplog, capsys):
    assert await take(bus, test, replace(FRAUD, on_filter_error="skip")) == [2]
    test.restart_broker()
    group_output.group_result(await bus.group("fraud")).print()
    (logged,) = [each.message for each in caplog.records if each.name.startswith("holdfast.client")]
    summary = await bus.summary(failures_only=True)
    for text in (logged, capsys.readouterr().out, summary.failing_filters["fraud"]):
        assert "failed on 1 record, last on payments[0]@0: '>=' does not take" in text
        assert "double()" in text
    assert "Not every failure is logged; `holdfast group describe fraud`" in logged
    assert await outcomes(bus) == ["failed", "filtered", "done"]
    assert "double()" in (await find(bus, 0)).caveat_in_words


@pytest.mark.parametrize(
    "options",
    [{"ordering": "partition"}, {"ordering": "key"}, {"ordering": "key", "fair_by": "key"}],
    ids=str,
)
async def test_dead_letters_keep_the_records_until_the_filter_is_corrected(bus, test, options):
    definition = replace(FRAUD, **options)
    await pay(bus, "300", 400)
    assert await take(bus, test, replace(definition, on_filter_error="dead_letter")) == [2, 4]
    assert await outcomes(bus) == ["dead", "filtered", "done"]
    assert (await bus.group("fraud")).filter_errors == len(test.dead_letters("dead")) == 2
    group = await bus.put_group("fraud", replace(definition, where=RIGHT))
    assert (group.filter_errors, group.definition.on_filter_error) == (0, "dead_letter")
    await bus.redrive_dead_letters("dead")
    await test.advance(60)
    assert await take(bus, test) == [5, 6]
    group = await bus.put_group("fraud", replace(definition, on_filter_error="skip"))
    assert group.definition.on_filter_error == "skip"


async def test_a_handler_gets_past_more_failures_than_may_wait_for_a_retry(bus, test, caplog):
    await bus.create_group(
        "fraud", replace(FRAUD, ordering="key", max_retrying=2, on_filter_error="dead_letter")
    )
    for amount in (*"123456789", 100):
        await pay(bus, amount)

    @test.subscriber(
        "payments",
        group="fraud",
        ordering="key",
        where=WRONG,
        dead_letter="dead",
        on_filter_error="dead_letter",
    )
    async def check(payment: dict): ...

    await test.advance(1)
    assert [each.offset for each in test.calls("fraud")] == [2, 12]
    assert "group fraud: the filter failed on 10 records" in caplog.text


async def test_without_its_dead_letter_topic_a_record_is_not_lost(bus, test):
    with pytest.raises(InvalidArgumentError, match="on_filter_error"):
        await bus.create_group("fraud", replace(FRAUD, dead_letter=None, on_filter_error="dead_letter"))
    await bus.create_group("fraud", replace(FRAUD, on_filter_error="dead_letter"))
    await bus.delete_topic("dead")
    assert await take(bus, test) == [2]
    assert (await find(bus, 0)).stage == "parked"


async def test_a_changed_filter_or_a_seek_makes_earlier_records_unknown(bus, test):
    await take(bus, test, replace(FRAUD, on_filter_error="skip"))
    await bus.put_group("fraud", replace(FRAUD, where=RIGHT))
    await pay(bus, 100)
    await test.advance(60)
    assert await take(bus, test) == [3]
    assert await outcomes(bus, 4) == ["unknown", "unknown", "unknown", "done"]
    await bus.seek_group("fraud", "payments", "earliest")
    assert await take(bus, test) == [0, 2, 3]
    assert await outcomes(bus, 4) == ["done", "filtered", "done", "done"]
    await pay(bus, 100)
    await bus.seek_group("fraud", "payments", "latest")
    assert (await find(bus, 4)).caveat == "moved"


async def test_a_discarded_record_is_not_done(bus, test):
    await take(bus, test, FRAUD, "park")
    await bus.restore("fraud", [("payments", 0, 2)], discard=True)
    await pay(bus, 100)
    await take(bus, test)
    assert [(await find(bus, offset)).caveat for offset in (2, 3)] == ["discarded", None]


@pytest.mark.parametrize("erased", [True, False])
async def test_a_record_whose_dead_letter_cannot_be_found_is_not_done(bus, test, erased):
    await take(bus, test, FRAUD, "reject")
    if erased:
        await bus.erase("dead", keys=["ada"])
    else:
        await bus.put_group("fraud", replace(FRAUD, dead_letter=""))
    assert (await find(bus, 2)).caveat == "dead letters removed"


async def test_a_record_that_is_settled_before_its_delivery_is_not_done(bus, test):
    @test.subscriber("payments", group="fraud", ordering="none", semantics="at_most_once")
    async def check(payment: dict): ...

    await test.advance(1)
    assert (await find(bus, 2)).caveat == "at most once"


async def test_the_failures_of_a_named_replay_leave_the_live_record_done(bus, test, caplog):
    async def again(payment: dict):
        raise ValueError

    @test.subscriber(
        "payments",
        group="fraud",
        dead_letter="dead",
        on_filter_error="dead_letter",
        fatal=(ValueError,),
        on_replay=again,
    )
    async def check(payment: dict): ...

    await test.advance(1)
    await bus.start_replay("again", group="fraud", start="earliest", where=WRONG)
    await test.advance(1)
    assert len(test.dead_letters("dead")) == 2  # The condition fails on one, and the handler on the other.
    assert "a condition of the replay failed on 1 record" in caplog.text
    assert await outcomes(bus) == ["done"] * 3


async def test_every_reader_warns_of_a_comparison_that_is_never_true(bus, caplog):
    await bus.create_group("fraud", replace(FRAUD, where="key == 42"))
    await bus.set_route("copy", "payments", to="dead", where="key == 42")
    with pytest.raises(FailedPreconditionError, match="failed on 3 records"):
        await anext(bus.replay("payments", where="key == 42"))
    assert caplog.text.count("never true") == 3


@pytest.mark.parametrize(("where", "says"), [(None, "fraud --where none"), ("key == 42", "never true")])
async def test_a_handler_warns_of_a_doubtful_filter(bus, test, caplog, where, says):
    await bus.create_group("fraud", replace(FRAUD, where="key == 42"))
    caplog.clear()

    @test.subscriber("payments", group="fraud", ordering="none", where=where)
    async def check(payment: dict): ...

    await test.settle()
    assert caplog.text.count(says) == 1


async def test_where_says_why_a_route_skips_a_matching_record(bus, test):
    await bus.create_topic("large")
    await bus.set_route("large", "payments", to="large", where=RIGHT, start="earliest")
    await take(bus, test, replace(FRAUD, on_filter_error="dead_letter"))
    await bus.put_group("fraud", replace(FRAUD, where=RIGHT))
    await bus.redrive_dead_letters("dead")
    await test.advance(1)
    small, copy = [(await bus.find_record("payments", 0, offset)).routes[0] for offset in (1, 3)]
    assert "redriven copy" in copy.detail
    assert "redriven copy" not in small.detail


async def test_a_route_with_an_error_is_printed_with_its_time(bus, test, capsys):
    await bus.set_route("copy", "payments", to="dead", where=WRONG, start="earliest", on_filter_error="skip")
    await test.advance(1)
    printed = json.loads(to_json(asdict(await bus.route("copy"))))
    assert printed["last_error_at"].endswith("Z")
    assert "double()" in printed["last_error"]
    print_text(route_command._describe(await bus.route("copy")))
    assert f"error time   {printed['last_error_at']}" in capsys.readouterr().out


@pytest.mark.parametrize("places", [None, [("payments", 0, offset) for offset in range(5)]])
async def test_a_restore_skips_only_the_parked_records_for_which_the_filter_is_false(
    bus, test, places, caplog
):
    await bus.publish("payments", {"amount": 1, "takes many turns": [[1]] * 100_000})
    assert await take(bus, test, replace(FRAUD, where=""), nack="park") == [0, 1, 2, 3]
    await pay(bus, 7)
    await bus.put_group("fraud", FRAUD)
    assert await bus.restore_parked("fraud", places) == 4
    assert "its filter has skipped 2 of the restored records" in caplog.text
    test.restart_broker()
    await test.advance(10)
    assert await take(bus, test) == [0, 2]
    assert not await bus.retries("fraud")
