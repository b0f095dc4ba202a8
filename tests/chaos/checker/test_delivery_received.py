"""Answers of Receive: of repeated calls, and those that were on their way for a while."""

from __future__ import annotations

import pytest

from holdfast.chaos.checker.delivery_events import Received
from holdfast.chaos.checker.history import Event

from .delivery_kit import Broken, assert_broken, at_rest, found, group, handed, leader, log, sought, told

#: Its leases last for 30 s.
G = group("none")


def answer(at: float, *offsets: int, request: str = "r") -> Received:
    return Received("g", request, at - 0.1, at, [("t", 0, offset) for offset in offsets])


BROKEN: dict[str, Broken] = {
    "a repeated call is given another record": (
        "answer-changed",
        "request 'r' was given [('t', 0, 0)] at 2.000 and [('t', 0, 1)] at 3.000",
        [G, *log("ab"), answer(2, 0), answer(3, 1)],
    ),
    "a repeated call is given less": (
        "answer-changed",
        "request 'r'",
        [G, *log("ab"), answer(2, 0, 1), answer(3, 0)],
    ),
    "a settled record is given to a later call": (
        "handed-after-settled",
        "offset 0",
        [G, *log("a"), handed(0, 2), told(0, 3), handed(0, 5, "b1", asked=4)],
    ),
    "a stream's ack of an earlier lease settles nothing": (
        "handed-lost",
        "nobody has acknowledged it",
        [G, *log("a"), handed(0, 2), told(0, 4, lost=True), handed(0, 5, "b1", asked=3), *at_rest(1)],
    ),
    "a late ack that was refused settles nothing": (
        "handed-lost",
        "nobody has acknowledged it",
        [
            *(G, *log("a"), handed(0, 2, asked=1), told(0, 4, refused="FENCED")),
            *(handed(0, 5, "b1", asked=3), *at_rest(1)),
        ],
    ),
}

ALLOWED: dict[str, list[Event]] = {
    "the same again": [G, *log("ab"), answer(2, 0, 1), answer(3, 0, 1)],
    "another call": [G, *log("ab"), answer(2, 0), answer(3, 1, request="s")],
    "there was nothing at first": [G, *log("a"), answer(2), answer(3, 0)],
    "the leases were over": [G, *log("ab"), answer(2, 0), answer(29, 1)],
    "the leader changed": [
        G,
        leader("n1", 1, 1),
        *log("ab"),
        answer(2, 0),
        leader("n2", 2, 2.5),
        answer(3, 1),
    ],
    "somebody else has settled one": [G, *log("ab"), answer(2, 0, 1), told(0, 2.5), answer(3, 1)],
    "the group was sent back": [G, *log("ab"), answer(2, 1), sought(2.5, 0), answer(3, 0)],
    "retention removed one": [G, *log("ab", start=1), answer(2, 0, 1), answer(3, 1)],
    "the answer was on its way as it was settled": [
        *(G, *log("a"), handed(0, 2), told(0, 3), handed(0, 5, "b1", asked=2.5)),
    ],
    "a late ack crosses the answer to another call": [
        *(G, *log("a"), handed(0, 2, asked=1), told(0, 4, confirmed=6)),
        *(handed(0, 5, "b1", asked=3), *at_rest(1)),
    ],
    "a late ack whose own answer was lost": [
        *(G, *log("a"), handed(0, 2, asked=1), told(0, 3, lost=True)),
        *(handed(0, 5, "b1", asked=4), *at_rest(1)),
    ],
}


@pytest.mark.parametrize("name", BROKEN)
def test_each_violation_is_found(name: str) -> None:
    assert_broken(BROKEN[name])


@pytest.mark.parametrize("name", ALLOWED)
def test_similar_valid_histories_pass(name: str) -> None:
    assert found(ALLOWED[name]) == []
