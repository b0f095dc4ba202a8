"""Declares how a ``TestBus`` remembers its marks, so that it can delete them when it ends."""

from typing import TypeAlias

#: Holds the marks that the calls of one ``TestBus`` have inserted, by their inbox's table and name. A mark is
#: a topic, a partition, an offset and an append time.
WrittenMarks: TypeAlias = dict[tuple[str, str], set[tuple[str, int, int, int]]]
