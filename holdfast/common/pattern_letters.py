"""Decides what a group does with the dead letters that it reads only because a pattern matches their topic.

A *nested* dead letter was made of a dead letter. The group skips it, or two groups could pass one record
between their dead-letter topics for ever. The group gets other dead letters, and its members warn if it also
reads their originals.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable

from holdfast.common.redrives import is_repeated_as_letter
from holdfast.headers import DEAD_NESTED, DEAD_TOPIC
from holdfast.records import Headers

#: If an uncompressed batch lacks these bytes, it holds no dead letter, or no nested one.
LETTER_MARK, NESTED_MARK = DEAD_TOPIC.encode(), DEAD_NESTED.encode()


def is_nested(topic: str, headers: Headers) -> bool:
    """Tell whether a record is a nested dead letter. A copy of one in another topic is an ordinary record."""
    return (DEAD_NESTED, topic.encode()) in headers


def skipped_in_words(count: int, topic: str) -> str:
    """Return what a group has skipped, and how to change that. The text continues "the group has"."""
    letters = "1 nested dead letter" if count == 1 else f"{count:,} nested dead letters"
    return (
        f"skipped {letters}, last in {topic}: a pattern leaves out dead letters "
        "that were made of dead letters. Exclude that topic, or name it to read them all"
    )


class RepeatWarnings:
    """Warns once for each topic from which a pattern brings a group the dead letters of its own records.

    Args:
        named, excluded: the topics that the group names, and its exclusions.
        reads: tells whether the group reads a topic.
    """

    def __init__(
        self, group: str, named: Iterable[str], excluded: Iterable[str], reads: Callable[[str], bool]
    ) -> None:
        self._group, self._named, self._excluded, self._reads = group, set(named), list(excluded), reads
        self._warned: set[str] = set()

    def watches(self, topic: str) -> bool:
        """Tell whether a record of a topic can still cause a warning."""
        return topic not in self._named and topic not in self._warned

    def check(self, topic: str, headers: Headers) -> str:
        """Return the warning that a delivered record causes, or empty text."""
        if not (self.watches(topic) and is_repeated_as_letter(topic, headers, self._named, self._reads)):
            return ""
        self._warned.add(topic)
        # The advice repeats all exclusions, because a new list replaces the old one.
        exclude = sorted({*self._excluded, *self._warned})
        words = ["holdfast", "group", "update", self._group]
        words += [word for each in exclude for word in ("--exclude", each)]
        return (
            f"a pattern matches the dead-letter topic {topic} and also the topic of its originals, so the "
            f"group gets those records twice. Give the handler exclude={exclude!r}, and run: "
            f"{shlex.join(words)}"
        )
