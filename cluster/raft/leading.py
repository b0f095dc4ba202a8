"""Handles followers' acks and refusals on a leader, and chooses a successor."""

from __future__ import annotations

from typing import Any

from holdfast.cluster import events
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership import quorum
from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.raft.parts import RaftParts
from holdfast.cluster.raft.state import LEADER


class Leading(RaftParts):
    """Tracks which entries the followers have confirmed. ``shipping.py`` sends the entries."""

    def confirmed_round(self) -> int:
        """Return the newest round that a majority (self included) has answered."""
        return quorum.reached_by_majority([self.round, *(f.answered_round for f in self.roster.voters)])

    def _on_append_reply(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        if self._SyncObj__raftState != LEADER:
            return
        if frame.term != self._SyncObj__raftCurrentTerm and self.cures.drop_stale_replies:
            self._drop(follower.node_id, "earlier_term")  # See fault 10 in cures.py.
            return
        if follower.node not in self._SyncObj__raftNextIndex:
            # This is a removed broker's late reply to an append that it got while it was still a member.
            self._drop(follower.node_id, "stranger")
            return
        reply = frame.append_reply
        commit = self._SyncObj__raftCommitIndex
        if not reply.success or reply.match_index > commit or reply.match_index < self.journal.last_index:
            # Every reply needs a tick, except an ack for a fully committed log, which leaves nothing to
            # commit or send.
            self.needs_tick = True
        follower.replied(now)
        follower.storage_low = reply.storage_low
        follower.joining = reply.joining
        follower.damage = reply.damage
        follower.applied_index = reply.applied_index
        if reply.diverged or reply.HasField("state"):
            self.agreement.on_reply(follower, reply)
        if follower.unread and not reply.unread:
            # The follower now has a reading client, which may be waiting for entries that were held back.
            self.needs_tick = True
        follower.unread = reply.unread
        counts = follower.trusted and not reply.uncounted
        if counts:
            self.answered(follower, reply.round, now)
            if reply.match_index > commit:
                follower.decisive_index = reply.match_index
        self.hear_rest(reply.rest_s, now)
        if reply.success:
            follower.flush_us = reply.flush_us
            follower.reached_index, follower.unlinked = reply.applied_index, tuple(reply.unlinked)
            self._acked(follower, reply.match_index, now, counts=counts)
        else:
            self._refused(follower, reply, now)

    def answered(self, follower: Follower, round_number: int, now: float) -> None:
        """Note a reply of the current term, which shows that the follower still accepts this leader."""
        self._SyncObj__lastResponseTime[follower.node] = now
        follower.replied(now)
        if round_number > follower.answered_round:
            follower.answered_round = round_number
            self.host.round_answered()

    def _acked(self, follower: Follower, match: int, now: float, *, counts: bool = True) -> None:
        if match > self.journal.last_index:
            self._drop(follower.node_id, "ack_beyond_log")
            return
        follower.confirmed_term = self._SyncObj__raftCurrentTerm
        follower.confirmed_index = match
        follower.confirmed_directory = follower.hello.directory
        node = follower.node
        before = self._SyncObj__raftNextIndex[node]
        if counts:
            self._stock_receive(
                node,
                {"type": "next_node_idx", "reset": False, "success": True, "next_node_idx": match + 1},
            )
        if self.cures.next_index_forward:  # See fault 2 in cures.py.
            self._SyncObj__raftNextIndex[node] = max(before, match + 1)
        follower.acked(match, now)
        if not follower.votes:
            follower.catch_up.acked(match, self.journal.last_index, now)

    def follower_has(self, follower: Follower, index: int, now: float, *, counts: bool = True) -> None:
        """Resume sending the log to a follower that has installed a snapshot up to ``index``."""
        self.set_next_index(follower, index + 1)
        follower.reset()
        follower.reached_index = index
        self._acked(follower, index, now, counts=counts)

    def _refused(self, follower: Follower, reply: Any, now: float) -> None:
        match = self.match_index(follower)
        next_index = self.next_index(follower)
        if reply.no_room:
            follower.refused()
            if follower.paused_until <= now and self.emit is not None:
                self.emit(events.FollowerPaused(follower.node_id))
            follower.paused_until = now + 5 * self.settings.heartbeat
            self.set_next_index(follower, min(next_index, max(match, reply.last_index) + 1))
            return
        if reply.rejected_prev <= match or (follower.probing and reply.rejected_prev != next_index - 1):
            return  # This refusal is outdated: it answers an earlier append.
        hint = max(match, min(reply.last_index, reply.rejected_prev - 1))
        self.set_next_index(follower, hint + 1)
        follower.refused()

    def quorum_is_full(self) -> bool:
        """Tell whether so many of this leader's followers are full that no majority can store records."""
        low = [follower.storage_low for follower in self.roster.voters if follower.connected]
        return self.leading and any(low) and 1 + low.count(False) < self.roster.majority

    def leave_to_room(self) -> str | None:
        """Hand over from a full leader to a follower with room, and return its id or None.

        This happens only if a majority has room, so that publishing can continue. Otherwise a new leader
        could not accept records either.
        """
        roomy = [f for f in self.roster.voters if f.connected and not f.joining and not f.storage_low]
        if not self.storage_low or len(roomy) < self.roster.majority:
            return None
        roomy.sort(key=self.hand_over.is_behind)
        return next((f.node_id for f in roomy if self.transfer_leadership(f.node_id)), None)

    def transfer_leadership(self, node_id: str | None = None) -> str | None:
        """Ask an up-to-date follower to stand for election now. Return its id, or None."""
        return self.hand_over.send_timeout_now(node_id or "")

    def _SyncObj__sendAppendEntries(self) -> None:
        """Schedule a heartbeat to all followers. PySyncObj calls this on its timer and on election."""
        self._SyncObj__newAppendEntriesTime = self.clock.monotonic() + self.settings.heartbeat
        self.shipper.beat = True
