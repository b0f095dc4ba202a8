"""A group counts the records that it delivers again, by cause, and keeps the counts in the log."""

from __future__ import annotations

from collections import Counter

import pytest

from holdfast import GroupDefinition, connect
from holdfast.cli.output import groups as output
from holdfast.client.model.group_diagnosis import from_diagnosis
from holdfast.client.model.groups import from_group
from holdfast.cluster.delivery.events import RecordsReturned
from holdfast.cluster.state.group_view import group_message
from holdfast.cluster.state.redeliveries import Cause
from holdfast.testing import TestBus
from holdfast.text.redeliveries import redelivery_in_words
from holdfast.text.time_text import epoch_us
from holdfast.v1 import bus_pb2
from tests.support.diagnoses import diagnosis_of
from tests.support.live_kit import GROUP, Client, World, definition
from tests.support.waiting import eventually

A, B = ("t", 0, 0), ("t", 0, 1)


def holding_ten(**fields):
    world = World({"t": 1, "dead": 1})
    member = Client(world, "a", definition=definition(ack_timeout_ms=5_000, **fields))
    world.publish("t", 0, *[b""] * 10)
    world.settle_down()
    return world, member


def described(world):
    return from_group(world.read(lambda reader: group_message(reader, GROUP)))


def reconnect(world, member):
    member.disconnect()
    member.connect([A])


def change_leader(world, member):
    world.lead()
    member.start["unsettled"] = 10
    member.connect([A])


def seek(world, member):
    member.ack(A, B)
    world.settle_down()
    world.seek("t", 0, 1)


@pytest.mark.parametrize(
    ("happen", "counts"),
    [
        (lambda world, member: member.ack(A), {}),
        (lambda world, member: member.nack(B), {"failure": 9}),
        (lambda world, member: member.nack(B, bus_pb2.NACK_KIND_RELEASE), {"handover": 9}),
        (lambda world, member: member.disconnect(orderly=True), {"handover": 10}),
        (lambda world, member: member.disconnect(), {"death": 10}),
        (lambda world, member: world.advance(5), {"silence": 10}),
        (reconnect, {"reconnection": 9}),
        (change_leader, {"leader_change": 9}),
        (seek, {"seek": 9}),
    ],
)
def test_each_cause_is_counted(happen, counts):
    world, member = holding_ten()
    happen(world, member)
    world.advance(2)
    assert described(world).redeliveries == counts
    if happen is not seek:  # The service reports the settled records of a seek.
        told = [event for event in world.events if isinstance(event, RecordsReturned)]
        assert sum((Counter({event.cause: event.records}) for event in told), Counter()) == counts


def test_a_dead_letter_is_no_redelivery():
    retry = bus_pb2.RetryPolicy(max_attempts=1)
    world, member = holding_ten(max_lease_ms=1_000, retry=retry, dead_letter_topic="dead")
    world.advance(1.5)
    assert (described(world).redeliveries, len(world.letters("dead"))) == ({"max_lease": 9}, 1)
    member.nack(B)
    world.advance(0.8)
    assert (described(world).redeliveries["failure"], len(world.letters("dead"))) == (8, 2)


def test_a_diagnosis_says_that_workers_keep_crashing_after_the_second_crash_and_not_for_ever():
    def words(seconds):
        now_us = epoch_us(described(world).last_redelivery_at["death"]) + seconds * 1_000_000
        found = from_diagnosis(GROUP, diagnosis_of(world, now_us=now_us))
        assert found.more_workers_help
        return found.in_words()

    world, member = holding_ten()
    member.disconnect()
    world.advance(3)
    assert "has no members. A worker died 15 s ago." in words(15)
    successor = Client(world, "b", definition=definition(ack_timeout_ms=5_000))
    world.advance(1)
    successor.disconnect()
    world.advance(3)
    assert words(300).startswith("Workers keep crashing. A worker died 5 min ago.")
    assert "Start a worker" not in words(300)
    assert words(400).endswith("Start a worker.")


def test_the_command_shows_the_causes(capsys):
    world, member = holding_ten()
    member.disconnect()
    world.advance(2)
    output.group_result(described(world)).print()
    assert "10 deliveries were repeated because a worker died" in capsys.readouterr().out
    assert output.as_dict(described(world))["redeliveries"]["death"]["records"] == 10


@pytest.mark.parametrize("cause", [*Cause, "of_a_later_release"])
def test_each_known_cause_has_a_sentence_of_its_own(cause):
    facts, _ = redelivery_in_words("g", cause, 1)
    assert facts.startswith("1 delivery was repeated because") == isinstance(cause, Cause)


def test_the_command_does_not_present_a_returned_prefetch_as_failures(capsys):
    world, member = holding_ten()
    member.nack(A)
    world.advance(2)
    output.group_result(described(world)).print()
    shown = " ".join(capsys.readouterr().out.split())
    assert "10 deliveries were repeated because a call failed or asked for a wait" in shown
    assert "have not failed" in shown
    assert output.as_dict(described(world))["redeliveries"]["failure"]["records"] == 10


async def test_prefetched_records_count_as_redeliveries_after_a_leader_change():
    client = connect("127.0.0.1:7450")
    async with TestBus(client) as bus, client:
        await client.create_topic("t", partitions=1)
        await client.publish_many("t", range(10))
        async with client.join("g", GroupDefinition(topics="t")) as member:
            begun = await member.take(3)
            session = member.session
            bus.restart_broker()
            await eventually(lambda: member.session not in ("", session))
            await bus.advance(1)
            assert (len(begun), (await client.group("g")).redeliveries) == (3, {"leader_change": 7})
