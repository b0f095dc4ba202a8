"""Fetches damaged rows from another replica and writes them back.

Whatever finds the damage requests the repair: applying, shipping, a snapshot's export, a reader or the
scrub. Peers are asked in turn, the leader first. A row is accepted only if it must equal the lost one:

* An entry of the live log must have the right term. Terms are stored apart from the rows, and an index and
  a term identify an entry, committed or not.
* An entry below the base is committed here, so it must be committed on the peer too.
* An index row changes only by rewrites. The peer must have applied every rewrite of the partition that this
  node has, and this node must have applied the row's last change. So an older row never replaces a newer
  one. A node that is behind gets the row from the rewrite, which does not need the damaged row.
* An entry that a peer's vacuum has stripped is accepted only below the base, and only if this node has
  applied as much as that peer had.

Other rows can change with every entry, so a replica at another log index cannot supply them. Nor can it
mend a table's structure. A row with a damaged key looks absent, so the node's state may part from that of its
peers without any error. Therefore the node exits as soon as it is spared (``membership/sparing.py``). It
stores that verdict, because the scrub may need hours to find the row again after a restart. Applying stops
at once if it needs such a row, and so does a leader with peers. A node whose state has diverged
(``agreement.py``) exits by the same rule.

A damaged entry above the commit index is not dropped. A leader may have counted this node's ack, so voting
as if the entry were missing could lose it. The node keeps the entry's index and term, neither serves nor
applies it, and requests a repair. A leader that cannot recover an entry that it must ship or apply exits,
so that another node leads. If no running replica has the entry, the cluster waits for one that does.
"""

from __future__ import annotations

import logging
import math
import struct
from collections import deque
from dataclasses import dataclass, field

import google_crc32c

from holdfast.cluster import events
from holdfast.cluster.erasure.stripping import stripped_at
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.membership.sparing import is_spared
from holdfast.cluster.raft.messages import Command, PeerFrame
from holdfast.cluster.raft.state import RaftState
from holdfast.cluster.results import Completed
from holdfast.errors import HoldfastError, OverloadedError, StorageError
from holdfast.storage import erasures, rewrites
from holdfast.storage import journal as rows
from holdfast.storage.damage import START_OVER, DamagedRowError, DivergedError, damaged_table
from holdfast.storage.partitions import lacks_batch
from holdfast.storage.port import Table
from holdfast.v1 import peer_pb2

logger = logging.getLogger(__name__)

_HEAD = struct.Struct(">QQB")

#: The maximum number of pending repairs. Further damaged rows are ignored until the scrub finds them again.
MAX_WANTED = 1024
#: A node requests at most this many rows at once. The number is small because one row may hold a whole entry.
_MAX_ASKED = 4
#: The maximum number of unprocessed damage reports from other threads.
_MAX_REPORTS = 4096

_STAYS = (
    "this broker cannot repair its data, but keeps running. Keep its disk: without it, the other voters "
    "would lack a majority or an intact copy. It may give wrong answers, so start every broker that is down, "
    "and follow the advice of each broker that exits with damage. This broker exits as soon as the others "
    "can do without it. If every voter logs this line, restore a backup"
)

_STAYS_DIVERGED = (
    "this broker keeps running, but only votes and stores the log. Keep its disk: without it, the other "
    "voters would lack a majority. Start every broker that is down. This broker exits as soon as the others "
    "can do without it, and then names the cure"
)

_Key = tuple[Table, bytes]


@dataclass(slots=True)
class RepairCounters:
    """Counts damaged rows and repairs since the broker started."""

    found: int = 0
    repaired: int = 0
    failed: int = 0
    #: The number of rows sent to peers for their repairs.
    given: int = 0


@dataclass(slots=True)
class _Wanted:
    table: Table
    key: bytes
    request_id: int
    since: float
    next_at: float
    #: This node's applied index when it found the damage.
    found_at: int
    #: A peer had no index row with this key at this applied index; 0 means that no peer has said so. A peer
    #: whose applied index is below ``found_at`` is ignored, because it may not have written the row yet.
    absent_at: int = 0
    #: This node cannot apply or ship the log without the row.
    needed: bool = False
    tries: int = 0
    failed: bool = False
    #: The token and deadline of each caller that waits for this repair.
    waiting: list[tuple[object, float]] = field(default_factory=list)


class Repair:
    """Tracks damaged rows and their repair. All methods except ``report`` run on the engine's thread."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        self.counters = RepairCounters()
        self._wanted: dict[_Key, _Wanted] = {}
        #: The rows that cannot be repaired, kept so that each is reported only once.
        self._hopeless: set[_Key] = set()
        self._reports: deque[tuple[DamagedRowError, object | None, float, bool]] = deque()
        self._repaired: list[object] = []
        self._led = False
        self._ended: list[Completed] = []
        #: The first damage that cannot be repaired, and whether this process has stored it.
        self._fatal: DamagedRowError | None = None
        self._is_stored = False
        #: If this node still runs with such damage at this time, it logs why. It is None without damage.
        self._explains_at: float | None = None
        with core.store.read() as reader:
            if (stored := reader.get(Table.META, rows.DAMAGE_KEY)) is not None:
                self.report(DamagedRowError(Table.META, b"", stored.decode()))
                core.damage = peer_pb2.DAMAGE_KNOWN_AT_START

    # -- reports of damage -------------------------------------------------------

    def report(
        self,
        damage: DamagedRowError,
        token: object | None = None,
        deadline: float = 0.0,
        *,
        needed: bool = False,
    ) -> None:
        """Request a repair from any thread. With a token, the outcome is delivered as ``Completed``.

        Args:
            needed: a leader cannot do its duties without the row; see ``tick``.

        Raises:
            OverloadedError: too many damage reports are waiting.
        """
        if len(self._reports) >= _MAX_REPORTS:
            raise OverloadedError("too many damaged rows wait for repair; read from another replica")
        self._reports.append((damage, token, deadline, needed))

    def want(self, damage: DamagedRowError, *, needed: bool = False) -> None:
        """Request a repair. ``needed`` means that the log cannot be applied or shipped without the row."""
        wanted = self._add(damage)
        if wanted is not None and needed:
            wanted.needed = True

    def blocks(self, index: int) -> bool:
        """Tell whether the entry at ``index`` is being repaired."""
        return bool(self._wanted) and (Table.JOURNAL, rows.row_key(index)) in self._wanted

    def _add(self, damage: DamagedRowError) -> _Wanted | None:
        core = self._core
        key = (damage.table, damage.key)
        known = self._wanted.get(key)
        if known is not None:
            return known
        repairable = damage.is_repairable
        if not repairable and key in self._hopeless:
            return None
        if (len(self._wanted) if repairable else len(self._hopeless)) >= MAX_WANTED:
            return None
        self.counters.found += 1
        index = rows.index_of(damage.key) if repairable and damage.table is Table.JOURNAL else None
        # A node with peers gives its advice later, when it knows whether they need its disk.
        logger.error(
            "damage found: %s. Replace the disk if that happens again",
            str(damage).replace(f": {START_OVER}", "") if core.followers else damage,
            extra={"table": damage.table.value},
        )
        if core.emit is not None:
            core.emit(events.DamageFound(damage.table.value, index, repairable))
        if not repairable:
            self._hopeless.add(key)
            self._fatal = self._fatal or damage
            return None
        now, request_id = core.clock.monotonic(), core.rng.getrandbits(62) | 1
        wanted = self._wanted[key] = _Wanted(*key, request_id, now, now, core.journal.applied_index)
        return wanted

    # -- time ------------------------------------------------------------------------

    def next_wakeup(self) -> float | None:
        """Return when the next request or deadline is due, or None."""
        if self._reports:
            return float("-inf")
        if not self._wanted:
            return None
        asked = list(self._wanted.values())[:_MAX_ASKED]
        due = min(wanted.next_at for wanted in asked)
        for wanted in self._wanted.values():
            for _, deadline in wanted.waiting:
                due = min(due, deadline)
        return due

    def tick(self, now: float) -> None:
        """Process damage reports, and request the damaged rows from peers.

        Raises:
            StorageError: this node has damage that cannot be repaired, or this leader cannot go on without
                a row that nobody has.
        """
        core = self._core
        while self._reports:
            damage, token, deadline, needed = self._reports.popleft()
            well = (damage.table, damage.key) not in self._wanted and self._reads(damage.table, damage.key)
            # A row that is readable now needs no repair: the reporter saw an older snapshot of the store.
            wanted = None if well else self._add(damage)
            if well and token is None:
                # The row is readable, so the reporter's search may have been misled by another row, whose
                # damaged key is out of order. Commit, so that the scrub can find that key.
                core.commit_store()
                core.store.commit()
            if needed and not well and not damage.is_repairable and core.leading and core.followers:
                raise damage
            if token is None:
                continue
            if well:
                self._repaired.append(token)
            elif wanted is None:
                self._ended.append(Completed(token, None, _unrepaired(damage), 0))
            else:
                wanted.waiting.append((token, deadline))
        fatal = DivergedError(core.divergence) if core.divergence else self._fatal
        if fatal is not None and core.followers:
            self._exit_unless_needed(fatal, now)
        if not self._wanted:
            return
        if core.leading and not self._led:
            # A node that has just become leader restarts the deadline of each repair. It needs the full time,
            # because a leader may have to exit when a repair fails.
            for wanted in self._wanted.values():
                wanted.since, wanted.next_at, wanted.failed = now, now, False
        self._led = core.leading
        for wanted in list(self._wanted.values())[:_MAX_ASKED]:
            if wanted.next_at <= now and not self._is_well(wanted):
                self._ask(wanted, now)
        for wanted in list(self._wanted.values()):
            late = [token for token, deadline in wanted.waiting if deadline <= now]
            if late:
                wanted.waiting = [item for item in wanted.waiting if item[1] > now]
                self._end(late, StorageError("the damaged row was not repaired in time"))

    def _exit_unless_needed(self, fatal: StorageError, now: float) -> None:
        """Store the verdict on this node's data, and raise it unless the majority needs this node."""
        core = self._core
        if self._fatal is not None and not self._is_stored:
            self._is_stored = True
            core.store.writer().put(Table.META, rows.DAMAGE_KEY, str(self._fatal).encode())
            core.persist_store()
        if self._explains_at is None:
            core.damage = core.damage or peer_pb2.DAMAGE_FOUND
            # Leave time for an election and the leader's choice, so that a node gives only one advice.
            self._explains_at = now + 2 * core.settings.election_max
        has_waited = now >= self._explains_at
        if is_spared(core, self._roster, has_waited=has_waited):
            raise fatal
        if has_waited:
            self._explains_at = math.inf
            logger.error(_STAYS_DIVERGED if core.divergence else _STAYS)

    def _ask(self, wanted: _Wanted, now: float) -> None:
        core = self._core
        settings = core.settings
        if 0 < wanted.absent_at <= core.journal.applied_index:
            # A peer lacks this key at an index that this node has applied too, so the key itself is damaged.
            self._add(damaged_table(wanted.table))
        alone = not core.followers
        if (alone or now >= wanted.since + settings.repair_deadline) and not self._may_go_on(wanted):
            del self._wanted[wanted.table, wanted.key]
            return
        wanted.next_at = now + (settings.repair_deadline if wanted.failed else settings.repair_retry)
        # Move this row to the end of the queue, so that other rows get their turn.
        self._wanted[wanted.table, wanted.key] = self._wanted.pop((wanted.table, wanted.key), wanted)
        peers = [follower for follower in core.followers.values() if follower.connected]
        if not peers:
            return
        leader = core.leader_id
        peers.sort(key=lambda follower: (follower.node_id != leader, follower.standby, follower.node_id))
        peer = peers[wanted.tries % len(peers)]
        wanted.tries += 1
        request = peer_pb2.RowRequest(id=wanted.request_id)
        if wanted.table is Table.JOURNAL:
            request.index = rows.index_of(wanted.key)
            request.term = core.journal.term(request.index) or 0
        else:
            request.index_key = wanted.key
        core.sender.send(peer.node_id, core.envelope.row_request(core.term, request))

    def _may_go_on(self, wanted: _Wanted) -> bool:
        """Report that no peer supplied a row in time, and tell whether to keep asking."""
        core = self._core
        if not wanted.failed:
            wanted.failed = True
            self.counters.failed += 1
            text = (
                "no other broker has %s; this broker continues without it. Start all brokers, or restore a "
                "backup"
            )
            logger.error(text, _name(wanted), extra={"table": wanted.table.value})
            if core.emit is not None:
                core.emit(events.RepairFailed(wanted.table.value))
            self._end([token for token, _ in wanted.waiting], _unrepaired_here(wanted))
            wanted.waiting.clear()
        if wanted.needed and core.leading:
            raise StorageError(
                f"{_name(wanted)} is damaged on this leader and no reachable broker has it; another broker "
                f"has to lead. If this continues when all brokers are running: {START_OVER}"
            )
        return wanted.needed

    def _is_well(self, wanted: _Wanted) -> bool:
        """Tell whether a row no longer needs repair, and if so complete its waiters."""
        if not self._reads(wanted.table, wanted.key):
            return False
        self._done(wanted)
        return True

    def _reads(self, table: Table, key: bytes) -> bool:
        """Tell whether a row is readable, or is absent because it was truncated or trimmed."""
        if not key:
            return False
        writer = self._core.store.writer()
        try:
            if table is Table.JOURNAL:
                row = rows.read(writer, rows.index_of(key))
                return row is not None or not self._is_expected(key)
            value = writer.get(table, key)
            return table is not Table.INDEX or value is not None or not lacks_batch(writer, key)
        except DamagedRowError:
            return False

    def _is_expected(self, key: bytes) -> bool:
        journal = self._core.journal
        index = rows.index_of(key)
        if journal.base_index < index <= journal.last_index:
            return True
        return self._core.store.writer().get(Table.REFS, key) is not None

    # -- exchanging rows with peers --------------------------------------------------------

    def on_request(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        """Send a peer a verified row. If the row is damaged here too, request its repair."""
        core = self._core
        request = frame.row_request
        reply = peer_pb2.RowReply(id=request.id)
        try:
            # A diverged node's index rows are not the peer's, and their absence proves nothing.
            if request.index_key and not core.divergence:
                row = core.store.writer().get(Table.INDEX, request.index_key)
                if row is not None:
                    reply.found = True
                    reply.index_key, reply.index_row = request.index_key, row
                    reply.crc32c = google_crc32c.value(request.index_key + row)
                reply.applied_index = core.journal.applied_index
            elif request.index:
                self._find_entry(request, reply)
        except DamagedRowError as damage:
            self.want(damage)
            reply = peer_pb2.RowReply(id=request.id)
        if reply.found:
            self.counters.given += 1
        core.sender.send(follower.node_id, core.envelope.row_reply(core.term, reply))

    def _find_entry(self, request: peer_pb2.RowRequest, reply: peer_pb2.RowReply) -> None:
        core = self._core
        entry = core.journal.verified(request.index)
        if entry is None:
            return
        command, index, term = entry
        committed = index <= core.commit_index
        if not committed and term != request.term:
            return
        if core.divergence and stripped_at(*command):
            return  # This node's vacuum may have removed batches that the peer still wants.
        reply.found = True
        reply.committed = committed
        reply.index, reply.term, reply.kind, reply.command = index, term, command.kind, command.data
        reply.crc32c = _crc(index, term, command)

    def on_reply(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        """Check a row that a peer has sent, and write it back if it is the requested one."""
        core = self._core
        reply = frame.row_reply
        table = Table.INDEX if reply.index_key else Table.JOURNAL
        key = reply.index_key or rows.row_key(reply.index)
        wanted = self._wanted.get((table, key))
        if not reply.found:
            for asked in self._wanted.values():
                if asked.request_id == reply.id and reply.applied_index >= asked.found_at:
                    asked.absent_at = asked.absent_at or reply.applied_index
            self._ask_next(reply.id, now)
            return
        if wanted is None or wanted.request_id != reply.id or self._is_well(wanted):
            return
        if table is Table.INDEX:
            fits = google_crc32c.value(key + reply.index_row) == reply.crc32c
            if not fits:
                self._reject(wanted, follower)
                return
            if not self._is_current(reply):
                self._ask_next(reply.id, now)
                return
            core.store.writer().put(Table.INDEX, key, reply.index_row)
            if core.store.writer().get(Table.INDEX, key) != reply.index_row:
                raise StorageError(f"{_name(wanted)} cannot be read back; {START_OVER}")
            # Force an LMDB commit, because until then a reader's scan still meets the damaged row.
            core.journal.needs_commit = core.journal.commit_owed = True
        else:
            command = Command(reply.kind, reply.command)
            if not self._fits(reply, command):
                self._reject(wanted, follower)
                return
            if not self._suffices(reply.index, command):
                self._ask_next(reply.id, now)
                return
            core.journal.repair(reply.index, reply.term, command)
            self._note_unvacuumed(reply.index, command, follower)
        self.counters.repaired += 1
        facts = {"table": wanted.table.value, "peer": follower.node_id}
        logger.warning("repaired %s from %s", _name(wanted), follower.node_id, extra=facts)
        if core.emit is not None:
            core.emit(events.RowRepaired(wanted.table.value, follower.node_id, now - wanted.since))
        self._done(wanted)

    def _ask_next(self, request_id: int, now: float) -> None:
        """Ask the next peer at once, until all have been asked."""
        connected = sum(follower.connected for follower in self._core.followers.values())
        for asked in self._wanted.values():
            if asked.request_id == request_id and not asked.failed and asked.tries < connected:
                asked.next_at = now

    def _is_current(self, reply: peer_pb2.RowReply) -> bool:
        """Tell whether a peer's index row is the one that belongs to the state of this node."""
        core = self._core
        return rewrites.is_current(
            core.store.writer(),
            reply.index_key,
            reply.index_row,
            applied_here=core.journal.applied_index,
            applied_there=reply.applied_index,
        )

    def _fits(self, reply: peer_pb2.RowReply, command: Command) -> bool:
        """Tell whether a peer's entry is certainly the one that was damaged here."""
        known_kind = reply.kind in set(rows.EntryKind)
        if not known_kind or _crc(reply.index, reply.term, command) != reply.crc32c:
            return False
        journal = self._core.journal
        known = journal.term(reply.index)
        if known is not None:
            return known == reply.term
        return reply.committed and reply.index < journal.base_index

    def _suffices(self, index: int, command: Command) -> bool:
        """Tell whether a peer's entry is usable here, although a vacuum may have stripped it."""
        stripped, journal = stripped_at(*command), self._core.journal
        # An entry that a vacuum has stripped suffices only at or below the log's base index. Later entries
        # may still be sent to followers, which need them whole.
        return not stripped or (index <= journal.base_index and stripped <= journal.applied_index)

    def _note_unvacuumed(self, index: int, command: Command, follower: Follower) -> None:
        """Lower this node's vacuumed index, because a peer's entry may hold erased records."""
        w = self._core.store.writer()
        was_clean = not erasures.needs_vacuum(w)
        rows.set_vacuumed(w, min(rows.read_vacuumed(w), max(index - 1, stripped_at(*command))))
        if was_clean and erasures.needs_vacuum(w):
            text = "log entry %d from %s may hold bytes of erased records; run `holdfast vacuum` here again"
            logger.warning(text, index, follower.node_id)

    def _reject(self, wanted: _Wanted, follower: Follower) -> None:
        text = (
            "%s offered another row in the place of %s; compare the replicas with `holdfast cluster digest`"
        )
        facts = {"table": wanted.table.value, "peer": follower.node_id}
        logger.error(text, follower.node_id, _name(wanted), extra=facts)
        if self._core.emit is not None:
            self._core.emit(events.FrameDropped(follower.node_id, "foreign_row"))

    # -- outcomes ------------------------------------------------------------------------------

    def _done(self, wanted: _Wanted) -> None:
        self._wanted.pop((wanted.table, wanted.key), None)
        self._repaired += [token for token, _ in wanted.waiting]

    def _end(self, tokens: list[object], error: HoldfastError) -> None:
        self._ended += [Completed(token, None, error, 0) for token in tokens]

    def take_ended(self) -> list[Completed]:
        """Return the outcomes for waiting callers. Call this once readers can see the repaired rows."""
        if self._repaired:
            self._ended += [Completed(token, None, None, 0) for token in self._repaired]
            self._repaired.clear()
        ended, self._ended = self._ended, []
        return ended

    def replaced(self) -> None:
        """End all repairs, because a snapshot has replaced the whole state."""
        for wanted in list(self._wanted.values()):
            self._done(wanted)
        self._hopeless.clear()
        self._fatal, self._is_stored, self._explains_at = None, False, None
        self._core.damage = peer_pb2.DAMAGE_UNSPECIFIED


def _crc(index: int, term: int, command: Command) -> int:
    crc: int = google_crc32c.extend(google_crc32c.value(command.data), _HEAD.pack(index, term, command.kind))
    return crc


def _name(wanted: _Wanted) -> str:
    if wanted.table is Table.JOURNAL:
        return f"log entry {rows.index_of(wanted.key)}"
    return f"index row {wanted.key.hex()}"


def _unrepaired_here(wanted: _Wanted) -> StorageError:
    return StorageError(f"{_name(wanted)} is damaged and no other broker has it; read from another replica")


def _unrepaired(damage: DamagedRowError) -> StorageError:
    return StorageError(f"{damage}; read from another replica", metadata=damage.metadata)
