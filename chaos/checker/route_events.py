"""Defines what a history says of routes."""

from __future__ import annotations

from typing import Literal

import msgspec

#: A record's topic, partition and offset.
Origin = tuple[str, int, int]


class Original(msgspec.Struct, gc=False):
    """Holds a record of a route's source, and what the observer expects the route to do with it.

    Attributes:
        rank: grows with the order of the log. Records of one entry have the same rank.
        key: the key that its copy must have.
    """

    origin: Origin
    rank: int
    value: str
    key: str
    fate: Literal["copy", "error", "skip"] = "copy"


class Copy(msgspec.Struct, gc=False):
    """Holds a copy, with the original that it names, and the id of the repair that made it, if any."""

    origin: Origin
    value: str
    key: str
    repair: str = ""


class RouteAtRest(msgspec.Struct, tag=True, gc=False):
    """Holds a route's sources and its output when the cluster has come to rest.

    Attributes:
        copies: partition by partition, by offset.
        letters: the originals of its dead letters.
        counts: ``routed`` and ``errors`` as the brokers report them; None: they report none.
        is_whole: False: the condition was wrong for a while, and no repair has succeeded since.
    """

    route: str
    originals: list[Original]
    copies: list[Copy]
    letters: list[Origin] = []
    counts: tuple[int, int] | None = None
    is_whole: bool = True
