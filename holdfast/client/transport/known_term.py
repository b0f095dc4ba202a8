"""Keeps the term by which a client tells the present leader from a deposed one."""

from __future__ import annotations

import logging

from holdfast.v1.cluster_pb2 import ClusterStatus

logger = logging.getLogger(__name__)

#: If a leader of a lower term lasts this many seconds, the client accepts its term. A deposed leader would
#: have stepped down by then.
_OUTLIVED_AFTER = 3.0


class KnownTerm:
    """Holds the highest term that is known to have a leader, until a leader of a lower term outlives it.

    A term without a leader deposes nobody: its candidate may never reach the voters.
    Terms go back when disks go back to snapshots. A wrong guess costs only a retry, because brokers decide
    who leads.
    """

    def __init__(self) -> None:
        self.number = 0
        #: The id of the newest leader that a broker has named.
        self.leader_id = ""
        self._doubted_since: float | None = None

    def learn(self, status: ClusterStatus, now: float) -> bool:
        """Take a broker's status into account, and tell whether the term has changed."""
        if not status.leader_id or (status.term < self.number and not self._is_outlived(status, now)):
            return False
        before, self.number, self._doubted_since = self.number, status.term, None
        self.leader_id = status.leader_id
        return before != self.number

    def _is_outlived(self, status: ClusterStatus, now: float) -> bool:
        if self._doubted_since is None:
            self._doubted_since = now
        if now - self._doubted_since < _OUTLIVED_AFTER:
            return False
        logger.warning(
            "%s leads in term %d, although a broker has reported term %d. If brokers were started on old "
            "snapshots of their disks, records that were acknowledged before may be missing",
            status.leader_id,
            status.term,
            self.number,
        )
        return True
