"""Declares the state that all parts of the core share, including PySyncObj's private attributes."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from pysyncobj.node import Node
from pysyncobj.syncobj import SyncObj

from holdfast.cluster import events
from holdfast.cluster.ports import (
    Clock,
    EventSink,
    Randomness,
    Transport,
)
from holdfast.cluster.raft import messages
from holdfast.cluster.raft.cures import Cures
from holdfast.cluster.raft.disk_reads import DiskReads
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.frame_sender import FrameSender
from holdfast.cluster.raft.host import Host, MachineLike
from holdfast.cluster.raft.journal import StoreJournal
from holdfast.cluster.raft.messages import COMMAND, CONFIGURATION, Command, PeerFrame
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.raft.voter_identity import OwnDirectory
from holdfast.cluster.results import GroupChange, Role
from holdfast.storage import leaderships
from holdfast.storage.port import Store
from holdfast.v1.peer_pb2 import DAMAGE_UNSPECIFIED, Damage

FOLLOWER, CANDIDATE, LEADER = 0, 1, 2
ROLES = (Role.FOLLOWER, Role.CANDIDATE, Role.LEADER)


class RaftState(SyncObj):  # type: ignore[misc]  # pysyncobj has no types
    """Holds the term, the log and the peers of one node. ``RaftCore`` sets the attributes."""

    # These are the private attributes of PySyncObj that Holdfast uses.
    _SyncObj__raftState: int
    _SyncObj__raftCurrentTerm: int
    _SyncObj__raftCommitIndex: int
    _SyncObj__raftLastApplied: int
    _SyncObj__raftLeader: Node | None
    _SyncObj__raftElectionDeadline: float
    _SyncObj__newAppendEntriesTime: float
    _SyncObj__raftNextIndex: dict[Node, int]
    _SyncObj__raftMatchIndex: dict[Node, int]
    _SyncObj__lastResponseTime: dict[Node, float]
    _SyncObj__transferInProgress: bool
    _SyncObj__noopIDx: int | None
    _SyncObj__connectedNodes: set[Node]
    _SyncObj__otherNodes: set[Node]
    _SyncObj__readonlyNodes: set[Node]
    _SyncObj__votedForNodeId: str | None

    settings: EngineSettings
    node_id: str
    cures: Cures
    clock: Clock
    rng: Randomness
    store: Store
    machine: MachineLike
    host: Host
    emit: EventSink | None
    directory: OwnDirectory
    journal: StoreJournal
    disk_reads: DiskReads
    transport: Transport
    sender: FrameSender
    envelope: messages.Envelope
    followers: dict[str, Follower]
    #: The engine sets these fields when it checks the free space. ``no_room`` makes a follower refuse
    #: entries, and ``storage_low`` makes a leader refuse records. ``room`` is the number of bytes that can be
    #: written before ``no_room`` becomes true.
    no_room: bool
    storage_low: bool
    room: int
    #: The bytes that the disk can still take safely, whatever the quota says.
    disk_room: int
    #: This leader refuses records, because too many of its followers are full.
    quorum_full: bool
    needs_tick: bool
    touched: set[tuple[int, int]]
    groups_changed: set[GroupChange]
    topics_index: int
    access_index: int
    #: These counters cover the current turn (one iteration of the engine's loop).
    applied_ops: int
    applied_entries: int
    apply_s: float
    #: The seconds that applying the last entry took.
    entry_apply_s: float
    #: The commit index that a leader last reported, or 0. It can be higher than this node's last index.
    leader_commit: int = 0
    #: The voters that a leader last reported as out of its reach.
    leader_absent: tuple[str, ...] = ()
    #: The damaged voters that a leader, which may be this node, last allowed to exit.
    leader_spared: tuple[str, ...] = ()
    #: This says whether this node has damage that no replica can repair.
    damage: Damage = DAMAGE_UNSPECIFIED
    #: This is the verdict that a majority contradicts this node's state, or empty; see ``agreement.py``.
    divergence: str = ""
    #: This node's usual flush in microseconds, or 0 while it is unknown.
    flush_us: int = 0
    #: Until this time, no leader hands over because of a slow disk. ``rest_s`` is what peers are told of it.
    rest_until: float = float("-inf")
    rest_s: int = 0
    #: The current round of heartbeats. Followers echo the number, which shows how recent a reply is.
    round: int = 1
    _leader_contact_at: float
    #: The election deadline has passed since the leader was last heard.
    _leader_silent: bool
    #: The commit index at the beginning of the tick.
    _commit_floor: int
    _stock_receive: Callable[[Node, dict[str, Any]], None]
    _stock_become_leader: Callable[[], None]

    @property
    def term(self) -> int:
        return self._SyncObj__raftCurrentTerm

    @property
    def leading(self) -> bool:
        return self._SyncObj__raftState == LEADER

    @property
    def role(self) -> Role:
        return ROLES[self._SyncObj__raftState]

    @property
    def leader_id(self) -> str | None:
        """Return the leader's id, or None if it is unknown or has been silent for an election timeout."""
        leader = self.last_leader_id
        return None if self._leader_silent and leader != self.node_id else leader

    @property
    def last_leader_id(self) -> str | None:
        """Return the leader of this term, silent or not."""
        leader = self._SyncObj__raftLeader
        return None if leader is None else leader.id

    @property
    def commit_index(self) -> int:
        return self._SyncObj__raftCommitIndex

    @property
    def applied_index(self) -> int:
        return self._SyncObj__raftLastApplied

    @property
    def spare_room(self) -> int:
        """Return the free bytes that may be spent on lagging peers. They run out before publishing stops."""
        return max(0, self.room - self.settings.storage_reserve)

    @property
    def ready_to_read(self) -> bool:
        """Tell whether this leader has committed an entry of its own term, and so knows the commit index."""
        noop = self._SyncObj__noopIDx
        return self.leading and noop is not None and self._SyncObj__raftCommitIndex >= noop

    def match_index(self, follower: Follower) -> int:
        return self._SyncObj__raftMatchIndex.get(follower.node, 0)

    def next_index(self, follower: Follower) -> int:
        return self._SyncObj__raftNextIndex[follower.node]

    def set_next_index(self, follower: Follower, index: int) -> None:
        self._SyncObj__raftNextIndex[follower.node] = index

    def is_silent(self, follower: Follower) -> bool:
        """Tell whether this leader lacks a recent reply of a peer. A frozen peer keeps its link open."""
        return self.leading and self.clock.monotonic() - follower.silent_since > self.settings.leader_fallback

    def is_up(self, follower: Follower) -> bool:
        """Tell whether a peer has recently replied to this leader."""
        return follower.connected and follower.has_replied and not self.is_silent(follower)

    def hear_rest(self, seconds: int, now: float) -> None:
        """Join the rest that a peer reports, unless this node already rests; see ``slow_disk.py``."""
        if seconds and now >= self.rest_until:
            self.rest_until = now + seconds

    def skips_heartbeat(self, follower: Follower) -> bool:
        """Tell whether a heartbeat would only wait in memory, behind other frames for a slow standby."""
        return follower.standby and self.transport.backlog(follower.node_id) > 0

    def with_leaderships(self, follower: Follower, frame: PeerFrame) -> PeerFrame:
        """Add this leader's leaderships to a frame, unless the follower has accepted its log."""
        if follower.probing:
            frame.leaderships = leaderships.encode(self.journal.leaderships())
        return frame

    def confirmed_index(self, follower: Follower) -> int | None:
        """Return the index that a follower has confirmed to this leader, or None before its first ack.

        The match index is 0 before the first ack, which would wrongly suggest an empty log.
        """
        if not self.leading:
            return None
        same = follower.confirmed_directory == follower.hello.directory
        if follower.confirmed_term == self.term and same:
            return follower.confirmed_index
        # A joining follower started with an empty log.
        return 0 if follower.joining and follower.connected else None

    def append(self, entry: bytes) -> int:
        """Append a command as the leader, and return its index."""
        return self._append(Command(COMMAND, entry))

    def append_configuration(self, content: bytes) -> int:
        """Append a configuration as the leader, and return its index."""
        return self._append(Command(CONFIGURATION, content))

    def _append(self, command: Command) -> int:
        index = self.journal.last_index + 1
        self.journal.add(command, index, self._SyncObj__raftCurrentTerm)
        return index

    def block_vote(self) -> None:
        """Grant no vote in the present term, as if it had been given to this node itself."""
        if self._SyncObj__votedForNodeId is None:
            self._SyncObj__votedForNodeId = self.node_id
            self.journal.setCurrentTerm(self._SyncObj__raftCurrentTerm, self.node_id)

    def count_voters(self, voters: Iterable[Follower]) -> None:
        """Tell PySyncObj which peers vote, and which only receive the log."""
        now = self.clock.monotonic()
        peers = self.followers.values()
        self._SyncObj__otherNodes = {follower.node for follower in voters}
        self._SyncObj__readonlyNodes = {f.node for f in peers if f.fed} - self._SyncObj__otherNodes
        for follower in peers:
            self._SyncObj__raftNextIndex.setdefault(follower.node, self.journal.last_index + 1)
            self._SyncObj__raftMatchIndex.setdefault(follower.node, 0)
            self._SyncObj__lastResponseTime.setdefault(follower.node, now)

    def forget_peer(self, follower: Follower) -> None:
        """Drop all state of a peer, because a later peer with the same id is a different broker."""
        del self.followers[follower.node_id]
        for known in (
            self._SyncObj__raftNextIndex,
            self._SyncObj__raftMatchIndex,
            self._SyncObj__lastResponseTime,
        ):
            known.pop(follower.node, None)

    def start_round(self) -> int:
        """Begin a round of heartbeats, which are sent in the same turn, and return its number."""
        self.round += 1
        return self.round

    def _drop(self, node_id: str, reason: str) -> None:
        if self.emit is not None:
            self.emit(events.FrameDropped(node_id, reason))

    def note_problem(self, reason: str) -> None:
        if self.emit is not None:
            self.emit(events.EngineFailed(reason))

    def show_store(self) -> None:
        """Show the open transaction to readers."""
        self.journal.before_show()
        self.store.show()

    def persist_store(self) -> None:
        """Make the open transaction durable, and show it."""
        if self.store.dirty:
            self.journal.before_flush()
            if self.journal.commit_owed:
                self.store.commit()
            else:
                self.store.persist()
        self.journal.on_flush()

    def commit_store(self) -> None:
        """Commit the open transaction, after which another one may begin."""
        if self.store.dirty:
            self.journal.before_flush()
            self.store.commit()
        self.journal.on_flush()
