"""Sends a leader's entries and heartbeats to its followers, with flow control and batching.

This replaces PySyncObj's sender, which resends the whole in-flight window after every ack (fault 2), and
slices the whole tail of the log for every message.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from typing import NamedTuple

from holdfast.cluster.raft.agreement import Agreement
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.departures import Departures
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.membership.sparing import choose_spared
from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.raft.pacing import Pacer
from holdfast.cluster.raft.repair import Repair
from holdfast.cluster.raft.snapshots import Snapshots
from holdfast.cluster.raft.state import RaftState
from holdfast.cluster.raft.trimming import Trimming
from holdfast.storage.damage import DamagedRowError
from holdfast.v1.peer_pb2 import StateCheck


class _Made(NamedTuple):
    """Holds a built frame, shared by followers with the same next index and commit index."""

    frame: PeerFrame
    commands: Sequence[bytes]
    upto: int
    size: int


class Shipper:
    """Sends each follower the entries that it lacks, as far as its flow-control window allows."""

    def __init__(
        self,
        core: RaftState,
        roster: Roster,
        departures: Departures,
        repair: Repair,
        agreement: Agreement,
        snapshots: Snapshots,
        trimming: Trimming,
    ) -> None:
        self._core = core
        self._roster = roster
        self._departures = departures
        self._repair = repair
        self._agreement = agreement
        self._snapshots = snapshots
        self._trimming = trimming
        #: If this is set, every follower gets a message even if there are no new entries.
        self.beat = False
        self._commit_since: float | None = None
        self._pacer = Pacer(core, roster)
        self._batch_due: float | None = None
        #: The last index of the log at the previous ``ship``.
        self._last = 0
        #: The voters that this leader did not reach at the last heartbeat.
        self._absent: list[str] = []
        #: The frames of a heartbeat's turn carry this check of the states. Other frames carry none.
        self._check: StateCheck | None = None

    def next_wakeup(self) -> float | None:
        """Return when a commit index or a batch that was held back has to go out."""
        if self._commit_since is None:
            return self._batch_due
        notice = self._commit_since + self._core.settings.commit_notice
        return notice if self._batch_due is None else min(notice, self._batch_due)

    def ship(self, now: float) -> None:
        """Send to every connected follower. Called once a tick, after the append."""
        core = self._core
        if core.journal.durable_term < core.term:
            # A sole voter can lead before its term is durable. It must not send yet, because after a crash
            # it could lead the same term again with different entries.
            return
        last = core.journal.last_index
        commit = core.commit_index
        beat, self.beat = self.beat, False
        if beat:
            self._absent = [f.node_id for f in self._roster.voters if not f.connected or core.is_silent(f)]
            core.leader_spared = choose_spared(core, self._roster)
        self._check = self._agreement.next_check(now) if beat else None
        since = self._commit_since
        # With batching on, the pacer decides which followers may wait. All other followers get the commit
        # index at once.
        send_commit = self._pacer.enabled or (
            since is not None and now >= since + core.settings.commit_notice
        )
        if send_commit:
            self._commit_since = None
        prompt, paced = self._sort_followers(now, last, beat)
        hungry = {follower: commit for follower in prompt if self._wants(follower, last, now)}
        idle = [follower for follower in prompt if follower not in hungry]
        for follower in paced:
            if self._wants(follower, last, now) and not self._pacer.is_spare(follower):
                hungry[follower] = follower.sent_commit
        self._send_entries(hungry, last, now)
        for follower in idle:
            owed = (send_commit or follower.unread) and follower.sent_commit < commit
            if beat or owed or follower.sent_round < core.round:
                self.send_heartbeat(follower, core.next_index(follower), commit)
        self._plan_notices(prompt, paced, now)

    def _sort_followers(self, now: float, last: int, beat: bool) -> tuple[list[Follower], list[Follower]]:
        """Split the followers into those that are updated now, and those whose update may be batched.

        A follower whose next entry was trimmed from the log is sent snapshot chunks instead.
        """
        core = self._core
        appended, self._last = last > self._last, last
        prompt: list[Follower] = []
        paced: list[Follower] = []
        for follower in core.followers.values():
            if not follower.connected or not follower.fed:
                continue
            next_index = core.next_index(follower)
            if next_index <= core.journal.base_index:
                if not self._keeps_its_state(follower):
                    self._snapshots.feed(follower, now, beat)
                elif beat:
                    self.send_heartbeat(follower, core.journal.base_index + 1, 0)
                continue
            self._snapshots.not_needed(follower)
            if follower.standby and not beat and not follower.can_send(core.settings):
                # Its send window is full, so the standby may be frozen. Do not send it a frame per commit.
                continue
            due = beat or follower.sent_round < core.round
            if not due and self._pacer.may_wait(follower, next_index, now, appended=appended):
                paced.append(follower)
                continue
            prompt.append(follower)
            if next_index <= last or follower.sent_commit < core.commit_index:
                self._pacer.note_update(follower, now)
        return prompt, paced

    def _keeps_its_state(self, follower: Follower) -> bool:
        """Tell whether a diverged follower gets no snapshot, which would delete what its operator may need.

        It gets one only if the majority cannot do without it. Otherwise a heartbeat tells it to exit.
        """
        if not follower.diverged:
            return False
        return not follower.has_replied or follower.node_id in choose_spared(self._core, self._roster)

    def _wants(self, follower: Follower, last: int, now: float) -> bool:
        """Tell whether a follower lacks entries that can be sent to it now."""
        core = self._core
        next_index = core.next_index(follower)
        return (
            next_index <= last
            and now >= follower.paused_until
            and follower.can_send(core.settings)
            and not self._repair.blocks(next_index)
            and not self._departures.withholds_entries(follower)
            and self._is_in_memory(follower, next_index)
        )

    def _is_in_memory(self, follower: Follower, index: int) -> bool:
        core = self._core
        return core.journal.holds(index) or core.disk_reads.may_read(follower.node_id, index)

    def _send_entries(self, hungry: dict[Follower, int], last: int, now: float) -> None:
        """Send followers their entries, each with the commit index that the follower is to hear."""
        # Followers that keep up are at the same index, so they can share one frame.
        made: dict[tuple[int, int], _Made] = {}
        # Send each follower one frame per pass, so that a shared frame is encoded only once.
        while hungry:
            hungry = {f: commit for f, commit in hungry.items() if self._entries(f, last, commit, now, made)}

    def _plan_notices(self, prompt: list[Follower], paced: list[Follower], now: float) -> None:
        """Set the deadlines for sending the entries and commit indexes that were held back."""
        core = self._core
        commit = core.commit_index
        if not any(follower.sent_commit < commit for follower in prompt):
            self._commit_since = None
        elif self._commit_since is None:
            self._commit_since = now
        self._batch_due = None
        for follower in paced:
            if follower.sent_commit < commit or core.next_index(follower) <= self._last:
                deadline = self._pacer.deadline(follower)
                if self._batch_due is None or deadline < self._batch_due:
                    self._batch_due = deadline

    def announce_pause(self, seconds: float) -> None:
        """Ask the voters that follow the log to wait ``seconds`` longer for the next message."""
        core = self._core
        for follower in self._roster.voters:
            next_index = core.next_index(follower)
            if follower.connected and follower.fed and next_index > core.journal.base_index:
                self.send_heartbeat(follower, next_index, core.commit_index, round(seconds * 1000))

    def _entries(
        self, follower: Follower, last: int, commit: int, now: float, made: dict[tuple[int, int], _Made]
    ) -> bool:
        """Send one frame of entries, and tell whether another may follow at once."""
        core = self._core
        next_index = core.next_index(follower)
        item = made.get((next_index, commit))
        if item is None:
            try:
                item = made[next_index, commit] = self._frame(next_index, last, commit)
            except DamagedRowError as damage:
                # The damaged entry is not sent. Heartbeats continue until it is repaired.
                self._repair.want(damage, needed=True)
                return False
        upto, size, frame = item.upto, item.size, item.frame
        if follower.probing:
            # Copy the frame before changing it, because other followers may share it.
            frame = core.with_leaderships(follower, copy(frame))
        if item.commands:
            went = core.sender.send_append(follower.node_id, frame, item.commands)
        else:
            went = core.sender.send(follower.node_id, frame)
        if not went:
            return False
        follower.sent_round = core.round
        follower.sent_commit = commit
        if follower.probing:
            # The next index advances only when the probe is answered.
            follower.probe_sent = True
            return False
        follower.sent(upto, size, now)
        core.set_next_index(follower, upto + 1)
        return upto < last and follower.can_send(core.settings) and self._is_in_memory(follower, upto + 1)

    def _frame(self, first: int, last: int, commit: int) -> _Made:
        core = self._core
        settings = core.settings
        entries = core.journal.batch(first, last, settings.message_entries, settings.message_bytes)
        size = sum(len(entry[0].data) for entry in entries)
        apart = size >= settings.apart_bytes
        frame = core.envelope.append(
            core.term,
            prev_index=first - 1,
            prev_term=core.journal.term(first - 1) or 0,
            commit_index=commit,
            round_number=core.round,
            standby_index=self._trimming.announce_standby_index(),
            absent=self._absent,
            spared=core.leader_spared,
            entries=entries,
            apart=apart,
        )
        frame.append.quorum_full = core.quorum_full
        self._complete(frame)
        commands = [entry[0].data for entry in entries] if apart else ()
        return _Made(frame, commands, entries[-1][1], size + 32 * len(entries))

    def _complete(self, frame: PeerFrame) -> None:
        frame.append.rest_s = self._core.rest_s
        if self._check is not None:
            frame.append.check.CopyFrom(self._check)

    def send_heartbeat(self, follower: Follower, next_index: int, commit: int, pause_ms: int = 0) -> None:
        """Send a follower an append without entries, which carries the commit index."""
        core = self._core
        frame = core.envelope.append(
            core.term,
            prev_index=next_index - 1,
            prev_term=core.journal.term(next_index - 1) or 0,
            commit_index=commit,
            round_number=core.round,
            standby_index=self._trimming.announce_standby_index(),
            absent=self._absent,
            spared=core.leader_spared,
        )
        self._complete(frame)
        if pause_ms:
            frame.append.pause_ms = pause_ms
        core.with_leaderships(follower, frame)
        if core.skips_heartbeat(follower) or core.sender.send(follower.node_id, frame):
            follower.sent_round = core.round
            follower.sent_commit = commit
