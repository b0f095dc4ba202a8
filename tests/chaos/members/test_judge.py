"""Each judgement of the drill ``delivery`` sees what it is for, in journals written by hand."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import pytest

from holdfast.chaos.checker.delivery_events import (
    DeadLetter,
    Handed,
    Joined,
    LagRead,
    Redriven,
    SessionOver,
    Silent,
    Spot,
    Told,
    Verdict,
)
from holdfast.chaos.checker.history import Event, Leader
from holdfast.chaos.members import judge, rules
from holdfast.chaos.members.evidence import Evidence, Gone, Letter, Look, NodeLag

POISON, SPOILED, FINE = (rules.FEED, 0, 0), (rules.FEED, 0, 1), (rules.FEED, 0, 2)
COPY, KEPT = (rules.FEED, 0, 3), (rules.FEED, 0, 4)
LOG = {POISON: "feed0:13:x", SPOILED: "feed0:15:x", FINE: "feed0:1:x", COPY: "feed0:13:x", KEPT: "feed0:7:x"}


@dataclass
class Book:
    """A journal in the making; ``w`` and ``v`` are programs, and their first lives are 1."""

    events: list[Event] = field(default_factory=lambda: [Leader("n1", 1, 0.0)])
    gone: list[Gone] = field(default_factory=list)

    def handed(
        self, group: rules.Group, spot: Spot, at: float, *, client: str = "w", life: int = 1, attempt: int = 1
    ) -> Book:
        topic, partition, offset = spot
        session = f"{client}.{life}.1"
        self.events.append(
            Handed(client, group.name, session, topic, partition, offset, LOG[spot], at, attempt=attempt)
        )
        return self

    def told(
        self,
        group: rules.Group,
        spot: Spot,
        outcome: Verdict,
        at: float,
        *,
        client: str = "w",
        life: int = 1,
        refused: str = "",
    ) -> Book:
        said = Told(client, group.name, f"{client}.{life}.1", *spot, outcome, at, refused=refused)
        said.confirmed = None if refused else at + 0.01
        self.events.append(said)
        return self

    def evidence(self, log: dict[Spot, str] | None = None) -> Evidence:
        return Evidence(self.events, self.gone, LOG if log is None else log, frozenset({COPY}))


def one(spot: Spot) -> dict[Spot, str]:
    return {spot: LOG[spot]}


# -- at most once ------------------------------------------------------------------------------


def test_at_most_once_losses_are_bounded_by_the_records_that_processes_held() -> None:
    log = {(rules.FEED, 1, offset): f"feed0:{offset}:x" for offset in range(11)}
    book = Book(gone=[Gone("w", 1, "kill", 1.0)])
    lost, wrong = judge.lost_at_most_once(book.evidence(log), rules.SCREEN, 3)
    assert (lost, len(wrong)) == (11, 1)
    assert "11 records were lost" in wrong[0]
    del log[rules.FEED, 1, 10]
    assert judge.lost_at_most_once(book.evidence(log), rules.SCREEN, 3) == (10, [])


def test_a_leader_change_may_lose_every_members_records_in_flight() -> None:
    log = {(rules.FEED, 1, offset): f"feed0:{offset}:x" for offset in range(30)}
    assert judge.lost_at_most_once(Book().evidence(log), rules.SCREEN, 3)[1]
    book = Book([Leader("n1", 1, 0.0), Leader("n2", 2, 1.0)])
    assert judge.lost_at_most_once(book.evidence(log), rules.SCREEN, 3) == (30, [])


def test_nothing_is_handled_twice_at_most_once() -> None:
    book = Book().handed(rules.SCREEN, FINE, 1.0)
    assert judge.twice_at_most_once(book.evidence(), rules.SCREEN) == []
    book.handed(rules.SCREEN, FINE, 2.0, client="v")
    assert "was handled 2 times" in judge.twice_at_most_once(book.evidence(), rules.SCREEN)[0]


# -- at least once -----------------------------------------------------------------------------


def letter_of(spot: Spot) -> DeadLetter:
    return DeadLetter(rules.DEAD, 0, 0, LOG[spot], rules.MAIL.name, *spot, attempts=1)


def test_every_record_is_handled_to_its_end_or_dead() -> None:
    acked = Book().handed(rules.MAIL, FINE, 1.0).told(rules.MAIL, FINE, "ack", 1.1)
    assert judge.unhandled(acked.evidence(one(FINE)), rules.MAIL, []) == []
    neither = Book().handed(rules.MAIL, FINE, 1.0).told(rules.MAIL, FINE, "nack", 1.1)
    assert "never handled to its end" in judge.unhandled(neither.evidence(one(FINE)), rules.MAIL, [])[0]
    assert judge.unhandled(neither.evidence(one(FINE)), rules.MAIL, [letter_of(FINE)]) == []


def test_an_ack_that_was_refused_ends_nothing() -> None:
    book = Book().handed(rules.MAIL, FINE, 1.0).told(rules.MAIL, FINE, "ack", 1.1, refused="too late")
    assert judge.unhandled(book.evidence(one(FINE)), rules.MAIL, [])


def test_a_parked_record_must_be_redelivered() -> None:
    book = Book().handed(rules.INDEX, FINE, 1.0).told(rules.INDEX, FINE, "park", 1.1)
    count, wrong = judge.parked(book.evidence(), rules.INDEX)
    assert count == 1
    assert "never came back" in wrong[0]
    assert judge.parked(book.handed(rules.INDEX, FINE, 2.2).evidence(), rules.INDEX) == (1, [])


# -- slow and frozen members -------------------------------------------------------------------


def slow_book(*, refused: str = "") -> Book:
    book = Book().handed(rules.INDEX, FINE, 20.0)
    return book.told(rules.INDEX, FINE, "ack", 20.0 + rules.SLOW, refused=refused)


def test_a_slow_handler_keeps_its_record() -> None:
    assert judge.slow(slow_book().evidence(), rules.INDEX) == (1, [])
    count, wrong = judge.slow(slow_book(refused="LEASE_EXPIRED").evidence(), rules.INDEX)
    assert count == 1
    assert "refused though its process lived" in wrong[0]
    taken = slow_book().handed(rules.INDEX, FINE, 25.5, client="v")
    assert "was taken from" in judge.slow(taken.evidence(), rules.INDEX)[1][0]


@pytest.mark.parametrize(
    "excuse",
    [
        lambda book: book.gone.append(Gone("w", 1, "freeze", 21.0, 28.0)),
        lambda book: book.events.append(Leader("n2", 2, 23.0)),
        lambda book: book.events.append(Silent("w", "index", "w.1.1", 19.0, 25.0)),
        lambda book: book.events.append(SessionOver("w", "index", "w.1.1", 22.0)),
    ],
)
def test_a_silent_or_disconnected_member_may_lose_its_record(excuse: Callable[[Book], None]) -> None:
    book = slow_book(refused="LEASE_EXPIRED").handed(rules.INDEX, FINE, 25.5, client="v")
    excuse(book)
    assert judge.slow(book.evidence(), rules.INDEX) == (0, [])
    assert judge.refused(book.evidence(), rules.INDEX) == (1, [])


def test_a_program_that_wakes_up_reads_records_that_have_been_given_to_another() -> None:
    book = slow_book().handed(rules.INDEX, FINE, 25.5, client="v")
    book.told(rules.INDEX, FINE, "ack", 28.0, client="v")
    assert judge.slow(book.evidence(), rules.INDEX)[1]
    assert judge.late(book.evidence(), rules.INDEX)
    book.gone.append(Gone("v", 1, "freeze", 15.0, 25.4))
    assert judge.slow(book.evidence(), rules.INDEX) == (1, [])
    assert judge.late(book.evidence(), rules.INDEX) == []


def test_a_short_silence_and_one_in_another_group_excuse_nothing() -> None:
    book = slow_book(refused="LEASE_EXPIRED")
    book.events += [Silent("w", "index", "w.1.1", 19.0, 22.0), Silent("w", "mail", "w.1.1", 19.0, 26.0)]
    assert judge.slow(book.evidence(), rules.INDEX)[1]
    assert judge.refused(book.evidence(), rules.INDEX)[1]


def test_a_refusal_without_a_cause_is_a_violation() -> None:
    book = Book().handed(rules.MAIL, FINE, 20.0).told(rules.MAIL, FINE, "ack", 20.1, refused="FENCED")
    count, wrong = judge.refused(book.evidence(), rules.MAIL)
    assert count == 1
    assert "was refused: FENCED" in wrong[0]
    book.gone.append(Gone("v", 1, "freeze", 19.0, 26.0))
    assert judge.refused(book.evidence(), rules.MAIL)[1], "another's freeze is no reason"


def test_a_late_ack_of_a_frozen_member_must_be_refused() -> None:
    book = Book(gone=[Gone("w", 1, "freeze", 1.1, 8.0)])
    book.handed(rules.INDEX, FINE, 1.0).handed(rules.INDEX, FINE, 6.5, client="v", attempt=2)
    book.told(rules.INDEX, FINE, "ack", 8.1).told(rules.INDEX, FINE, "ack", 9.0, client="v")
    assert "was not refused, while v.1.1 worked on it" in judge.late(book.evidence(), rules.INDEX)[0]
    book.events = [event for event in book.events if not (isinstance(event, Told) and event.client == "w")]
    book.told(rules.INDEX, FINE, "ack", 8.1, refused="LEASE_EXPIRED")
    assert judge.late(book.evidence(), rules.INDEX) == []


def test_a_second_ack_of_a_settled_record_is_allowed() -> None:
    book = Book().handed(rules.INDEX, FINE, 1.0).handed(rules.INDEX, FINE, 6.5, client="v", attempt=2)
    book.told(rules.INDEX, FINE, "ack", 6.6, client="v").told(rules.INDEX, FINE, "ack", 8.1)
    assert judge.late(book.evidence(), rules.INDEX) == []


def test_a_dead_member_no_longer_holds_its_record() -> None:
    book = Book().handed(rules.INDEX, FINE, 1.0).handed(rules.INDEX, FINE, 6.5, client="v", attempt=2)
    book.events.append(SessionOver("v", rules.INDEX.name, "v.1.1", 7.0, known=False))
    assert judge.late(book.told(rules.INDEX, FINE, "ack", 8.1).evidence(), rules.INDEX) == []


def kept_book() -> Book:
    """It asks to keep what it has for long, and is frozen."""
    book = Book(gone=[Gone("w", 1, "freeze", 22.0, 29.0)]).handed(rules.INDEX, KEPT, 20.0)
    return book.told(rules.INDEX, KEPT, "ack", 29.1)


def test_an_extended_lease_must_survive_a_freeze() -> None:
    assert judge.extended(kept_book().evidence(), rules.INDEX) == (1, [])
    taken = kept_book().handed(rules.INDEX, KEPT, 27.5, client="v")
    count, wrong = judge.extended(taken.evidence(), rules.INDEX)
    assert count == 1
    assert "was to stay with w.1.1 until 34.50, and came to v.1.1 at 27.50" in wrong[0]
    taken.events.append(Leader("n2", 2, 32.0))
    assert judge.extended(taken.evidence(), rules.INDEX)[1], "it was taken before"
    taken.events[-1] = Leader("n2", 2, 25.0)
    assert judge.extended(taken.evidence(), rules.INDEX) == (0, []), "leases are the leader's"


def test_a_lease_without_an_extension_may_end_in_a_freeze() -> None:
    book = Book(gone=[Gone("w", 1, "freeze", 22.0, 29.0)]).handed(rules.INDEX, FINE, 20.0)
    book.handed(rules.INDEX, FINE, 27.5, client="v")
    assert judge.extended(book.evidence(), rules.INDEX) == (0, [])


def test_static_members_keep_their_place_while_they_are_away() -> None:
    book = Book(gone=[Gone("w", 1, "kill", 20.0)])
    seen = [look._replace(group="mail") for look in looks({"w", "v"}, {"v"}, {"w", "v"})]
    wrong = judge.displaced(book.evidence(), rules.MAIL, seen)
    assert wrong == ["mail: static member w lost its place by 21.10"]
    book.gone.append(Gone("w", 1, "leave", 20.5))
    assert judge.displaced(book.evidence(), rules.MAIL, seen) == []


def test_the_same_index_is_compared() -> None:
    reads = [
        LagRead("mail", rules.FEED, 0, node, index, 0, 0, 1.0)
        for node, index in (("n1", 5), ("n2", 5), ("n3", 6), ("n2", 7), ("n3", 5))
    ]
    assert judge.compared(reads) == 2


def looks(*members: set[str]) -> list[Look]:
    return [Look("books", 20.0 + at, 20.1 + at, at, frozenset(there)) for at, there in enumerate(members)]


def test_a_live_member_must_not_be_expelled() -> None:
    book = Book()
    book.events.append(Joined("w", "books", "w.1.1", "m1", 1.0, 1.1))
    wrong = judge.expelled(book.evidence(), looks({"m1"}, set()))
    assert "member m1 of w lost its place" in wrong[0]
    assert judge.expelled(book.evidence(), looks({"m1"}, {"m1"})) == []
    frozen = Gone("w", 1, "freeze", 15.0, 23.0)
    book.gone.append(frozen)
    assert judge.expelled(book.evidence(), looks({"m1"}, set())), "slow is not dead"
    book.gone.append(Gone("w", 1, "kill", 19.0))
    assert judge.expelled(book.evidence(), looks({"m1"}, set())) == []


def test_a_static_member_that_left_may_come_back_as_another_life() -> None:
    book = Book(gone=[Gone("w", 1, "leave", 20.5)])
    book.events.append(Joined("w", "books", "w.1.1", "w", 1.0, 1.1))
    book.events.append(Joined("w", "books", "w.2.1", "w", 25.0, 25.1))
    assert judge.expelled(book.evidence(), looks({"w"}, set())) == []


def test_a_new_leader_waits_only_for_so_long() -> None:
    book = Book()
    book.events.append(Joined("w", "books", "w.1.1", "m1", 1.0, 1.1))
    book.events.append(Leader("n2", 2, 17.0))
    assert judge.expelled(book.evidence(), looks({"m1"}, set())) == []
    book.events[-1] = SessionOver("w", "books", "w.1.1", 17.0)
    assert judge.expelled(book.evidence(), looks({"m1"}, set())) == []
    book.events.pop()
    assert judge.expelled(book.evidence(), looks({"m1"}, set()))


# -- dead letters ------------------------------------------------------------------------------


def poison_letter() -> Letter:
    return Letter(LOG[POISON], "mail", POISON, rules.ATTEMPTS, (rules.POISON,) * 5)


def spoiled_letter() -> Letter:
    return Letter(LOG[SPOILED], "mail", SPOILED, 1, (rules.SPOILED,))


def test_the_dead_letters_are_those_that_had_to_die() -> None:
    assert judge.dead(Book().evidence(), [poison_letter(), spoiled_letter()]) == []


@pytest.mark.parametrize(
    ("letters", "said"),
    [
        ([poison_letter()], "is no dead letter, though it had to die"),
        ([poison_letter(), spoiled_letter(), spoiled_letter()], "died 2 times"),
        ([poison_letter(), spoiled_letter(), spoiled_letter()._replace(origin=FINE)], "neither poison nor"),
        ([poison_letter(), spoiled_letter()._replace(group="index")], "says that index gave it up"),
        ([poison_letter(), spoiled_letter()._replace(value="feed0:14:x")], "not the record that was there"),
        ([poison_letter()._replace(attempts=5), spoiled_letter()], "says 5 attempts of 6"),
        ([poison_letter(), spoiled_letter()._replace(errors=())], "has 0 errors of 1 attempts"),
        ([poison_letter()._replace(errors=("lost",) * 5), spoiled_letter()], "does not say why"),
    ],
)
def test_a_wrong_dead_letter_is_seen(letters: list[Letter], said: str) -> None:
    assert any(said in text for text in judge.dead(Book().evidence(), letters))


def copy_of(origin: Spot, spot: Spot = COPY) -> Redriven:
    return Redriven(*spot, LOG[origin], "mail", *origin)


def mended_book() -> Book:
    return Book().handed(rules.MAIL, COPY, 30.0).told(rules.MAIL, COPY, "ack", 30.1)


def test_a_redriven_record_is_handled_once() -> None:
    assert judge.mended(mended_book().evidence(), [copy_of(POISON)]) == []


@pytest.mark.parametrize(
    ("book", "copies", "said"),
    [
        (mended_book(), [], "was never redriven"),
        (mended_book(), [copy_of(POISON), copy_of(POISON)], "was redriven 2 times"),
        (mended_book(), [copy_of(POISON), copy_of(SPOILED)], "was no poison"),
        (Book(), [copy_of(POISON)], "was handled 0 times"),
        (mended_book().told(rules.MAIL, COPY, "ack", 31.0), [copy_of(POISON)], "was handled 2 times"),
    ],
)
def test_a_wrong_redrive_is_seen(book: Book, copies: list[Redriven], said: str) -> None:
    assert any(said in text for text in judge.mended(book.evidence(), copies))


# -- outbox and lag ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("values", "said"),
    [
        (["sale:0", "sale:1", "sale:3"], ""),
        (["sale:0", "sale:1"], "sale:3 was sold and not published"),
        (["sale:0", "sale:1", "sale:1", "sale:3"], "sale:1 was published 2 times"),
        (["sale:0", "sale:1", "sale:2", "sale:3"], "sale:2 was published and never sold"),
        (["sale:1", "sale:0", "sale:3"], "sale:0 of k lies behind sale 1"),
    ],
)
def test_an_outbox_is_published_once_and_in_order(values: list[str], said: str) -> None:
    wrong = judge.outbox(["sale:0", "sale:1", "sale:3"], {0: [("k", value) for value in values]})
    assert any(said in text for text in wrong) if said else wrong == []


def lag(node: str, **changed: object) -> NodeLag:
    return NodeLag(node, "mail", rules.FEED, 0, 0, 0.0, 0, 7, 7, 0, 100)._replace(**changed)


@pytest.mark.parametrize(
    ("second", "said"),
    [
        ([lag("n2")], ""),
        ([], "n2 said nothing of mail"),
        ([lag("n2", records=1, floor=6)], "is 1 records and 0 s behind"),
        ([lag("n2", seconds=0.5)], "0.5 s behind"),
        ([lag("n2", retrying=1)], "1 waiting"),
        ([lag("n2", floor=6, end=6)], "nodes differ"),
    ],
)
def test_every_node_says_that_nothing_is_left(second: list[NodeLag], said: str) -> None:
    wrong = judge.behind([lag("n1"), *second], ["n1", "n2"], ["mail"], 1)
    assert any(said in text for text in wrong) if said else wrong == []
