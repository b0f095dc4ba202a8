"""The groups of the drill, and what is done with which record: by its number, so that the judge knows it."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.chaos.checker.delivery_events import GroupDefined, Verdict
from holdfast.client.model.groups import GroupDefinition, Ordering, Semantics
from holdfast.client.model.retry import Retry

#: What is read, where dead letters go, and where the outbox is emptied to.
FEED, DEAD, NOTICES = "feed", "feed.dead", "notices"
PARTITIONS = 4
#: Seconds without a sign of life after which a member's leases end: the least there may be.
ACK_TIMEOUT = 5.0
#: Seconds a slow handler takes: longer than that.
SLOW = 6.5
#: Seconds for which a handler asks to keep its record, and what it takes then: members freeze for less.
EXTENDED, _LONG = 15.0, 4.0
#: Seconds for which the place of a static member is kept: longer than any is away.
GRACE = 30.0
#: Attempts after which ``mail`` gives a record up.
ATTEMPTS = 6

_MOMENT = 0.005
_RETRY_MS, _LONGEST_MS = 300, 1_500


@dataclass(frozen=True, slots=True)
class Fate:
    """What a handler does with a record.

    Attributes:
        takes: seconds.
        verdict: what it says then; with ``delay`` seconds, of a nack None: as the policy says.
        extends: it asks for so many seconds first; 0: it does not.
    """

    takes: float = _MOMENT
    verdict: Verdict = "ack"
    delay: float | None = None
    error: str = ""
    extends: float = 0.0


@dataclass(frozen=True, slots=True)
class Group:
    """One of the groups.

    Attributes:
        static: its members keep their place over a restart.
        max_in_flight: records one member may be sent and has not settled.
        concurrency: its handlers at once, in each process.
    """

    name: str
    semantics: Semantics
    ordering: Ordering
    attempts: int = 0
    static: bool = False
    max_in_flight: int = 20
    concurrency: int = 8

    @property
    def definition(self) -> GroupDefinition:
        """As members state it."""
        return GroupDefinition(
            topics=[FEED],
            semantics=self.semantics,
            ordering=self.ordering,
            retry=Retry(
                attempts=self.attempts,
                initial=_RETRY_MS / 1_000,
                maximum=_LONGEST_MS / 1_000,
                multiplier=2.0,
                jitter=0.1,
            ),
            ack_timeout=ACK_TIMEOUT,
            dead_letter=DEAD if self.attempts else None,
            start="earliest",
        )

    def defined(self, at: float) -> GroupDefined:
        """As the checker is told."""
        return GroupDefined(
            group=self.name,
            semantics=self.semantics,
            ordering=self.ordering,
            at=at,
            topics=[FEED],
            max_attempts=self.attempts,
            dead_letter=DEAD if self.attempts else "",
            initial_ms=_RETRY_MS,
            max_ms=_LONGEST_MS,
            ack_timeout_ms=round(ACK_TIMEOUT * 1_000),
        )


SCREEN = Group("screen", "at_most_once", "none", max_in_flight=10)
MAIL = Group("mail", "at_least_once", "key", attempts=ATTEMPTS, static=True)
INDEX = Group("index", "at_least_once", "none")
BOOKS = Group("books", "at_least_once", "partition")
GROUPS = (SCREEN, MAIL, INDEX, BOOKS)


def number_of(value: str) -> int:
    """Of a record of the feed: its place in what its publisher has published."""
    return int(value.split(":", 2)[1])


def is_poison(value: str) -> bool:
    """``mail`` fails with it however often it tries, until somebody mends it: its letter is redriven."""
    return number_of(value) % 43 == 13


def is_spoiled(value: str) -> bool:
    """``mail`` rejects it at once, and nobody mends it: its letter is discarded."""
    return number_of(value) % 47 == 15 and not is_poison(value)


POISON, SPOILED = "poison: nobody can read this", "spoiled: nobody will ever read this"


def fate(group: Group, value: str, attempt: int, *, mended: bool = False, rested: bool = False) -> Fate:
    """What a member does with a record in this attempt.

    Args:
        mended: it has been redriven.
        rested: this process has parked it before, or given it back, which is no attempt.
    """
    number = number_of(value)
    first = attempt == 1
    if group is MAIL:
        if mended:
            return Fate()
        if is_poison(value):
            return Fate(verdict="nack", delay=0.3 if number % 2 else None, error=POISON)
        if is_spoiled(value):
            return Fate(verdict="reject", error=SPOILED)
        return _mail(number, attempt, rested=rested)
    if group is INDEX:
        if number % 149 == 5:
            return Fate(SLOW)
        if number % 97 == 7:
            return Fate(_LONG, extends=EXTENDED)
        if number % 37 == 9 and first:
            return Fate(verdict="nack", delay=0.4, error="the first attempt fails")
        if number % 41 == 11 and not rested:
            return Fate(verdict="park", delay=0.7)
        if number % 43 == 12 and not rested:
            return Fate(verdict="release")
    if group is BOOKS:
        if number % 701 == 20:
            return Fate(SLOW)
        if number % 61 == 3 and first:
            return Fate(verdict="nack", delay=0.3, error="the first attempt fails")
        if number % 97 == 8 and not rested:
            return Fate(verdict="park", delay=0.5)
        if number % 53 == 10 and not rested:
            return Fate(verdict="release")
    return Fate()


def _mail(number: int, attempt: int, *, rested: bool) -> Fate:
    if number % 101 == 17:
        return Fate(SLOW)
    if number % 29 == 5 and attempt == 1:
        return Fate(verdict="nack", delay=0.8, error="the first attempt fails")
    if number % 31 == 7 and attempt <= 2:
        return Fate(verdict="nack", error="two attempts fail")
    if number % 37 == 9 and not rested:
        return Fate(verdict="park", delay=1.0)
    return Fate()
