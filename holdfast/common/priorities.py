"""Defines the priorities by which an overloaded broker chooses among publishes."""

from __future__ import annotations

from enum import IntEnum

from holdfast.errors import InvalidArgumentError


class Priority(IntEnum):
    """Names the priority of a topic or a publish. The numbers are those on the wire."""

    CRITICAL = 1
    NORMAL = 2
    #: An overloaded broker refuses these records first.
    BULK = 3

    @property
    def word(self) -> str:
        """Return the name that users write."""
        return self.name.lower()


WORDS = tuple(priority.word for priority in Priority)


def parse_priority(word: str, field: str = "priority") -> Priority:
    """Return the priority with this name, or raise ``InvalidArgumentError``."""
    if not isinstance(word, str) or word not in WORDS:
        raise InvalidArgumentError(
            f"priority must be {', '.join(WORDS[:-1])} or {WORDS[-1]}, not {str(word)[:40]!r}",
            metadata={"field": field},
        )
    return Priority[word.upper()]


def priority_of(topic: int, publish: int = 0) -> Priority:
    """Return the lower of a publish's priority and its topic's.

    Args:
        topic: the topic's wire value, where 0 means normal.
        publish: the request's wire value, where 0 means the topic's priority.
    """
    return Priority(min(Priority.BULK, max(topic or Priority.NORMAL, publish)))
