"""Names the routes of `holdfast repartition`, whose copies stand for their originals.

The route's name is the only state of a repartitioning. It holds the second in which the old topic was
created, which tells that topic from an earlier one of the same name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import datetime

from holdfast.headers import route_origin

_NAME = re.compile(r"repartition\.(?P<topic>.+)\.(?P<second>\d{1,12})")
#: Only this many characters of a topic's name are used, so that the route's name stays within its limit.
_MAX_TOPIC = 200


def route_name(topic: str, created_at: datetime) -> str:
    """Return the name of the route that repartitions a topic."""
    return f"repartition.{topic[:_MAX_TOPIC]}.{int(created_at.timestamp())}"


def is_repartitioning(route: str) -> bool:
    """Tell whether `holdfast repartition start` has made the route of this name."""
    return _NAME.fullmatch(route) is not None


def repartitioned_topics(route: str, sources: Sequence[str]) -> Sequence[str]:
    """Return the topics that a route claims to repartition: its sources, and the topic in its name."""
    if (name := _NAME.fullmatch(route)) is None:
        return ()
    is_a_source = any(source[:_MAX_TOPIC] == name["topic"] for source in sources)
    return sources if is_a_source else (*sources, name["topic"])


def original_of(headers: Iterable[tuple[str, bytes]]) -> tuple[str, int, int, int] | None:
    """Return the topic, partition, offset and earliest append time of the original of such a route's copy."""
    origin = route_origin(headers)
    name = origin and _NAME.fullmatch(origin[0])
    return (*origin[1:], int(name["second"]) * 1_000_000) if origin and name else None
