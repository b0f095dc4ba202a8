"""Holds the cut, which names one moment in all partitions of all topics."""

from __future__ import annotations

import re
from dataclasses import dataclass

from holdfast.errors import InvalidArgumentError
from holdfast.text.positions import format_cut
from holdfast.v1 import bus_pb2

_TEXT = re.compile(r"cut:((?:[0-9a-f]{2}){1,32}):([0-9]{1,18})", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Cut:
    """Names one moment in all partitions of all topics. Store it as ``str(cut)``.

    Attributes:
        history: the id of the cluster's history, in hexadecimal digits. A restore begins another history.
        index: the last log entry before the cut. Within one history, a later cut has a higher index.
    """

    history: str
    index: int

    def __post_init__(self) -> None:
        if _TEXT.fullmatch(str(self)) is None:
            raise _no_cut(str(self))

    @classmethod
    def parse(cls, text: str) -> Cut:
        """Read a cut from its text, ``cut:HISTORY:INDEX``.

        Raises:
            InvalidArgumentError: the text is not a cut.
        """
        found = _TEXT.fullmatch(text.strip())
        if found is None:
            raise _no_cut(text)
        return cls(found[1].lower(), int(found[2]))

    def __str__(self) -> str:
        return format_cut(self.history, self.index)


def from_cut(message: bus_pb2.Cut) -> Cut:
    """Convert a cut from its wire form."""
    return Cut(message.history.hex(), message.index)


def to_cut(cut: Cut) -> bus_pb2.Cut:
    """Convert a cut to its wire form."""
    return bus_pb2.Cut(history=bytes.fromhex(cut.history), index=cut.index)


def _no_cut(text: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"{text[:100]!r} is no cut: a cut is written cut:HISTORY:INDEX, as `holdfast cut` prints it",
        metadata={"field": "cut"},
    )
