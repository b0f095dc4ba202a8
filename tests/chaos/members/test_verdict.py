"""What the checker makes of journals of the drill's groups: clean ones pass, and each fault is found."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from holdfast.chaos.checker import check
from holdfast.chaos.checker.delivery_events import (
    Conditions,
    DeadLetter,
    FlowAtRest,
    Handed,
    Joined,
    LagRead,
    Redriven,
    SessionOver,
    Told,
    Verdict,
)
from holdfast.chaos.checker.history import Event, History, Leader, Outcome, Publish, Replica, TopicChange
from holdfast.chaos.members import rules
from holdfast.chaos.members.evidence import Letter, NodeLag
from holdfast.chaos.members.verdict import Found, verdict

NODES = ("n1", "n2", "n3")
#: Of one key: fine, poison, spoiled, one that is parked once, and one that is redriven at the end.
VALUES = ["feed0:1:", "feed0:13:", "feed0:15:", "feed0:9:", "feed0:13:"]
COPY = 4
WORKERS = {"v": 7, "w": 8}


class Run:
    """A history as the drill makes it of journals, one partition of the feed, and its end."""

    def __init__(self) -> None:
        self.events: list[Event] = [Leader("n1", 1, 0.0), *(group.defined(0.1) for group in rules.GROUPS)]
        self.found = Found()
        for client, life in WORKERS.items():
            for group in rules.GROUPS:
                self.events.append(
                    Joined(client, group.name, f"{client}.{life}.1", f"{client}{life}", 0.2, 0.3)
                )
        self._publish()
        at = 1.0
        for offset in range(len(VALUES)):
            at = self._handle(offset, at)
        self._rest()

    def _publish(self) -> None:
        change = TopicChange("drill", "create", rules.FEED, 1, 0.0, 0.1, Outcome.OK, keeps_all=True)
        self.events.append(change)
        for number, value in enumerate(VALUES[:COPY]):
            self.events.append(
                Publish("feed0", "feed0", number, rules.FEED, value, 0.5, "k", 0.6, Outcome.OK, 0, number)
            )

    def _handle(self, offset: int, at: float) -> float:
        value = VALUES[offset]
        for group in [rules.MAIL] if offset == COPY else rules.GROUPS:
            attempt, now, rested = 1, at, False
            while True:
                fate = rules.fate(group, value, attempt, mended=offset == COPY, rested=rested)
                self.handed(group, offset, now, attempt=attempt)
                self.told(group, offset, fate.verdict, now + 0.1, fate.delay)
                if fate.verdict in ("ack", "reject") or (group.attempts and attempt == group.attempts):
                    break
                now += 2.5
                rested = fate.verdict == "park"
                attempt += not rested
        return at + 20.0

    def handed(
        self, group: rules.Group, offset: int, at: float, *, attempt: int = 1, client: str = "w"
    ) -> Handed:
        session = f"{client}.{WORKERS[client]}.1"
        event = Handed(
            client, group.name, session, rules.FEED, 0, offset, VALUES[offset], at, "k", attempt, received=at
        )
        self.events.append(event)
        return event

    def told(
        self,
        group: rules.Group,
        offset: int,
        outcome: Verdict,
        at: float,
        delay: float | None = None,
        client: str = "w",
    ) -> Told:
        session = f"{client}.{WORKERS[client]}.1"
        event = Told(client, group.name, session, rules.FEED, 0, offset, outcome, at, confirmed=at + 0.01)
        event.delay_ms = None if delay is None else round(delay * 1_000)
        self.events.append(event)
        return event

    def one(
        self, kind: type[Handed | Told], group: rules.Group, offset: int, number: int = 0
    ) -> Handed | Told:
        """The first event of a kind, or a later one, of a record in a group."""
        found = [
            e for e in self.events if isinstance(e, kind) and e.group == group.name and e.offset == offset
        ]
        return found[number]

    def _rest(self) -> None:
        found, end = self.found, len(VALUES)
        found.sold, found.published = ["sale:0"], {0: [("shop-0", "sale:0")]}
        for offset, attempts in ((1, rules.ATTEMPTS), (2, 1)):
            origin = rules.FEED, 0, offset
            lies = offset - 1
            found.letters.append(DeadLetter(rules.DEAD, 0, lies, VALUES[offset], "mail", *origin, attempts))
            error = rules.POISON if attempts > 1 else rules.SPOILED
            found.listed.append(Letter(VALUES[offset], "mail", origin, attempts, (error,) * min(5, attempts)))
        found.copies.append(Redriven(rules.FEED, 0, COPY, VALUES[COPY], "mail", rules.FEED, 0, 1))
        self.events += [*found.letters, *found.copies]
        self.events.append(Conditions(ended=200.0, calm_from=150.0, served=[g.name for g in rules.GROUPS]))
        for node in NODES:
            for topic, values in ((rules.FEED, VALUES), (rules.DEAD, VALUES[1:3])):
                records = list(enumerate(values))
                self.events.append(Replica(node, topic, 0, 0, len(values), "d", records))
            for group in rules.GROUPS:
                found.lags.append(NodeLag(node, group.name, rules.FEED, 0, 0, 0.0, 0, end, end, 0, 99))
                self.events.append(LagRead(group.name, rules.FEED, 0, node, 99, 0, 0, 199.0))
                self.events.append(
                    FlowAtRest(node, group.name, rules.FEED, 0, end, [], [], 0, applied_index=99)
                )

    def broken(self) -> set[str]:
        """The promises of the checker that are broken."""
        return {violation.promise for violation in check(History(self.events))}

    def wrong(self) -> list[str]:
        """What the drill itself finds wrong, but for partitions that this feed does not have."""
        texts = verdict(History(self.events), self.found, NODES, len(WORKERS))[1]
        return [text for text in texts if not any(f"{rules.FEED}/{p}" in text for p in (1, 2, 3))]


def test_a_run_without_a_fault_is_clean() -> None:
    run = Run()
    assert run.broken() == set()
    assert run.wrong() == []


def test_a_copy_that_reaches_another_group_is_seen():
    run = Run()
    other = next(group for group in rules.GROUPS if group is not rules.MAIL)
    run.handed(other, COPY, 140.0)
    _, wrong = verdict(History(run.events), run.found, NODES, len(WORKERS))
    assert f"reached {other.name} too" in str(wrong)


def test_the_numbers_of_the_line() -> None:
    run = Run()
    facts, _ = verdict(History(run.events), run.found, NODES, len(WORKERS))
    assert facts["fed"] == COPY
    assert facts["handled"] == COPY * len(rules.GROUPS) + 1
    assert (facts["redelivered"], facts["lost_at_most_once"]) == (7, 0)
    assert (facts["nacked"], facts["parked"], facts["lags_compared"]) == (7, 1, 8)
    assert (facts["dead"], facts["redriven"]) == (2, 1)
    assert (facts["early"], facts["overlapped"], facts["out_of_order"]) == (0, 0, 0)


def test_a_run_that_shows_nothing_has_not_passed() -> None:
    run = Run()
    run.events = [event for event in run.events if not (isinstance(event, Told) and event.outcome == "park")]
    assert "the run shows nothing: parked=0" in run.wrong()


def early(run: Run) -> None:
    again = run.one(Handed, rules.MAIL, 1, 1)
    nacked = run.one(Told, rules.MAIL, 1)
    again.received = again.at = nacked.at + 0.05


def overlap(run: Run) -> None:
    first = run.one(Handed, rules.MAIL, 0)
    run.handed(rules.MAIL, 0, first.at + 0.05, client="v")
    run.told(rules.MAIL, 0, "ack", first.at + 0.06, client="v")


def out_of_order(run: Run) -> None:
    last = run.one(Handed, rules.MAIL, 3)
    last.received = last.at = 0.9
    run.one(Told, rules.MAIL, 3).at = 0.95


def partition_out_of_order(run: Run) -> None:
    last = run.one(Handed, rules.BOOKS, 3)
    last.received = last.at = 0.9


def attempt_left_out(run: Run) -> None:
    again = run.one(Handed, rules.MAIL, 1, 1)
    again.attempt = 3


def one_too_many(run: Run) -> None:
    last = run.one(Handed, rules.MAIL, 1, rules.ATTEMPTS - 1)
    run.handed(rules.MAIL, 1, last.at + 3.0, attempt=rules.ATTEMPTS + 1)


def twice(run: Run) -> None:
    run.handed(rules.SCREEN, 0, 120.0, client="v")


def after_its_end(run: Run) -> None:
    run.handed(rules.INDEX, 0, 120.0, client="v")


def nobody_had_it(run: Run) -> None:
    run.events.remove(run.one(Handed, rules.INDEX, 0))
    run.events.remove(run.one(Told, rules.INDEX, 0))


def dead_and_alive(run: Run) -> None:
    run.told(rules.MAIL, 2, "ack", 120.0)


def other_lag(run: Run) -> None:
    read = next(event for event in run.events if isinstance(event, LagRead))
    read.records, read.oldest_append_us = 1, 5


@pytest.mark.parametrize(
    ("spoil", "promise"),
    [
        (early, "retry-early"),
        (overlap, "key-overlap"),
        (out_of_order, "key-order"),
        (partition_out_of_order, "partition-order"),
        (attempt_left_out, "attempts-regress"),
        (one_too_many, "attempts-over"),
        (twice, "once-at-most"),
        (after_its_end, "handed-after-settled"),
        (nobody_had_it, "handed-lost"),
        (dead_and_alive, "dead-and-alive"),
        (other_lag, "lag-wrong"),
    ],
)
def test_a_fault_in_the_journals_breaks_its_promise(spoil: Callable[[Run], None], promise: str) -> None:
    run = Run()
    spoil(run)
    assert promise in run.broken()


@pytest.mark.parametrize("kind", ["early", "overlapped", "out_of_order"])
def test_the_line_counts_them(kind: str) -> None:
    run = Run()
    {"early": early, "overlapped": overlap, "out_of_order": out_of_order}[kind](run)
    assert verdict(History(run.events), run.found, NODES, len(WORKERS))[0][kind]


def test_a_killed_members_records_may_go_to_another_member() -> None:
    """Its lease is over with it; without the end of its session the other's would be an overlap."""
    run = Run()
    run.events.remove(run.one(Told, rules.INDEX, 0))
    run.handed(rules.INDEX, 0, 140.0, client="v", attempt=2)
    run.told(rules.INDEX, 0, "ack", 140.1, client="v")
    assert "key-overlap" in run.broken()
    run.events.append(SessionOver("w", rules.INDEX.name, "w.8.1", 138.0, known=False))
    assert run.broken() == set()
