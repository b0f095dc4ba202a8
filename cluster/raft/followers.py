"""Tracks one peer: its membership and link and, on a leader, its progress and flow control."""

from __future__ import annotations

from collections import deque

from holdfast.cluster.configuration import Member
from holdfast.cluster.raft.adapter import PeerNode
from holdfast.cluster.raft.catch_up import CatchUp
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.v1 import peer_pb2


class Follower:
    """Holds one peer's state, except for the match index and the next index, which PySyncObj keeps.

    While ``probing``, the leader sends one append and awaits its reply, because it does not know where the
    logs match. Otherwise it pipelines appends within a window of bytes and messages. Only a refusal moves the
    next index back.
    """

    __slots__ = (
        "answered_round",
        "applied_index",
        "asked_at",
        "boot_id",
        "catch_up",
        "confirmed_directory",
        "confirmed_index",
        "confirmed_term",
        "connected",
        "connected_at",
        "damage",
        "decisive_index",
        "disconnected_at",
        "diverged",
        "flush_us",
        "has_replied",
        "hello",
        "hello_boot_id",
        "inflight",
        "inflight_bytes",
        "joining",
        "last_progress",
        "leaving_at",
        "link_broken",
        "link_fresh",
        "member",
        "node",
        "node_id",
        "owes_answer",
        "paused_until",
        "probe_sent",
        "probing",
        "reached_index",
        "sent_commit",
        "sent_round",
        "silent_since",
        "standby",
        "storage_low",
        "trusted",
        "unlinked",
        "unread",
        "updated_at",
        "updated_bytes",
        "updated_index",
    )

    def __init__(self, node: PeerNode) -> None:
        self.node = node
        self.node_id: str = node.id
        #: The peer's entry in the newest configuration, or None if the peer is not a member.
        self.member: Member | None = None
        #: Whether that configuration makes the peer a standby.
        self.standby = False
        #: The index of the configuration that removed the peer, until the peer has received it; otherwise 0.
        self.leaving_at = 0
        #: This is false for a voter whose data directory has changed. Its votes and acks then do not count.
        self.trusted = True
        self.connected = False
        self.connected_at = 0.0
        self.disconnected_at = float("-inf")
        #: When the peer was last asked for a sign of life, and whether it has sent nothing since.
        self.asked_at = float("-inf")
        self.owes_answer = False
        #: The peer last replied to this leader at this time. A new link or term sets it to the present.
        self.silent_since = 0.0
        #: The peer's handshake on the current or the last link.
        self.hello = peer_pb2.Hello()
        #: This boot id comes from that handshake, so it is known before any frame. A restart changes it.
        self.hello_boot_id = 0
        #: The peer's last ack to this node as leader: its term, its index and the peer's data directory.
        self.confirmed_term = 0
        self.confirmed_index = 0
        self.confirmed_directory = b""
        #: This was the peer's applied index at its last ack. The log is kept for a standby from here, and not
        #: from the acked index, because a later leader can replace entries that the peer has not applied.
        self.reached_index = 0
        #: The peer's process is known to be gone.
        self.link_broken = False
        #: The boot id of the peer's process on this link, which changes when the peer restarts.
        self.boot_id = 0
        self.link_fresh = True
        self.answered_round = 0
        #: The peer started with an empty store and does not vote yet.
        self.joining = False
        #: The damage that the peer has reported in its last reply to this node as leader.
        self.damage = peer_pb2.DAMAGE_UNSPECIFIED
        #: The peer has said, in its last handshake or since then, that a majority contradicts its state.
        self.diverged = False
        self.paused_until = 0.0
        self.inflight: deque[tuple[int, int]] = deque()
        self.reset()

    @property
    def votes(self) -> bool:
        """Tell whether the newest configuration lists this id as a voter, on whatever data directory."""
        return self.member is not None and self.member.votes

    @property
    def forgot(self) -> bool:
        """Tell whether the peer is a voter that returned with another data directory."""
        return not self.trusted and bool(self.hello.directory)

    @property
    def fed(self) -> bool:
        """Tell whether a leader sends the log to this peer."""
        return self.member is not None or self.leaving_at > 0

    def reset(self) -> None:
        """Reset flow control for a new link or a new term."""
        self.has_replied = False
        self.catch_up = CatchUp()
        self.probing = True
        self.probe_sent = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.last_progress = 0.0
        self.sent_round = 0
        self.sent_commit = 0
        self.paused_until = 0.0
        #: The applied index that the peer last reported.
        self.applied_index = 0
        #: The peer has reported that it has no room for records.
        self.storage_low = False
        #: The peer's usual flush at its last ack, in microseconds, or 0 if it is unknown.
        self.flush_us = 0
        #: The peer has reported that none of its clients waits for new entries.
        self.unread = False
        #: The voters to which the peer had no link at its last ack.
        self.unlinked: tuple[str, ...] = ()
        #: The index of the newest entry that the peer confirmed before that entry was committed. The fastest
        #: voters have the highest values.
        self.decisive_index = 0
        #: These fields hold the time, the log's last index and the journal's ``appended_bytes`` from the last
        #: moment when the pacer was holding nothing back from this peer.
        self.updated_at = float("-inf")
        self.updated_index = 0
        self.updated_bytes = 0

    def replied(self, now: float) -> None:
        self.has_replied = True
        self.silent_since = now

    def can_send(self, settings: EngineSettings) -> bool:
        if self.probing:
            return not self.probe_sent
        return self.inflight_bytes < settings.window_bytes and len(self.inflight) < settings.window_messages

    def sent(self, last_index: int, size: int, now: float) -> None:
        if not self.inflight:
            self.last_progress = now
        self.inflight.append((last_index, size))
        self.inflight_bytes += size

    def acked(self, match_index: int, now: float) -> None:
        self.probing = False
        self.probe_sent = False
        self.last_progress = now
        inflight = self.inflight
        while inflight and inflight[0][0] <= match_index:
            self.inflight_bytes -= inflight.popleft()[1]

    def refused(self) -> None:
        self.probing = True
        self.probe_sent = False
        self.inflight.clear()
        self.inflight_bytes = 0
