"""Finds the groups, routes and named replays that may lose records to retention.

A reader is at risk if a record that it needs has used half of its topic's retention, unless that share falls.
Every broker watches its own scans, so a new leader already knows which readers are catching up.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, NamedTuple

from holdfast.cluster.delivery.log.retention_use import RetentionUse
from holdfast.v1 import monitoring_pb2 as pb

_RISKY_SHARE = 0.5
#: A share is compared with the share of one to two windows ago. A window lasts this long, but at most a
#: twentieth of the retention.
_WINDOW_US, _WINDOWS = 300_000_000, 20
#: A reader has this long, but at most a window, to show that it is catching up. A new group may begin at
#: the oldest record, and a broker that has just started has no earlier share.
_PATIENCE_US = 60_000_000
#: Only this many risks are kept, the worst first.
MAX_RISKS = 1_000


class TopicReader(NamedTuple):
    """Names a group, a route or a named replay.

    Attributes:
        owner: the group, or a route's target. Whoever may see the owner may see the reader.
    """

    kind: Literal["group", "route", "replay"]
    name: str
    owner: str


class _Sample(NamedTuple):
    at_us: int
    offset: int
    share: float


class RetentionWatch:
    """Remembers two earlier shares of each partition in which a reader is beyond half of the retention."""

    def __init__(self) -> None:
        self._earlier: dict[tuple[TopicReader, int, int], tuple[_Sample, _Sample]] = {}

    def look(self, uses: Iterable[tuple[TopicReader, RetentionUse, int]]) -> tuple[pb.RetentionRisk, ...]:
        """Return the worst share of each reader and topic that is at risk.

        Args:
            uses: each partition in which a reader needs a record, with the time of that measurement.
        """
        known, self._earlier = self._earlier, {}
        worst: dict[tuple[TopicReader, str], float] = {}
        for reader, use, at_us in uses:
            if (share := use.share(at_us)) < _RISKY_SHARE:
                continue
            key, now = (reader, use.topic.id, use.partition), _Sample(at_us, use.offset, share)
            window_us = min(_WINDOW_US, use.topic.retention_ms * 1_000 // _WINDOWS or _WINDOW_US)
            older, newer = known.get(key, (now, now))
            if now.offset < newer.offset or now.at_us < newer.at_us:
                older = newer = now  # The reader was moved back, or the clock was.
            elif now.at_us - newer.at_us >= window_us:
                older, newer = newer, now
            self._earlier[key] = older, newer
            # The share also falls if retention removes the oldest record, which is no progress.
            is_catching_up = share < older.share and now.offset > older.offset and not use.is_first
            if not is_catching_up and now.at_us - older.at_us >= min(_PATIENCE_US, window_us):
                worst[reader, use.topic.name] = max(share, worst.get((reader, use.topic.name), 0.0))
        return tuple(
            pb.RetentionRisk(kind=it.kind, name=it.name, owner=it.owner, topic=topic, share=min(share, 1.0))
            for (it, topic), share in sorted(worst.items(), key=lambda item: -item[1])[:MAX_RISKS]
        )
