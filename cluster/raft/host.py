"""Defines the interfaces that the consensus core needs: a state machine, and a host that answers callers."""

from __future__ import annotations

from typing import Protocol

from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.results import GroupChange
from holdfast.storage.port import Writer
from holdfast.v1 import log_pb2


class AppliedLike(Protocol):
    """Holds the results of applying one entry."""

    @property
    def results(self) -> list[log_pb2.OpResult]: ...

    @property
    def touched(self) -> set[tuple[int, int]]: ...

    @property
    def topics_changed(self) -> bool: ...

    @property
    def groups_changed(self) -> set[GroupChange]: ...

    @property
    def access_changed(self) -> bool: ...


class MachineLike(Protocol):
    """Applies entries deterministically. It accepts any entry, and raises only if the store fails."""

    def apply(self, writer: Writer, index: int, entry: bytes, /) -> AppliedLike: ...

    def reset(self) -> None: ...


class Host(Protocol):
    """Receives the core's callbacks, on the engine's thread."""

    def append_proposals(self, now: float) -> None: ...

    def applied(self, index: int, term: int, results: list[log_pb2.OpResult]) -> None: ...

    def caught_up(self, stamp_us: int) -> None:
        """Take note of the time of the last command that a turn has applied."""

    def has_readers(self) -> bool:
        """Tell whether a client of this node waits for entries to be applied here."""

    def leadership_changed(self, leading: bool, now: float) -> None: ...

    def link_lost(self, node_id: str) -> None: ...

    def round_answered(self) -> None: ...

    def jumped(self, index: int) -> None: ...

    def receive(self, node_id: str, kind: str, frame: PeerFrame, now: float) -> None: ...
