"""The examples of the guide to retries do what the page says."""

import json
import re
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

import holdfast
from holdfast import GroupDefinition, Outcome, Retry, Verdict
from holdfast.testing import TestBus

from .guide import blocks, run_block

PAGE = "build/retries.md"


async def charge(cents):
    if not cents:
        raise ConnectionError("the bank is down")


async def test_a_poison_message_is_tried_five_times_and_blocks_only_its_key(client, test):
    await run_block(blocks(PAGE, "Retries and dead letters")[0], bus=test, charge=charge)
    await test.publish("orders", {"id": 2}, key="bob")
    await test.publish("orders", {"cents": 1}, key="ada")
    await test.settle()
    assert sorted(each.key for each in test.calls("billing")) == [b"ada", b"bob"]
    await test.advance(60)
    assert [letter.attempts for letter in test.dead_letters("orders.dead")] == [5]


async def test_the_policy_for_a_day_outlasts_the_day_despite_its_jitter(client, test):
    policy = eval(blocks(PAGE, "Set the backoff")[0], {"Retry": Retry})

    @test.subscriber("orders", group="billing", retry=policy, dead_letter="orders.dead")
    async def bill(order: dict) -> None:
        await charge(0)

    await test.publish("orders", {})
    for hours, letters in ((30, 0), (4, 1)):
        await test.advance(hours * 3_600)
        assert len(test.dead_letters("orders.dead")) == letters


async def test_the_outcome_for_a_429_makes_no_dead_letter(client, test):
    page = (Path(__file__).resolve().parents[2] / "docs" / PAGE).read_text()
    outcome, accepted = re.search(r"\b429\b[^|]*\| `(\w+)\(", page)[1], Counter()

    @test.subscriber("orders", group="billing", ordering="none", retry=Retry(attempts=2), dead_letter="dead")
    async def bill(order: dict) -> None:
        if accepted[period := test.clock.time() // 10] == 2:
            raise getattr(holdfast, outcome)(10)
        accepted[period] += 1

    for _ in range(10):
        await test.publish("orders", {})
    await test.advance(60)
    assert (accepted.total(), test.dead_letters("dead")) == (10, [])


async def test_fatal_and_classify_choose_the_outcome(client, test):
    class BankClosedError(Exception):
        pass

    errors = [BankClosedError()] * 2

    async def charge(cents):
        if errors:
            raise errors.pop()

    code = blocks(PAGE, "Choose the outcome of a failure")[0]
    await run_block(
        code, bus=test, charge=charge, BankClosedError=BankClosedError, Outcome=Outcome, Verdict=Verdict
    )
    for order in ({"cents": 1}, {}):
        await test.publish("orders", order, key="ada")
    await test.advance(130)
    assert test.attempts("billing") == [1, 1, 1, 1]
    assert [letter.errors[-1][1] for letter in test.dead_letters("orders.dead")] == ["KeyError: 'cents'"]


async def test_the_breaker_pauses_the_handler_and_tries_one_record(client, test):
    await run_block(blocks(PAGE, "Circuit breakers")[0], bus=test, charge=charge)
    for number in range(30):
        await test.publish("orders", {"cents": 0}, key=number)
    await test.advance(14)
    assert len(test.calls("billing")) == 10
    await test.advance(2)
    assert len(test.calls("billing")) == 11


async def test_a_parked_record_keeps_its_key_in_order(client, test):
    known, saved = {"delivered"}, []

    async def save(status):
        saved.append(status)

    await run_block(blocks(PAGE, "Let a key wait for its failed record")[0], bus=test, KNOWN=known, save=save)
    for status in ("scanned", "delivered"):
        await test.publish("parcels", status, key="P1")
    await test.advance(60)
    assert saved == []
    known.add("scanned")
    await client.restore_parked("tracking")
    await test.settle()
    assert saved == ["scanned", "delivered"]


@pytest.mark.parametrize(
    ("ordering", "passed"), [("partition", []), ("key", ["other key"]), ("none", ["same key", "other key"])]
)
async def test_a_parked_record_holds_up_its_partition_or_key(client, test, ordering, passed):
    handled = []
    await client.create_topic("orders", partitions=1)

    @test.subscriber("orders", group="billing", ordering=ordering)
    async def bill(order: str) -> None:
        if order == "early":
            raise holdfast.ParkRecord(30)
        handled.append(order)

    await client.publish_many("orders", ["early", "same key", "other key"], keys=["ada", "ada", "bob"])
    await test.advance(100)
    assert handled == passed


def shown(commands, heading):
    """Run the command of a transcript, and compare the heads of the columns with the page."""
    command, heads, _ = blocks(PAGE, heading, "console")[0].splitlines()
    assert commands(command.removeprefix("$ ")).out.splitlines()[0].split() == heads.split()


def test_the_commands_list_redrive_and_discard(commands):
    bus = commands.bus
    for topic in ("orders", "orders.dead"):
        bus.create_topic(topic, partitions=1)
    bus.create_group(
        "billing", holdfast.GroupDefinition(topics="orders", ordering="key", dead_letter="orders.dead")
    )
    bus.publish_many("orders", ["other", "cents", "later"], ["ada", "bob", "cy"])
    bus.settle(
        nacks=[
            holdfast.Nack(
                each.token,
                error=f"KeyError: {each.record.value}",
                kind="reject" if each.record.offset < 2 else "retry",
            )
            for each in bus.receive("billing", 3)
        ]
    )
    shown(commands, "Dead letters")
    shown(commands, "Acting on one stuck record")
    for line in blocks(PAGE, "Dead letters", "sh")[0].splitlines():
        commands(line.partition("#")[0])
    assert [each.value for each in commands.test.records("orders")[3:]] == [b"cents"]
    assert list(bus.dead_letters("orders.dead")) == []


async def test_a_handler_of_dead_letters_gets_their_errors():
    (code,) = blocks("build/retries.md", "React to a final failure")
    async with TestBus() as test:

        @test.subscriber("orders", group="billing", dead_letter="orders.dead")
        async def bill(order: str):
            raise holdfast.RejectRecord("no card")

        names = await run_block(code, bus=test, json=json, mark_as_failed=AsyncMock())
        await test.publish("orders", "x", key="ada")
        await test.advance(1)
    names["mark_as_failed"].assert_awaited_once_with(b"ada", ["no card"])


async def test_mails_that_are_published_later_do_not_stop_the_ready_ones(client, test):
    morning, delivered, crashes = test.clock.time() + 3_600, [], []

    def seconds_until_morning(reader):
        return max(0, morning - test.clock.time()) if reader != "awake" else 0

    async def deliver(mail):
        delivered.append(mail["to"])

    async def publish_and_crash_once(topic, mail, **options):
        await client.publish_later(topic, mail, **options)
        if mail["to"] == 7 and not crashes:
            crashes.append(mail)
            raise ConnectionError

    limited = GroupDefinition(topics=["mail"], ordering="none", max_retrying=2)
    await client.create_topic("mail", partitions=1)
    await client.create_group("mailer", limited)
    code = blocks(PAGE, "Postpone many records for hours")[0]
    bus = SimpleNamespace(subscriber=test.subscriber, publish_later=publish_and_crash_once)
    await run_block(code, bus=bus, seconds_until_morning=seconds_until_morning, deliver=deliver)
    for reader in (*range(20), "awake"):
        await test.publish("mail", {"to": reader})
    await test.advance(5)
    assert (delivered, len(crashes)) == (["awake"], 1)
    await test.advance(3_601)
    assert sorted(delivered[1:]) == list(range(20))
    assert len(test.records("mail")) == 21  # Other groups of the topic get no copies.
