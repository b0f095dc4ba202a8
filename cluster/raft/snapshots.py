"""Sends the whole state to a follower whose next entry was trimmed (faults 3, 4, 5, 17, 18, 19 in cures.py).

The leader reads the state from one read transaction and sends it in chunks,
each with the snapshot's id, its offset and a CRC, within a window of bytes that
the follower's replies move on. Chunks sent and not yet acknowledged are kept
(that is the window), so that a lost one is sent again. The follower fills a
fresh environment beside its own and installs it in one step; its earlier
replies keep the leader from stepping down, but confirm no entry.

The follower then needs every entry that was appended during the transfer. The
leader keeps these entries (``backlog``), or each snapshot would be
outdated on arrival and the follower would never catch up.

Both ends keep a transfer across a broken link. It ends when either process
restarts, when the leader changes, or after ``snapshot_stall`` without progress.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import NamedTuple, Protocol

import google_crc32c

from holdfast.cluster import events
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.hand_over import HandOver
from holdfast.cluster.raft.membership.rejoin import Rejoin
from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.raft.repair import Repair
from holdfast.cluster.raft.snapshot_source import SnapshotSource
from holdfast.cluster.raft.state import RaftState
from holdfast.errors import InternalError, StorageError, StorageFullError
from holdfast.storage import erasures, snapshot
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Store
from holdfast.v1 import peer_pb2

logger = logging.getLogger(__name__)


class SnapshotTail(NamedTuple):
    """Describes the log that a follower needs after its snapshot."""

    #: The follower needs the entries after this index.
    start: int
    #: The bytes of the snapshot that were read so far.
    snapshot_bytes: int


class _Sending:
    """Tracks one outgoing snapshot for one follower."""

    def __init__(self, source: SnapshotSource, follower: Follower, snapshot_id: int, now: float) -> None:
        self.follower = follower
        self.snapshot_id = snapshot_id
        self.began = now
        self.progress_at = now
        #: When the leader last checked for lost chunks. A check does not count as progress.
        self.checked_at = now
        #: The heartbeat round whose reply shows whether the unacknowledged chunks were lost, or 0.
        self.check_round = 0
        self._source = source
        self.covers, self.stamp_us = source.covers, source.stamp_us
        #: The chunks that were read but are not acknowledged yet, as ``(offset, data, is last)``.
        self.kept: deque[tuple[int, bytes, bool]] = deque()
        self.kept_bytes = 0
        self.taken = 0
        #: The next chunk to send has this offset.
        self.send_at = 0
        #: The follower has all bytes below this offset.
        self.confirmed = 0
        self.exhausted = False

    def more(self) -> bool:
        """Take one more chunk from the state; return False if it has not been read yet."""
        if (chunk := self._source.take()) is None:
            return False
        data, self.exhausted = chunk
        if self.exhausted:
            self.close()
        self.kept.append((self.taken, data, self.exhausted))
        self.kept_bytes += len(data)
        self.taken += len(data)
        return True

    def acked(self, next_offset: int) -> bool:
        """Drop acknowledged chunks. Return False if the follower asks for a dropped one."""
        kept = self.kept
        while kept and kept[0][0] + len(kept[0][1]) <= next_offset and not kept[0][2]:
            self.kept_bytes -= len(kept.popleft()[1])
        oldest = kept[0][0] if kept else self.taken
        return oldest <= next_offset

    def rewind(self) -> None:
        """Make the unacknowledged chunks the next ones to send."""
        self.send_at = self.kept[0][0] if self.kept else self.taken
        self.check_round = 0

    def close(self) -> None:
        """Let go of the read transaction."""
        self._source.close()


class _Receiving:
    """Tracks one incoming snapshot."""

    def __init__(self, store: Store, leader: str, chunk: peer_pb2.SnapshotChunk) -> None:
        self.leader = leader
        self.snapshot_id = chunk.snapshot_id
        self.importer = snapshot.Importer(store)
        self.next_offset = 0
        #: When the leader last sent a frame of this transfer.
        self.received_at = 0.0


class Replication(Protocol):
    """Receives the events of a transfer, which count like appends and their replies."""

    def answered(self, follower: Follower, round_number: int, now: float) -> None: ...

    def follower_has(self, follower: Follower, index: int, now: float, *, counts: bool) -> None: ...

    def heed_leader(self, follower: Follower, frame: PeerFrame, now: float) -> bool: ...

    def note_leader(self, follower: Follower, term: int, claimed_commit: int) -> None: ...

    def replaced(self) -> None: ...


class Snapshots:
    """Sends snapshots to followers, and receives one from the leader."""

    def __init__(
        self, core: RaftState, rejoin: Rejoin, hand_over: HandOver, repair: Repair, replication: Replication
    ) -> None:
        self._core = core
        self._rejoin = rejoin
        self._hand_over = hand_over
        self._repair = repair
        self._replication = replication
        self._sending: dict[str, _Sending] = {}
        self._receiving: _Receiving | None = None
        self._retry_at: dict[str, float] = {}
        #: Followers whose transfer has stalled. They get no new snapshot before they answer again.
        self._silent: set[str] = set()
        #: This maps each follower that is catching up after a snapshot to the size of that snapshot.
        self._catching_up: dict[str, int] = {}

    # -- leader's side -----------------------------------------------------------

    def feed(self, follower: Follower, now: float, beat: bool) -> None:
        """Send as many chunks as the window allows. With ``beat``, send at least an empty chunk."""
        try:
            sent = self._feed(follower, now)
        except DamagedRowError as damage:
            # A damaged row is never sent. It is repaired first, or another leader sends the snapshot.
            self._abandon(follower, now, str(damage))
            self._repair.want(damage)
            if not damage.is_repairable:
                self._hand_over.send_timeout_now()
            sent = False
        except StorageError as error:
            # Fault 19: this follower keeps its state, and the others still get the log. The transfer
            # restarts after a pause.
            self._abandon(follower, now, str(error))
            sent = False
        if not sent and (beat or follower.sent_round < self._core.round):
            self._sign_of_life(follower, self._sending.get(follower.node_id))

    def _feed(self, follower: Follower, now: float) -> bool:
        """Send the next chunks. Return True if one was sent, or if the link refused one.

        Raises:
            StorageError: the state could not be read.
        """
        core = self._core
        settings = core.settings
        sending = self._sending.get(follower.node_id)
        if sending is None:
            if follower.node_id in self._silent or now < self._retry_at.get(follower.node_id, 0.0):
                return False
            snapshot_id = core.rng.getrandbits(62) | 1
            source = SnapshotSource(core.store, core.disk_reads, settings.snapshot_chunk_bytes)
            sending = self._sending[follower.node_id] = _Sending(source, follower, snapshot_id, now)
        if now - max(sending.progress_at, sending.checked_at) > settings.snapshot_retry:
            # Do not resend yet: the chunks may only be late, and resending would clog a slow link. Start a
            # heartbeat round instead. A link keeps its order, so if the follower answers that round without
            # having the chunks, they were lost.
            sending.check_round = sending.check_round or core.start_round()
            sending.checked_at = now
        sent = False
        for offset, data, last in list(sending.kept):
            if offset >= sending.send_at:
                if not self._send(follower, sending, offset, data, last):
                    return True
                sending.send_at = offset + len(data)
                sent = True
        while (
            not sending.exhausted
            and sending.kept_bytes < settings.snapshot_window_bytes
            and len(sending.kept) < settings.window_messages
            and sending.more()
        ):
            offset, data, last = sending.kept[-1]
            if not self._send(follower, sending, offset, data, last):
                return True
            sending.send_at = offset + len(data)
            sent = True
        return sent

    def _send(self, follower: Follower, sending: _Sending, offset: int, data: bytes, last: bool) -> bool:
        core = self._core
        chunk = peer_pb2.SnapshotChunk(
            snapshot_id=sending.snapshot_id,
            offset=offset,
            crc32c=google_crc32c.value(data),
            data=data,
            last=last,
            last_index=sending.covers.last_index,
            last_term=sending.covers.last_term,
            round=core.round,
            store_bytes=0 if offset else core.store.usage().used,
            stamp_us=sending.stamp_us if last else 0,
        )
        frame = core.with_leaderships(follower, core.envelope.snapshot_chunk(core.term, chunk))
        if not core.sender.send(follower.node_id, frame):
            return False
        follower.sent_round = core.round
        follower.sent_commit = core.commit_index
        return True

    def _sign_of_life(self, follower: Follower, sending: _Sending | None) -> None:
        core = self._core
        chunk = peer_pb2.SnapshotChunk(round=core.round)
        if sending is not None:
            chunk.snapshot_id = sending.snapshot_id
        frame = core.with_leaderships(follower, core.envelope.snapshot_chunk(core.term, chunk))
        if core.skips_heartbeat(follower) or core.sender.send(follower.node_id, frame):
            follower.sent_round = core.round
            follower.sent_commit = core.commit_index

    def on_reply(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        """Handle a follower's report of progress, installation or refusal."""
        core = self._core
        if not core.leading or (frame.term != core.term and core.cures.drop_stale_replies):
            return
        reply = frame.snapshot_reply
        counts = follower.trusted and not reply.uncounted
        if counts:
            self._replication.answered(follower, reply.round, now)
        self._silent.discard(follower.node_id)
        sending = self._sending.get(follower.node_id)
        if sending is None:
            return
        if reply.snapshot_id != sending.snapshot_id:
            # A slow link still carries an abandoned transfer. This transfer waits behind it, and has not
            # stalled. Otherwise each transfer would be abandoned behind the chunks of the one before.
            sending.progress_at = now
            return
        if reply.installed:
            self._drop(follower)
            self._catching_up[follower.node_id] = sending.taken
            if core.emit is not None:
                core.emit(
                    events.SnapshotSent(
                        follower.node_id, sending.covers.last_index, sending.taken, now - sending.began
                    )
                )
            self._replication.follower_has(follower, sending.covers.last_index, now, counts=counts)
        elif reply.refused:
            self._abandon(follower, now, "refused")
        elif not sending.acked(reply.next_offset):
            self._abandon(follower, now, "the follower has restarted the transfer")
        elif reply.next_offset > sending.confirmed:
            sending.confirmed = reply.next_offset
            sending.progress_at = now
            sending.check_round = 0
        elif 0 < sending.check_round <= reply.round:
            sending.rewind()

    def sending_index(self, follower: Follower) -> int:
        """Return the last index of the snapshot that is on its way to a follower, or else 0."""
        sending = self._sending.get(follower.node_id)
        return 0 if sending is None else sending.covers.last_index

    def covered_index(self, follower: Follower) -> int:
        """Return the last index that a follower's present or next snapshot covers."""
        backlog = self.backlog(follower)
        return self._core.applied_index if backlog is None else backlog.start

    def backlog(self, follower: Follower) -> SnapshotTail | None:
        """Return the log that a follower needs while it gets a snapshot and catches up; otherwise None."""
        core = self._core
        sending = self._sending.get(follower.node_id)
        if sending is not None:
            return SnapshotTail(sending.covers.last_index, sending.taken)
        if core.journal.applied_index - follower.confirmed_index <= core.settings.keep_entries:
            self._catching_up.pop(follower.node_id, None)
        size = self._catching_up.get(follower.node_id)
        return None if size is None else SnapshotTail(follower.confirmed_index, size)

    def _abandon(self, follower: Follower, now: float, reason: str) -> None:
        self._drop(follower)
        self._catching_up.pop(follower.node_id, None)
        self._retry_at[follower.node_id] = now + self._core.settings.snapshot_retry
        if self._core.emit is not None:
            self._core.emit(events.SnapshotAborted(follower.node_id, reason))

    def _drop(self, follower: Follower) -> None:
        sending = self._sending.pop(follower.node_id, None)
        if sending is not None:
            sending.close()

    def not_needed(self, follower: Follower) -> None:
        """Cancel a transfer, because a late ack has shown that the log is enough for the follower."""
        if self._sending:
            self._drop(follower)

    def link_lost(self, follower: Follower) -> None:
        """Prepare a transfer to continue on the next link, from the last acknowledged chunk."""
        self._catching_up.pop(follower.node_id, None)
        sending = self._sending.get(follower.node_id)
        if sending is not None:
            sending.rewind()

    def peer_restarted(self, follower: Follower) -> None:
        """Cancel the transfer to a peer, whose new process knows nothing of it."""
        self._drop(follower)

    def stop_sending(self) -> None:
        """Cancel all outgoing transfers, because leadership is lost or the engine stops."""
        for sending in self._sending.values():
            sending.close()
        self._sending.clear()
        self._catching_up.clear()
        self._silent.clear()

    def stop_receiving(self) -> None:
        receiving, self._receiving = self._receiving, None
        if receiving is not None:
            receiving.importer.discard()

    # -- follower's side --------------------------------------------------------------

    def note_append(self, leader: str) -> None:
        """Discard a partly received snapshot if it comes from another node than ``leader``."""
        receiving = self._receiving
        if receiving is not None and receiving.leader != leader:
            self.stop_receiving()

    def on_chunk(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        """Take a chunk in order; install after the last one."""
        core = self._core
        if not self._replication.heed_leader(follower, frame, now):
            return
        chunk = frame.snapshot_chunk
        self._replication.note_leader(follower, frame.term, chunk.last_index)
        reply = peer_pb2.SnapshotReply(
            snapshot_id=chunk.snapshot_id, round=chunk.round, uncounted=self._rejoin.uncounted
        )
        if chunk.snapshot_id and chunk.last_index:
            if (
                chunk.last_index <= core.journal.base_index
                or core.journal.term(chunk.last_index) == chunk.last_term
            ):
                # This node already has the snapshot's last entry, so it needs no snapshot.
                self.stop_receiving()
                reply.installed = True
            else:
                self._take(follower, chunk, reply)
        if self._receiving is not None and self._receiving.snapshot_id == chunk.snapshot_id:
            reply.next_offset = self._receiving.next_offset
            self._receiving.received_at = now
        core.sender.hold(follower.node_id, core.envelope.snapshot_reply(core.term, reply))

    def _take(self, follower: Follower, chunk: peer_pb2.SnapshotChunk, reply: peer_pb2.SnapshotReply) -> None:
        core = self._core
        checked = core.cures.check_snapshot_chunks
        receiving = self._receiving
        if receiving is None or (receiving.snapshot_id != chunk.snapshot_id and checked):
            if chunk.offset != 0 and checked:
                return  # The reply's next_offset of 0 asks the leader to start again.
            self.stop_receiving()
            try:
                self._check_room(chunk.store_bytes)
                receiving = self._receiving = _Receiving(core.store, follower.node_id, chunk)
            except StorageFullError:
                reply.refused = True
                return
        if checked and (
            chunk.offset != receiving.next_offset or google_crc32c.value(chunk.data) != chunk.crc32c
        ):
            # Fault 17: ask again for a missing or damaged chunk.
            reply.next_offset = receiving.next_offset
            return
        try:
            self._check_room(len(chunk.data))
            receiving.importer.feed(chunk.data)
            receiving.next_offset += len(chunk.data)
            reply.next_offset = receiving.next_offset
            if chunk.last:
                self._install(receiving, chunk)
                reply.installed = True
        except StorageFullError:
            self.stop_receiving()
            reply.refused = True
        except StorageError as error:
            # Fault 4: the chunks arrived intact, so the snapshot itself is bad and must not be acknowledged.
            self.stop_receiving()
            if core.cures.halt_on_bad_snapshot:
                raise
            reply.installed = True
            core.note_problem(f"snapshot: {error}")

    def _check_room(self, size: int) -> None:
        """Check that ``size`` bytes of a snapshot fit on the disk without using the reserve.

        The live store shares the disk and needs that reserve.

        Raises:
            StorageFullError: the bytes do not fit.
        """
        free = self._core.store.usage().disk_free
        if free < size + self._core.settings.follower_reserve:
            raise StorageFullError(f"{free} bytes free on the disk; a snapshot of {size} does not fit")

    def _install(self, receiving: _Receiving, chunk: peer_pb2.SnapshotChunk) -> None:
        core = self._core
        if receiving.importer.covers != snapshot.SnapshotPoint(chunk.last_index, chunk.last_term):
            raise StorageError("the snapshot does not cover what its chunks say")
        # Commit first: the open transaction may hold a new term, and ``install`` copies the committed term
        # and vote.
        core.commit_store()
        receiving.importer.install(chunk.stamp_us)
        self._receiving = None
        self._replication.replaced()
        if erasures.needs_vacuum(core.store.writer()):
            text = (
                "the snapshot from %s may hold bytes of erased records; run `holdfast vacuum` on this broker"
            )
            logger.warning(text, receiving.leader)
        if core.emit is not None:
            core.emit(events.SnapshotInstalled(chunk.last_index, receiving.next_offset))
        if core.journal.base_index != chunk.last_index:
            raise InternalError("the installed snapshot is not the one received")

    # -- timers ---------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """End stalled transfers, because they take disk space at both ends.

        The sender's read transaction keeps freed pages from being reused.
        """
        core = self._core
        oldest = now - core.settings.snapshot_stall
        if self._receiving is not None and self._receiving.received_at < oldest:
            self.stop_receiving()
        for sending in list(self._sending.values()):
            follower = sending.follower
            if sending.progress_at < oldest:
                self._abandon(follower, now, "the follower makes no progress")
                self._silent.add(follower.node_id)
            elif not follower.connected and not core.spare_room:
                self._abandon(follower, now, "the link is broken, and the leader has no space to wait")

    def next_wakeup(self) -> float | None:
        """Return when a transfer must be checked for lost chunks, or None if no transfer has a link."""
        if not self._sending:
            return None
        retry = self._core.settings.snapshot_retry
        linked = (sending for sending in self._sending.values() if sending.follower.connected)
        return min((max(s.progress_at, s.checked_at) + retry for s in linked), default=None)
