"""Defines the engine's events for telemetry. They are emitted only if a sink is given.

Durations are seconds of the engine's clock, sizes are bytes.
"""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.cluster.results import Role


@dataclass(frozen=True, slots=True)
class TurnCompleted:
    """Reports the work of one turn of the engine that was not idle."""

    frames: int
    proposals: int
    appended_entries: int
    appended_bytes: int
    applied_entries: int
    applied_ops: int
    flushed: bool
    tick_s: float  # This is the time for receiving, appending, applying and sending entries.
    apply_s: float
    commit_s: float  # This is the time for the flush.


@dataclass(frozen=True, slots=True)
class ProposalTimings:
    """Reports how long the operations of one log entry took on the leader that appended it.

    There is one event for each entry, and not for each operation.
    """

    index: int
    ops: int
    bytes: int
    queued_s: float  # The oldest operation waited this long between ``propose()`` and the append.
    # This is the time from the append until the entry was committed and next to be applied.
    replicate_s: float
    apply_s: float


@dataclass(frozen=True, slots=True)
class ElectionStarted:
    term: int
    pre_vote: bool


@dataclass(frozen=True, slots=True)
class RoleChanged:
    term: int
    role: Role


@dataclass(frozen=True, slots=True)
class LeaderChanged:
    term: int
    leader_id: str | None


@dataclass(frozen=True, slots=True)
class StandbyLeftBehind:
    """Reports that the leader has trimmed entries that a standby lacks, so the standby needs a full copy."""

    peer: str


@dataclass(frozen=True, slots=True)
class BackupLeftBehind:
    """Reports that this node has trimmed entries that the last backup lacks, so the next backup is full."""


@dataclass(frozen=True, slots=True)
class JoiningBegan:
    """Reports that the node does not vote, because its store was empty or had not caught up.

    ``again`` is true if the node knows that the cluster already exists.
    """

    again: bool


@dataclass(frozen=True, slots=True)
class JoiningCounts:
    """Reports that the joining node knows the terms of all members, so that its copies now count."""

    term: int


@dataclass(frozen=True, slots=True)
class Joined:
    """Reports that the node is a full voter: of a new cluster if ``born``, or else after catching up."""

    born: bool
    term: int
    commit_index: int


@dataclass(frozen=True, slots=True)
class ConfigurationChanged:
    """Reports that a configuration was appended or truncated. With ``index`` 0, the settings apply again."""

    index: int
    level: int
    voters: tuple[str, ...]
    learners: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LinkRefused:
    """Reports that a peer refuses a link with this node. ``reason`` is one of a few fixed words."""

    peer_id: str
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class PeerLinkChanged:
    peer_id: str
    connected: bool
    refused: bool


@dataclass(frozen=True, slots=True)
class ProposalRejected:
    reason: str


@dataclass(frozen=True, slots=True)
class FrameDropped:
    """Reports that a peer's frame was dropped. ``reason`` is one of a few fixed words."""

    peer_id: str
    reason: str


@dataclass(frozen=True, slots=True)
class FollowerPaused:
    """Reports that a follower's disk is full, so that the follower takes only heartbeats."""

    peer_id: str


@dataclass(frozen=True, slots=True)
class StorageFull:
    """Reports that appends are refused from now on or, if ``full`` is false, accepted again."""

    full: bool
    used: int
    quota: int
    disk_free: int


@dataclass(frozen=True, slots=True)
class SlowDiskHandOver:
    """Reports that a leader begins to hand over, because its flushes take much longer than its followers'."""

    successor_id: str
    flush_s: float
    successor_flush_s: float


@dataclass(frozen=True, slots=True)
class LogTruncated:
    """Reports that uncommitted entries of a deposed leader were replaced."""

    from_index: int
    last_index: int


@dataclass(frozen=True, slots=True)
class LogTrimmed:
    base_index: int
    rows_visited: int  # This counts the rows that were deleted, and those that were kept for their batches.


@dataclass(frozen=True, slots=True)
class SnapshotSent:
    peer_id: str
    last_index: int
    bytes: int
    seconds: float


@dataclass(frozen=True, slots=True)
class SnapshotAborted:
    """Reports that a snapshot's transfer ended early. It begins again if the follower still needs it."""

    peer_id: str
    reason: str


@dataclass(frozen=True, slots=True)
class SnapshotInstalled:
    last_index: int
    bytes: int


@dataclass(frozen=True, slots=True)
class StatesDiffer:
    """Reports that brokers' states differ at a log index, and whether a majority has outvoted this node."""

    index: int
    has_diverged: bool


@dataclass(frozen=True, slots=True)
class DamageFound:
    """Reports a damaged row, which is not served. If it is ``repairable``, other nodes are asked for it."""

    table: str
    index: int | None  # This is the log index, if the damaged row is a log entry.
    repairable: bool


@dataclass(frozen=True, slots=True)
class RowRepaired:
    """Reports that a damaged row was replaced by another node's copy."""

    table: str
    peer_id: str
    seconds: float


@dataclass(frozen=True, slots=True)
class RepairFailed:
    """Reports that no reachable node has a copy of a damaged row."""

    table: str


@dataclass(frozen=True, slots=True)
class ScrubStepped:
    """Reports that the scrubber has read and checked a part of the data."""

    rows: int
    bytes: int
    damaged: int
    finished: bool  # If true, the scrub has completed a pass over all rows.


@dataclass(frozen=True, slots=True)
class ClockJumped:
    """Reports by how many microseconds the wall clock has moved against the monotonic clock."""

    jump_us: int


@dataclass(frozen=True, slots=True)
class EngineFailed:
    """Reports that the engine has halted, so that the process must end."""

    reason: str
