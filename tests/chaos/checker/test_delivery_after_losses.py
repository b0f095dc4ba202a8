"""After a lost member or leader, a key ends on its newest record, and only a lone record is blamed."""

from __future__ import annotations

import pytest

from holdfast.chaos.checker.delivery_events import Conditions, FlowAtRest, Unanswered
from holdfast.chaos.checker.handler_events import Called, Killed
from holdfast.chaos.checker.history import Event, Outcome

from .delivery_kit import (
    Broken,
    assert_broken,
    found,
    group,
    handed,
    joined,
    leader,
    letter,
    log,
    over,
    told,
    transacted,
)

BLAMING = Conditions(100.0, judges_blame=True)


def moved_key(ordering: str) -> list[Event]:
    """Member a dies with the leader and an unstored ack, and b has the next record of the key already."""
    return [
        *(group(ordering), *log("ab", "xx"), leader("n1", 1, 0.5), joined("a1"), joined("b1")),
        *(handed(0, 2), told(0, 2.1, lost=True), handed(1, 2.2, "b1"), told(1, 2.3, "ack", "b1", lost=True)),
        *(over("a1", 2.4), over("b1", 2.4), leader("n2", 2, 3), joined("b2", 4, held=[1])),
    ]


def crash(*offsets: int, **options: object) -> list[Event]:
    """Member a dies while it works on these records, and b is there to take them."""
    began = [handed(offset, 2) for offset in offsets]
    return [group("none", **options), *log("ab"), joined("a1"), joined("b1"), *began, over("a1", 3)]


def crashes(count: int, at_once: int = 1) -> list[Event]:
    """The first record kills so many members, and has one attempt."""
    events: list[Event] = [group("none", max_attempts=1), *log("a"), BLAMING]
    for at, name in enumerate("abcdef"[:count], 1):
        events += [joined(f"{name}1", 3 * at), handed(0, 3 * at + 0.5, f"{name}1")]
        events += [Killed(name, "g", ("t", 0, 0), 3 * at + 1, at_once), over(f"{name}1", 3 * at + 1)]
    return events


def alone_after(losses: int) -> list[Event]:
    """So many members die, and then a handler with 16 calls pauses its process for a record."""
    events: list[Event] = [group("none"), *log("a"), BLAMING]
    for at, name in enumerate("abc"[:losses], 1):
        events += [joined(f"{name}1", 3 * at), over(f"{name}1", 3 * at + 1)]
    return [*events, joined("d1", 15), handed(0, 16, "d1", instead_of=16)]


def overrun(charged: int, *stalls: tuple[float, float]) -> list[Event]:
    """The call for the first record exceeds max_lease, and one record becomes a dead letter."""
    return [
        group("none", max_attempts=1, dead_letter="dead", max_lease_ms=2_000),
        *(*log("ab"), joined("a1"), handed(0, 2), Called("a", "a.1", "g", [("t", 0, 0)], [None], 2, 9)),
        *(letter(charged, 0, attempts=1), Conditions(100.0, judges_blame=True, stalls=list(stalls))),
    ]


def fourth_attempt(call_ends: float) -> list[Event]:
    """A record's second call is its fourth attempt, ten times max_lease after its first call."""
    return [
        *(group("none", max_lease_ms=2_000), *log("a"), joined("a1"), handed(0, 2)),
        *(Called("a", "a.1", "g", [("t", 0, 0)], [None], 2, call_ends), handed(0, 22, attempt=4)),
    ]


BROKEN: dict[str, Broken] = {
    "leases expire while no call runs": ("attempts-regress", "1 to 3 is right", fourth_attempt(5)),
    "a stall precedes the publish": ("blame-unproven", "offset 1 was charged", overrun(1, (-9, -5))),
    "a record pays for another's long call": ("blame-unproven", "offset 1 was charged", overrun(1)),
    "a key ends on an old record": (
        "order-ends-old",
        "began offset 0 at 6.000, after session b1 had begun offset 1",
        [*moved_key("key"), told(1, 4.1, "ack", "b2"), handed(0, 6, "b2")],
    ),
    "a neighbour loses an attempt": (
        "blame-unproven",
        "offset 1 was charged 1 more attempts before it came at 5.000",
        [*crash(0, 1), handed(1, 5, "b1", attempt=2), BLAMING],
    ),
    "a record that no handler has seen becomes a dead letter": (
        "blame-unproven",
        "before it became a dead letter",
        [*crash(0, max_attempts=1, dead_letter="dead"), letter(1, 0, attempts=1), BLAMING],
    ),
    "a record goes on killing": ("killer-unstopped", "has killed 4 members", crashes(4)),
    "a search takes too long": ("killer-unstopped", "4 are allowed", crashes(5, at_once=16)),
    "a search skips a step": ("alone-too-early", "after 2 losses; the search takes 3", alone_after(2)),
    "one loss makes a suspect": ("alone-too-early", "after 1 losses", alone_after(1)),
}

ALLOWED: dict[str, list[Event]] = {
    "retries expire behind their own call": fourth_attempt(9),
    "a record pays for its own long call": overrun(0),
    "a lease expires while the network stalls": overrun(1, (9, 12)),
    "the later record follows again": [
        *(*moved_key("key")[:-1], joined("b2", 4), handed(0, 6, "b2"), told(0, 6.1, "ack", "b2")),
        *(handed(1, 6.2, "b2"), told(1, 6.3, "ack", "b2")),
    ],
    "a group without order": [*moved_key("none"), told(1, 4.1, "ack", "b2"), handed(0, 6, "b2")],
    "a record that ran alone loses an attempt": [*crash(1), handed(1, 5, "b1", attempt=2), BLAMING],
    "a record kills two members more than it has attempts": crashes(3),
    "a search among 17 records takes two crashes more": crashes(5, at_once=17),
    "a record runs alone at the end of a search": alone_after(3),
    "a member was lost before its welcome": [*alone_after(2), Unanswered("c", "g", 9, 10, [])],
}


@pytest.mark.parametrize("name", BROKEN)
def test_each_violation_is_found(name: str) -> None:
    assert_broken(BROKEN[name])


@pytest.mark.parametrize("name", ALLOWED)
def test_similar_valid_histories_pass(name: str) -> None:
    assert found(ALLOWED[name]) == []


@pytest.mark.parametrize(
    ("earlier_at", "outcome", "how", "is_found"),
    [
        (2.2, Outcome.FAIL, "refused", True),
        (2.6, Outcome.FAIL, "refused", False),
        (2.2, Outcome.FAIL, "own code", False),
        (2.2, Outcome.FAIL, "handler", True),
        (2.2, Outcome.UNKNOWN, "own code", False),
        (2.2, Outcome.UNKNOWN, "handler", True),
    ],
)
def test_a_partition_may_end_on_an_old_record_only_after_commits_out_of_order(
    earlier_at, outcome, how, is_found
) -> None:
    earlier = transacted("x", [0], earlier_at, outcome=outcome)
    earlier.by_handler, earlier.is_refused = how == "handler", how == "refused"
    events = [
        *(group("partition", "exactly_once"), *log("ab"), joined("a1"), handed(0, 2), handed(1, 2.1)),
        *(earlier, transacted("y", [1], 2.4), over("a1", 3)),
        *(joined("b1", 4), handed(0, 6, "b1"), transacted("z", [0], 7, client="b")),
        FlowAtRest("n1", "g", "t", 0, 2, [], [], 0),
    ]
    assert ("order-ends-old" in {violation.promise for violation in found(events)}) == is_found
