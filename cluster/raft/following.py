"""Handles and answers a leader's appends on a follower."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.cluster import events
from holdfast.cluster.configuration import Configuration
from holdfast.cluster.raft import messages
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.inbound import LogConflictError, examine
from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.raft.parts import RaftParts
from holdfast.cluster.raft.proposals import ENTRY_OVERHEAD
from holdfast.cluster.raft.state import FOLLOWER, LEADER
from holdfast.errors import StorageError
from holdfast.v1 import peer_pb2


class Following(RaftParts):
    """Takes a leader's appends."""

    def _on_append(
        self, follower: Follower, frame: PeerFrame, now: float, commands: Sequence[bytes] = ()
    ) -> None:
        # A leader announces a rest as it hands over, so its successor hears that from a past term.
        self.hear_rest(frame.append.rest_s, now)
        if not self.heed_leader(follower, frame, now):
            return
        self.snapshots.note_append(follower.node_id)
        append = frame.append
        self.leader_commit, self.leader_absent = append.commit_index, tuple(append.absent)
        self.leader_spared = tuple(append.spared)
        self.trimming.hear_standby_index(append.standby_index)
        fault = messages.append_fault(append)
        if fault is None and self.cures.refuse_foreign_kinds and messages.has_foreign_kind(append):
            fault = "foreign_kind"
        if fault is None and not self._knows_configurations(append, commands):
            fault = "unknown_level"
        if fault is not None:
            self._drop(follower.node_id, fault)
            return
        if append.HasField("check"):
            self.agreement.hear(append.check)
        journal = self.journal
        if (
            not append.entries
            and not self.roster.votes
            and self.roster.configuration.is_standby(self.node_id)
        ):
            # A standby stores its commit index even when idle. If the standby is promoted, only cuts up to
            # the stored index stay valid.
            journal.flush_commit_index()
        entries, commit_index = messages.entries_of(append, commands), self._SyncObj__raftCommitIndex
        verdict = examine(append, entries, journal, commit_index, self.cures)
        if verdict.truncate_from and self.cold_tail.puts_off(verdict.truncate_from, frame.term):
            matching = entries[: verdict.truncate_from - 1 - append.prev_index]
            verdict = examine(append, matching, journal, commit_index, self.cures)
        no_room = False
        if verdict.entries and verdict.success:
            size = ENTRY_OVERHEAD + sum(len(command.data) for command, _, _ in verdict.entries)
            # A follower that refuses an entry cannot receive the later deletions that would free space. So it
            # ignores its quota and checks only the disk whenever the leader may need its ack. That is so if
            # no majority has room, or if this follower is not reporting low storage.
            needed = append.quorum_full or not self.storage_low
            no_room = size > self.disk_room if needed else self.no_room or size > self.room
            if not no_room:
                self.room -= size
                self.disk_room -= size
        if no_room:
            # Refuse the entries for lack of space, but still accept the leader and its commit index.
            verdict.entries = []
            verdict.success = False
            verdict.prev_index, verdict.prev_term = journal.last_index, journal.last_term
            verdict.commit_index = min(verdict.commit_index, append.prev_index)
        elif verdict.truncate_from and self.emit is not None:
            self.emit(events.LogTruncated(verdict.truncate_from, journal.last_index))
        self._stock_receive(
            follower.node,
            {
                "type": "append_entries",
                "term": frame.term,
                "commit_index": verdict.commit_index,
                "prevLogIdx": verdict.prev_index,
                "prevLogTerm": verdict.prev_term,
                "entries": verdict.entries,
            },
        )
        if append.pause_ms:
            # The leader has announced a pause, so extend both timers by it. The next append resets them, and
            # a broken link still starts an election early.
            pause = min(append.pause_ms / 1000, self.settings.max_pause)
            self._SyncObj__raftElectionDeadline += pause
            self._leader_contact_at += pause
        if verdict.entries or verdict.truncate_from:
            self.roster.refresh()
        reply = self.envelope.append_reply(
            self._SyncObj__raftCurrentTerm,
            success=verdict.success,
            match_index=verdict.match_index if verdict.success else 0,
            last_index=verdict.last_index,
            round_number=append.round,
            # A leader ignores a refusal without an index. Otherwise it would send its whole window again and
            # again during the load of a cold tail.
            rejected_prev=0 if verdict.success or self.cold_tail.is_waiting else append.prev_index,
            no_room=no_room,
            applied_index=journal.stored_applied,
            unread=self.settings.batch_interval > 0 and not self.host.has_readers(),
            unlinked=self.roster.unlinked(),
            flush_us=self.flush_us,
            rest_s=self.rest_s,
        )
        self._hold_reply(follower.node_id, reply)

    def _hold_reply(self, node_id: str, frame: PeerFrame) -> None:
        """Add this node's condition to a reply, whatever it answers, and hold the reply."""
        reply = frame.append_reply
        reply.storage_low, reply.damage = self.storage_low, self.damage
        reply.uncounted, reply.joining = self.rejoin.uncounted, self.rejoin.joining
        self.agreement.complete(reply)
        self.sender.hold(node_id, frame, ack=reply.success)

    def _knows_configurations(self, append: peer_pb2.AppendEntries, commands: Sequence[bytes]) -> bool:
        """Tell whether this release can follow every configuration that an append brings."""
        for at, entry in enumerate(append.entries):
            if entry.kind != messages.CONFIGURATION:
                continue
            try:
                brought = Configuration.decode(commands[at] if commands else entry.command)
            except StorageError:
                return False
            if brought.level > self.settings.max_level:
                return False
        return True

    def heed_leader(self, follower: Follower, frame: PeerFrame, now: float) -> bool:
        """Tell whether to follow the sender of a frame. A deposed leader is told the new term (fault 20)."""
        term, current = frame.term, self._SyncObj__raftCurrentTerm
        if term < current:
            if self.cures.answer_stale_leader:
                self._hold_reply(follower.node_id, self.envelope.append_reply(current, success=False))
            return False
        if not self.histories.may_follow(follower, now) or not self.versions.may_follow(follower, frame):
            return False
        if term == current and self._SyncObj__raftState == LEADER:
            raise LogConflictError(f"{follower.node_id} leads in term {term}, as this broker does")
        self._hear_leader(now)
        return True

    def _hear_leader(self, now: float) -> None:
        self._leader_contact_at = now
        self._leader_silent = False
        self.pre_vote.clear()

    def link_active(self, node_id: str, now: float) -> None:
        """Treat a partly received frame as a sign that the peer is alive.

        On a slow link a frame may take longer than an election timeout, and
        every answer waits behind the frame it answers. Only timers change here.
        """
        follower = self.followers.get(node_id)
        if follower is None or follower.link_fresh:
            return
        follower.owes_answer = False
        if self._SyncObj__raftState == LEADER:
            if not follower.joining and follower.trusted:
                self.answered(follower, 0, now)
            return
        leads = node_id == self.last_leader_id and self._SyncObj__raftState == FOLLOWER
        if not leads or now - self._leader_contact_at < self.settings.heartbeat:
            return
        self._hear_leader(now)
        self.note_leader(follower, self._SyncObj__raftCurrentTerm)
        self._hold_reply(node_id, self.envelope.append_reply(self._SyncObj__raftCurrentTerm, success=False))

    def note_leader(self, follower: Follower, term: int, claimed_commit: int = 0) -> None:
        """Tell PySyncObj who leads, without changing the log or the commit index.

        A snapshot chunk proves nothing about this node's log, so it must not commit entries (fault 3).
        """
        commit = 0 if self.cures.snapshot_commit_zero else claimed_commit
        self._stock_receive(follower.node, {"type": "append_entries", "term": term, "commit_index": commit})

    def _SyncObj__sendNextNodeIdx(self, *_: object, **__: object) -> None:
        """Suppress PySyncObj's ack. ``_on_append`` acks only what really matched (fault 1 in cures.py)."""
