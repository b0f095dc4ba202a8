"""Logs the members that a leader has expelled, in one line for many groups."""

from __future__ import annotations

import logging
import math
from collections import Counter

from holdfast.cluster.delivery.events import MembersExpelled

logger = logging.getLogger(__name__)

#: At least this many seconds lie between two lines.
_INTERVAL_S = 10.0
#: One line names at most this many groups.
_NAMED = 5


class MemberLog:
    """Sums up the expelled members between two checks."""

    def __init__(self) -> None:
        self._expelled: Counter[str] = Counter()
        self._logged_at = -math.inf

    def hear(self, event: MembersExpelled) -> None:
        """Count expelled members."""
        self._expelled[event.group] += event.members

    def look(self, now: float) -> None:
        """Log the counted members, unless the last line is recent."""
        if not self._expelled or now - self._logged_at < _INTERVAL_S:
            return
        expelled, self._expelled, self._logged_at = self._expelled, Counter(), now
        groups = ", ".join(f"{count} of {group}" for group, count in expelled.most_common(_NAMED))
        logger.warning(
            "expelled %d member%s that did not reconnect in time (%s%s); other members get the records. If "
            "no worker has died, check the workers' network and event loops",
            expelled.total(),
            "" if expelled.total() == 1 else "s",
            groups,
            ", …" if len(expelled) > _NAMED else "",
            extra={"members": expelled.total(), "groups": len(expelled)},
        )
