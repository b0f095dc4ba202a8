"""Remembers which cluster a client talks to, and which history of it. No I/O, no clock.

A cluster gets a new history when it is restored, recovered or founded again. Offsets and terms are then
used a second time, with another meaning.
"""

from __future__ import annotations

from holdfast.errors import HistoryChangedError
from holdfast.headers import HISTORY_METADATA
from holdfast.v1.cluster_pb2 import ClusterStatus


class KnownHistory:
    """Holds the history that a client's offsets and terms belong to.

    Attributes:
        id: the history's id; empty until a broker has named it.
        changes: how often the client has moved to another history. Whoever keeps offsets notes this number,
            and compares it before using them again.
        metadata: names the history in each call, so that a broker of another history refuses the call.
    """

    def __init__(self) -> None:
        self.id = b""
        self.changes = 0
        self.metadata: tuple[tuple[str, str], ...] = ()
        self._cluster_id: str | None = None
        self._parents: set[bytes] = set()

    def matches(self, status: ClusterStatus) -> bool:
        """Tell whether a broker may belong to this history; without a history id, the cluster id decides."""
        if self._cluster_id not in (None, status.cluster_id):
            return False
        return not (self.id and status.history) or self.id == status.history

    def is_replaced_by(self, status: ClusterStatus) -> bool:
        """Tell whether a broker's history has replaced this one by the promotion of a standby."""
        return self.id in status.parent_histories

    def has_replaced(self, status: ClusterStatus) -> bool:
        """Tell whether a broker belongs to a site that a promotion has left behind."""
        return self.descends_from(status.history)

    def descends_from(self, history: bytes) -> bool:
        """Tell whether promotions have led from ``history`` to this one."""
        return history in self._parents

    def learn(self, status: ClusterStatus) -> None:
        """Remember the cluster and the history of a broker that ``matches``."""
        self._cluster_id = status.cluster_id
        if status.history and not self.id:
            self.id, self._parents = status.history, set(status.parent_histories)
            self.metadata = ((HISTORY_METADATA, self.id.hex()),)

    def change(self, status: ClusterStatus) -> None:
        """Move to the history of a broker that does not match."""
        self.id, self.metadata = b"", ()
        self.changes += 1
        self.learn(status)

    def error(self, consequence: str) -> HistoryChangedError:
        """Build the error for a call or a reader whose offsets belong to an earlier history."""
        return HistoryChangedError(
            "the cluster was restored, recovered or replaced, and its offsets mean other records now: "
            + consequence
        )

    def __str__(self) -> str:
        return _describe(self._cluster_id or "", self.id)


def describe(status: ClusterStatus) -> str:
    """Name a broker's cluster and history, for a message."""
    return _describe(status.cluster_id, status.history)


def _describe(cluster_id: str, history: bytes) -> str:
    return f"cluster {cluster_id!r} with history {history.hex()[:8] or 'unknown'}"
