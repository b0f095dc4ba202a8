"""Notices links that keep timing out although their handshakes succeed, as they do with a wrong MTU.

A network that silently drops large packets passes the small handshake. The first large frame then blocks the
link until it times out, and the next link is made at once. After an outage, the next link has to wait.
"""

from __future__ import annotations

import logging
from typing import NamedTuple

from holdfast.common.log_limit import LogLimit
from holdfast.text.advice import MTU_ADVICE
from holdfast.text.plain_text import plain

logger = logging.getLogger(__name__)

#: A peer that has a new link within this time was reachable all along. One side waits a second to dial.
_AT_ONCE_SECONDS = 2.0
#: One short outage breaks all links together, so only breaks that lie this far apart count as repeated.
_APART_SECONDS = 3.0
#: A break counts for this long.
_KEPT_SECONDS = 300.0
_MAX_BREAKS = 100


class _Break(NamedTuple):
    at: float
    node_id: str
    #: This side has timed out. If the peer times out first, this side sees only a reset or a new link.
    has_timed_out: bool


class Breaks:
    """Remembers the links that were lost and made again at once. Times are monotonic.

    The breaks of all peers count together, because each new leader meets the large frame on other links.
    """

    def __init__(self) -> None:
        self._lost: list[_Break] = []
        #: This is replaced and never changed, because another thread reads it.
        self._breaks: tuple[_Break, ...] = ()
        self._log_limit = LogLimit(lines=1)

    def lost(self, node_id: str, now: float, *, has_timed_out: bool) -> None:
        """Note that an established link has ended."""
        recent = [each for each in self._lost[-_MAX_BREAKS:] if each.node_id != node_id]
        self._lost = [*recent, _Break(now, node_id, has_timed_out)]

    def made(self, node_id: str, now: float) -> None:
        """Note a good handshake, and warn once a minute while links keep timing out."""
        mended = [it for it in self._lost if it.node_id == node_id and now - it.at <= _AT_ONCE_SECONDS]
        self._breaks = (*self._breaks, *mended)[-_MAX_BREAKS:]
        if mended and (peers := self.timing_out(now)) and self._log_limit.allows(now):
            text = "links to %s keep timing out, although each new handshake succeeds. %s"
            logger.warning(text, plain(", ".join(peers)), MTU_ADVICE, extra={"peer": node_id})

    def timing_out(self, now: float) -> list[str]:
        """List the peers whose links have timed out lately, if links keep breaking; from any thread."""
        recent = [each for each in self._breaks if now - each.at < _KEPT_SECONDS]
        times = [each.at for each in recent]
        if not recent or max(times) - min(times) < _APART_SECONDS:
            return []
        return sorted({each.node_id for each in recent if each.has_timed_out})
