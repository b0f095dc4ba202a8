"""What is noted of a membership, by its messages."""

from __future__ import annotations

import pytest

from holdfast.chaos.checker.delivery_events import Joined, SessionOver, Silent, Told, Unanswered
from holdfast.chaos.checker.history import Event, History
from holdfast.chaos.members.notes import MemberNotes
from holdfast.client.model.events import Assigned, Disconnected, Welcomed
from holdfast.errors import UnavailableError
from holdfast.v1 import bus_pb2
from tests.support.member_kit import Member


class Book:
    """A history."""

    def __init__(self) -> None:
        self.told: list[Told] = []

    def add(self, event: Event) -> None:
        if isinstance(event, Told):
            self.told.append(event)

    def amend(self, event: Event) -> None:
        assert event in self.told


async def working(*partitions: int) -> tuple[Member, MemberNotes, list[Told]]:
    book, member = Book(), Member()
    notes = MemberNotes(book, "worker", 1, member, member.link.loop.time, lambda spot: None)
    member.connect(*partitions)
    return member, notes, book.told


async def test_an_ack_refused_after_its_partition_has_gone_is_not_taken_for_confirmed() -> None:
    member, notes, told = await working(0, 1)
    member.hand(1, 4, 5)
    for record in await member.take(2):
        notes.told(record, "ack")
        record.ack()
    said = member.say()
    member.assign(0)
    member.answer(said, 4)
    assert [(each.offset, bool(each.refused), each.confirmed is None) for each in told] == [
        (4, True, True),
        (5, False, False),
    ]


async def test_one_answer_may_confirm_earlier_acks() -> None:
    member, notes, told = await working(0)
    member.hand(0, 0, 1)
    said = []
    for record in await member.take(2):
        notes.told(record, "ack")
        record.ack()
        said.append(member.say())
    member.answer(said[1], also=[said[0].number])
    assert all(each.confirmed is not None for each in told)


@pytest.mark.parametrize(("heard", "ended", "orderly"), [(3.0, 3.0, False), (11.0, 10.0, True)])
async def test_a_member_that_leaves_over_a_broken_stream_has_not_left_in_order(heard, ended, orderly) -> None:
    history, member = History(), Member()
    notes = MemberNotes(history, "worker", 1, member, lambda: 10.0, lambda spot: None)
    notes.on_event(Welcomed("worker", ""))
    notes.over(known=True, orderly=True)
    member.link._received_at = heard
    notes.on_event(Disconnected(UnavailableError("connection reset")))
    (end,) = [event for event in history.events if isinstance(event, SessionOver)]
    assert (end.at, end.orderly) == (pytest.approx(ended, abs=0.001), orderly)


@pytest.mark.parametrize(("answered", "silences"), [(11.0, 0), (16.0, 1)])
async def test_a_silence_is_noted_while_a_member_leaves(answered, silences) -> None:
    history, member, now = History(), Member(), 10.0
    notes = MemberNotes(history, "worker", 1, member, lambda: now, lambda spot: None)
    member.hear()
    notes.on_event(Welcomed("worker", ""))
    notes.over(known=True, orderly=True)
    now = answered
    member.hear()
    noted = [event for event in history.events if isinstance(event, Silent)]
    assert [event.at <= 10.0 and answered <= event.until for event in noted] == [True] * silences


async def test_claims_that_are_unanswered_or_refused_are_noted() -> None:
    history, member = History(), Member()
    notes = MemberNotes(history, "worker", 1, member, lambda: 10.0, lambda spot: None)
    member.connect(0)
    member.hand(0, 4, 5)
    spots = [(record.topic, 0, record.offset) for record in await member.take(2)]
    member.link.core.records.disconnect()
    member.greet()
    member.greet()
    member.hear(welcome={"kept": [bus_pb2.Holding(topic=spots[0][0], partition=0, base=5, runs=[0, 1])]})
    notes.on_event(Welcomed("worker", ""))
    notes.over(known=True)
    assert [event.held for event in history.events if isinstance(event, Unanswered)] == [[], spots]
    assert [event.refused for event in history.events if isinstance(event, Joined)] == [spots[:1]]


async def test_a_late_refusal_belongs_to_the_earlier_of_two_acks() -> None:
    member, notes, told = await working(0)
    said = []
    for _ in range(2):
        member.hand(0, 4)
        (record,) = await member.take(1)
        notes.told(record, "ack")
        record.ack()
        said.append(member.say())
    member.answer(said[0], 4)
    member.answer(said[1])
    assert [(bool(each.refused), each.confirmed is None) for each in told] == [(True, True), (False, False)]


async def test_a_silence_goes_on_if_a_stopped_program_wakes_up_during_a_cut() -> None:
    history, member, now = History(), Member(), 10.0
    notes = MemberNotes(history, "worker", 1, member, lambda: now, lambda spot: None)
    member.hear()
    notes.on_event(Welcomed("worker", ""))
    notes.silent(16.5)
    now = 17.0
    member.hear()
    assert [event.until for event in history.events if isinstance(event, Silent)] == [17.0]


@pytest.mark.parametrize(("fence", "outcome"), [(0, "ack"), (8, "release")])
async def test_a_repeated_ack_is_noted_as_what_the_member_sends(fence, outcome) -> None:
    member, notes, told = await working(0)
    member.hand(0, 4)
    (record,) = await member.take(1)
    notes.told(record, "ack")
    record.ack()
    member.say()
    member.cut()
    member.greet()
    kept = bus_pb2.Holding(topic="orders", base=4, runs=[0, 1])
    member.hear(welcome={"definition": member.definition, "kept": [kept]})
    member.hear(assignment={"partitions": [{"topic": "orders", "slot": 1, "fence": fence}]})
    notes.on_event(Assigned(2, {}, {}))
    said = member.say()
    member.answer(said)
    assert bool(said.acks) == (outcome == "ack")
    assert [(each.outcome, each.confirmed is not None) for each in told] == [("ack", False), (outcome, True)]
