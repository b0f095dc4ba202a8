"""What the runner of handlers sees to, within one program and from one to the next."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.chaos.checker.delivery_events import Verdict
from holdfast.chaos.checker.handler_events import Called, Hooked
from holdfast.chaos.checker.history import Event

from .delivery_kit import (
    Broken,
    assert_broken,
    found,
    group,
    handed,
    joined,
    log,
    over,
    silent,
    told,
)


def called(
    offsets: list[int], began: float, ended: float | None, said: Verdict = "ack", **more: Any
) -> Called:
    """By program ``a.1``; keys as given."""
    program = more.pop("program", "a.1")
    keys = more.pop("keys", [None] * len(offsets))
    spots = [("t", 0, offset) for offset in offsets]
    return Called(program[0], program, "g", spots, keys, began, ended, said=[said], **more)


def hooked(hook: Any, began: float, ended: float | None, program: str = "a.1", **more: Any) -> Hooked:
    more = {"since": began, **more}
    return Hooked(program[0], program, "g", hook, "t", 0, more.pop("since"), began, ended, **more)


def came(began: float, ended: float | None, program: str = "a.1", **more: Any) -> Hooked:
    return hooked("assigned", began, ended, program, **more)


def went(began: float, ended: float | None, program: str = "a.1", **more: Any) -> Hooked:
    return hooked("revoked", began, ended, program, **more)


def stream(program: str, number: int = 1, at: float = 1.0) -> Event:
    return joined(f"{program}.{number}", at)


G, PART, ONCE = group("none"), group("partition"), group("none", "at_most_once")
A, B = stream("a.1"), stream("b.1")
S, T = "a.1.1", "b.1.1"
#: a has had it since 2 and put it away from 8 to 9; asked for it at 7, with 10 s for that.
MINE = [came(2, 2.5), went(8, 9, since=2.0, asked=7.0, within=10.0)]
ACKED = [handed(0, 3, S), called([0], 3, 4), told(0, 4, session=S)]

BROKEN: dict[str, Broken] = {
    "two records of a partition at once": (
        "calls-beside",
        "began ('t', 0, 1) at 3.000, while its call for ('t', 0, 0)",
        [PART, *log("ab"), A, called([0], 2, 4), called([1], 3, 5)],
    ),
    "two records of a key at once": (
        "calls-beside",
        "while its call",
        [group("key"), *log("ab", "xx"), A, called([0], 2, 4, keys=["x"]), called([1], 3, 5, keys=["x"])],
    ),
    "one record in two calls": (
        "calls-beside",
        "while its call",
        [G, *log("a"), A, called([0], 2, 4), called([0], 3, 5)],
    ),
    "the next before a call that was told to end has ended": (
        "calls-beside",
        "while its call",
        [PART, *log("ab"), A, called([0], 2, 9, cancelled=3, given_up=8), called([1], 4, 5)],
    ),
    "a call that a stop ended, charged": (
        "call-misreported",
        "told nack at 4.000; its call, from 2.000 to 4.000, ended with release",
        [G, *log("a"), A, handed(0, 2, S), called([0], 2, 4, "release", cancelled=4), told(0, 4, "nack", S)],
    ),
    "an ack before the call has ended": (
        "call-misreported",
        "told ack at 3.000",
        [G, *log("a"), A, handed(0, 2, S), called([0], 2, 4), told(0, 3, session=S)],
    ),
    "at most once, and called again": (
        "once-at-most",
        "a.1 was called with ('t', 0, 0) at 2.000 and a.1 at 4.000",
        [ONCE, *log("a"), A, called([0], 2, 3), called([0], 4, 5)],
    ),
    "a call before the hook has returned": (
        "hooks-around",
        "where its hook had not opened the partition",
        [PART, *log("a"), A, came(2, 3), called([0], 2.5, 4)],
    ),
    "a call after a hook that failed": (
        "hooks-around",
        "where its hook had not opened the partition",
        [PART, *log("a"), A, came(2, 3, failed=True), called([0], 4, 5)],
    ),
    "a call once the partition was put away": (
        "hooks-around",
        "where its hook had not opened the partition",
        [PART, *log("a"), A, *MINE, called([0], 10, 11)],
    ),
    "put away while a call is at work": (
        "hooks-around",
        "called on_revoked at 8.000, and its call for ('t', 0, 0) since 7.000 was running",
        [PART, *log("a"), A, *MINE, called([0], 7, 8.5)],
    ),
    "two hooks at once": (
        "hooks-around",
        "while another hook was running",
        [PART, *log("a"), A, came(2, 5), went(4, 6, since=2.0)],
    ),
    "put away and never had": (
        "hooks-around",
        "without its counterpart before",
        [PART, *log("a"), A, went(4, 6, since=2.0)],
    ),
    "the next begins before it is put away": (
        "hooks-apart",
        "b.1 called on_assigned at 8.500; a.1 has had it since 2.000, until 9.000",
        [PART, *log("a"), A, B, *MINE, came(8.5, 8.6, "b.1")],
    ),
    "the next begins, and nobody puts it away": (
        "hooks-apart",
        "since 2.000, still",
        [PART, *log("a"), A, B, came(2, 3), came(8.5, 8.6, "b.1")],
    ),
    "acknowledged, and not put away": (
        "hook-state",
        "acknowledged offset 0, and its on_revoked at 8.000 does not know it",
        [PART, *log("a"), A, MINE[0], *ACKED, went(8, 9, since=2.0)],
    ),
    "put away, and handled again": (
        "hook-state handed-after-settled partition-order",
        "offset 0, which a.1 had handled and put away at 9.000, came to session b.1.1",
        [
            *(PART, *log("a"), A, B, MINE[0], *ACKED),
            *(went(8, 9, since=2.0, asked=7.0, within=10.0, kept=[0]), came(9.5, 9.6, "b.1")),
            handed(0, 10, T),
        ],
    ),
}

ALLOWED: dict[str, list[Event]] = {
    "two records in no order at once": [G, *log("ab"), A, called([0], 2, 4), called([1], 3, 5)],
    "two keys at once": [
        *(group("key"), *log("ab", "xy"), A),
        *(called([0], 2, 4, keys=["x"]), called([1], 3, 5, keys=["y"])),
    ],
    "two programs at once": [PART, *log("ab"), A, B, called([0], 2, 4), called([1], 3, 5, program="b.1")],
    "the next after one that was given up": [
        *(PART, *log("ab"), A, called([0], 2, 9, cancelled=3, given_up=8), called([1], 8.1, 8.5)),
    ],
    "given back when it was given up": [
        *(G, *log("a"), A, handed(0, 2, S)),
        *(called([0], 2, 30, "release", cancelled=3, given_up=8), told(0, 8.05, "release", S)),
    ],
    "what was said later is of another call": [
        *(G, *log("a"), A, handed(0, 2, S), called([0], 2, 3), called([0], 4, 5, "nack")),
        *(told(0, 5, "nack", S),),
    ],
    "between its hooks": [PART, *log("a"), A, MINE[0], *ACKED, went(8, 9, since=2.0, kept=[0])],
    "again until it succeeds": [
        *(PART, *log("a"), A, came(2, 3, failed=True), came(4, 5, since=2.0), called([0], 6, 7)),
    ],
    "late with a call, for the time was over": [
        *(PART, *log("a"), A, came(2, 2.5), called([0], 3, 20)),
        *(went(17, 18, since=2.0, asked=7.0, within=10.0),),
    ],
    "the next begins when the time is over": [
        *(
            PART,
            *log("a"),
            A,
            B,
            came(2, 2.5),
            came(17, 18, "b.1"),
            went(16, 19, since=2.0, asked=7.0, within=10),
        ),
    ],
    "the next begins, for the stream broke": [
        *(PART, *log("a"), A, B, came(2, 2.5), over(S, 5), came(6, 7, "b.1")),
    ],
    "the next begins, for it was silent": [
        *(PART, *log("a"), A, B, came(2, 2.5), silent(S, 3, 6), came(8, 9, "b.1")),
    ],
    "the next begins afterwards": [PART, *log("a"), A, B, *MINE, came(9.1, 9.5, "b.1")],
    "one that had it earlier, and does not know": [
        *(PART, *log("a"), A, B, came(2, 2.5), came(6, 7, "b.1", since=1.5)),
    ],
    "by key everybody has all": [group("key"), *log("a"), A, B, came(2, 2.5), came(3, 4, "b.1")],
}


@pytest.mark.parametrize("name", BROKEN)
def test_each_violation_is_found(name: str) -> None:
    assert_broken(BROKEN[name])


@pytest.mark.parametrize("name", ALLOWED)
def test_similar_valid_histories_pass(name: str) -> None:
    assert found(ALLOWED[name]) == []
