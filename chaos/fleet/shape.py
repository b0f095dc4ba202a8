"""Lays out a fleet: which worker is a member of which groups, and who publishes to which topic."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Literal, NamedTuple

from holdfast.errors import InvalidArgumentError

PARTITIONS = 4
#: A service reads this many topics, and the first of them carries long jobs.
_TOPICS_OF_SERVICE = 10
#: One of this many publishers writes its events to an outbox.
_OUTBOX_EVERY = 25

Ordering = Literal["key", "partition", "none"]
_ORDERINGS: tuple[Ordering, ...] = ("key", "partition", "none")


class Group(NamedTuple):
    """Describes a group, which reads one topic."""

    name: str
    topic: str
    ordering: Ordering


class Feed(NamedTuple):
    """Names a topic, and the number of a publisher that writes to it."""

    publisher: int
    topic: str


@dataclass(frozen=True)
class Shape:
    """Holds the size of a fleet.

    By default, each ten topics are read by two services. A service has a group for each of its topics, and
    three workers, each of which is a member of all ten groups.

    Raises:
        InvalidArgumentError: the numbers do not fit together.
    """

    topics: int = 100
    groups: int = 200
    members: int = 600
    publishers: int = 50

    def __post_init__(self) -> None:
        if self.topics < 2 or self.publishers < 1:
            raise InvalidArgumentError("a fleet needs a publisher, a topic of jobs and a topic of events")
        if self.groups < 1 or self.groups % self.topics:
            raise InvalidArgumentError(f"give a multiple of the {self.topics} topics as the groups")
        if self.members < 1 or self.members % self.groups:
            raise InvalidArgumentError(f"give a multiple of the {self.groups} groups as the members")

    def __str__(self) -> str:
        return (
            f"{self.topics:,} topics, {self.groups:,} groups, {self.members:,} members in "
            f"{len(self.workers):,} workers, {self.publishers:,} publishers"
        )

    @property
    def groups_per_topic(self) -> int:
        return self.groups // self.topics

    @property
    def members_per_group(self) -> int:
        return self.members // self.groups

    @cached_property
    def readers(self) -> dict[str, list[Group]]:
        """Return the groups of each topic. The orderings take turns."""
        found: dict[str, list[Group]] = {}
        for number in range(self.groups):
            place = number // self.groups_per_topic
            topic = f"events-{place}" if place % _TOPICS_OF_SERVICE else f"jobs-{place}"
            ordering = _ORDERINGS[number % len(_ORDERINGS)]
            found.setdefault(topic, []).append(Group(f"g{number}-{ordering}", topic, ordering))
        return found

    @cached_property
    def workers(self) -> list[list[Group]]:
        """Return the groups of each worker. The workers of a service follow each other."""
        readers = list(self.readers.values())
        return [
            [groups[service] for groups in readers[first : first + _TOPICS_OF_SERVICE]]
            for first in range(0, self.topics, _TOPICS_OF_SERVICE)
            for service in range(self.groups_per_topic)
            for _ in range(self.members_per_group)
        ]

    def feeds(self, kind: Literal["events", "jobs"]) -> list[Feed]:
        """Pair the topics of one kind with publishers, so that each topic and each publisher has a part."""
        topics = [topic for topic in self.readers if topic.startswith(kind)]
        count = max(len(topics), self.publishers)
        return [Feed(number % self.publishers, topics[number % len(topics)]) for number in range(count)]


def has_outbox(publisher: int) -> bool:
    """Tell whether a publisher writes to an outbox. The first one does not, as it may be the only one."""
    return publisher % _OUTBOX_EVERY == 1
