"""How soon records matter when a broker cannot take everything at once."""

from __future__ import annotations

from enum import IntEnum

from holdfast.errors import InvalidArgumentError


class Priority(IntEnum):
    """Of a topic or a publish; the numbers are those of the wire."""

    CRITICAL = 1
    NORMAL = 2
    #: Refused first.
    BULK = 3

    @property
    def word(self) -> str:
        """What people call it."""
        return self.name.lower()


WORDS = tuple(priority.word for priority in Priority)


def parse_priority(word: str, field: str = "priority") -> Priority:
    """
    Raises:
        InvalidArgumentError: there is no priority of this name.
    """
    if not isinstance(word, str) or word not in WORDS:
        raise InvalidArgumentError(
            f"priority must be {', '.join(WORDS[:-1])} or {WORDS[-1]}, not {str(word)[:40]!r}",
            metadata={"field": field},
        )
    return Priority[word.upper()]


def priority_of(topic: int, publish: int = 0) -> Priority:
    """The priority of a publish: the lower one of its own and its topic's.

    Args:
        topic: its number on the wire; 0: normal.
        publish: likewise; 0: as the topic.
    """
    return Priority(min(Priority.BULK, max(topic or Priority.NORMAL, publish)))
