"""Planted bugs: what the simulator must find, or it is worth nothing.

Each is the absence of something that keeps promises: a cure of the consensus
engine switched off (``cluster/raft/cures.py``), or a part of the broker, the
client or the disk replaced by a careless one for the length of a run. No check
knows what is planted.

Chance seldom brings the moment at which a missing cure does harm. Where it does not, a fault of several steps
does (``echo``, ``outrun``, ``lost_handover``, ``lull`` in ``nemesis.py``), and a theme in ``planner.py``
gives it room. A cure that another mechanism covers is planted together with what uncovers it, which has to be
harmless by itself.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any
from weakref import WeakKeyDictionary

from holdfast.chaos.sim.bugs import (
    access_bugs,
    archive_bugs,
    blame_bugs,
    cold_bugs,
    copy_bugs,
    cut_bugs,
    delivery_bugs,
    divergence_bugs,
    erasure_bugs,
    fast_path_bugs,
    handler_bugs,
    interruption_bugs,
    load_bugs,
    loading_bugs,
    member_bugs,
    patience_bugs,
    promotion_bugs,
    recall_bugs,
    receive_bugs,
    replay_bugs,
    restore_bugs,
    rollback_bugs,
    route_bugs,
    slow_disk_bugs,
    timer_bugs,
)
from holdfast.chaos.sim.bugs.planting import replaced, together
from holdfast.chaos.sim.clients import compaction, filters
from holdfast.chaos.sim.environment.disk import SimStore
from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.partition.flow_rows import FlowRows
from holdfast.cluster.delivery.partition.retrying import Retrying
from holdfast.cluster.delivery.partition.settled import Settled
from holdfast.cluster.delivery.settling.settling import Settlement, Settling
from holdfast.cluster.raft.core import RaftCore
from holdfast.cluster.raft.cures import ALL, Cures
from holdfast.cluster.state import append as state_append
from holdfast.cluster.state import operations
from holdfast.cluster.state.context import EntryContext
from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.services.publish import keyed_publish
from holdfast.storage import groups, idempotency, journal, snapshot
from holdfast.storage.port import Reader, Table, Writer
from holdfast.v1 import log_pb2


@dataclass(frozen=True, slots=True)
class Sabotage:
    """One planted bug.

    Attributes:
        cures: of the engine, for the run.
        planted: the careless parts, in place while the context is open.
    """

    name: str
    summary: str
    cures: Cures = ALL
    planted: Callable[[], AbstractContextManager[None]] = nullcontext


NONE = Sabotage("", "nothing is planted")


def _dedup_off() -> AbstractContextManager[None]:
    return replaced(state_append, "check_sequence", lambda *_: None)


def _apply_by_chance() -> AbstractContextManager[None]:
    numbers = itertools.count()
    stock = StateMachine.apply

    def apply(self: StateMachine, w: Writer, index: int, entry: bytes) -> Applied:
        # Every machine stamps in its own way: what a local clock or a hash seed would do.
        number = vars_of.setdefault(id(self), next(numbers))
        if index % 7 == 0:
            entry = entry[:8] + bytes([entry[8] ^ (number % 4)]) + entry[9:]
        return stock(self, w, index, entry)

    vars_of: dict[int, int] = {}
    return replaced(StateMachine, "apply", apply)


def _commit_before_delivery() -> AbstractContextManager[None]:
    def committing(name: str) -> AbstractContextManager[None]:
        stock: Callable[..., Fetched | None] = getattr(LiveGroup, name)

        def fetch(self: LiveGroup, *given: Any) -> Fetched | None:
            fetched, now = stock(self, *given), given[-1]
            for flow, slices in () if fetched is None else fetched.whole:
                self.settling.floor(flow.key, slices[-1].last + 1, now)
            return fetched

        return replaced(LiveGroup, name, fetch)

    return together(committing("fetch"), committing("fetch_tail"))


def _offsets_go_back() -> AbstractContextManager[None]:
    stock = operations.OPERATIONS["settle"]

    def settle(context: EntryContext, op: log_pb2.SettleOp, *blob: int) -> log_pb2.OpResult:
        result = stock.apply(context, op, *blob)
        for flow in op.flows:
            if flow.HasField("floor"):
                # Whoever comes last is right, though commits pass each other on the way.
                low = max(0, flow.floor - 3)
                groups.commit_offset(context.w, op.group, flow.topic_id, flow.partition, low)
        return result

    return replaced(
        operations, "OPERATIONS", {**operations.OPERATIONS, "settle": stock._replace(apply=settle)}
    )


def _start_beyond() -> AbstractContextManager[None]:
    stock = FlowRows.load

    def load(self: FlowRows, window: Settled, retrying: Retrying) -> None:
        window.raise_floor(window.floor + 2 if window.floor else 0)
        stock(self, window, retrying)

    return replaced(FlowRows, "load", load)


def _forget_what_came_meanwhile() -> AbstractContextManager[None]:
    """What was settled while an operation was in flight waits for the next ack, which may never come."""
    stock = Settling.settled

    def settled(self: Settling) -> Settlement:
        done = stock(self)
        self.waiting_since = None
        return done

    return replaced(Settling, "settled", settled)


def _local_reads() -> AbstractContextManager[None]:
    async def barrier(self: EngineBridge, timeout: float) -> int:
        self.check_open()
        return self.progress.visible_index

    return replaced(EngineBridge, "barrier", barrier)


def _torn_commits() -> AbstractContextManager[None]:
    stock = SimStore.power_cut

    def power_cut(self: SimStore) -> None:
        self.tear_transaction()
        stock(self)

    return replaced(SimStore, "power_cut", power_cut)


def _lying_disk() -> AbstractContextManager[None]:
    stock = SimStore.commit

    def commit(self: SimStore) -> None:
        # fdatasync that returns at once: what it covers is durable one commit later.
        self.lose_unsynced = True
        self.sync()
        stock(self)

    return replaced(SimStore, "commit", commit)


def _applied_apart() -> AbstractContextManager[None]:
    """The applied index is not always stored with the effects: after a restart entries run again."""
    stock = journal.set_applied

    def set_applied(w: Writer, index: int) -> None:
        stock(w, max(index - index % 5, journal.read_meta(w).base_index))

    return replaced(journal, "set_applied", set_applied)


def _snapshot_without_producers() -> AbstractContextManager[None]:
    left = {table: number for table, number in snapshot.TABLE_NUMBERS.items() if table is not Table.PRODUCERS}
    return replaced(snapshot, "TABLE_NUMBERS", left)


def _late_fsync() -> AbstractContextManager[None]:
    """A leader's fsync goes on while it turns: then its own copy must not be counted at once.

    By itself this is no bug: the engine is told what is durable when it is.
    """
    #: Turns until the fsync is done, and the last log index that it covers.
    under_way: WeakKeyDictionary[RaftCore, tuple[int, int]] = WeakKeyDictionary()
    commit_stock, tick_stock = RaftCore.commit_store, RaftCore.tick

    def commit_store(self: RaftCore) -> None:
        store, log = self.store, self.journal
        assert isinstance(store, SimStore)
        store.lose_unsynced = self.leading
        if not self.leading:
            store.sync()
            under_way.pop(self, None)
        if not (self.leading and store.dirty):
            commit_stock(self)
            return
        left, _ = under_way.get(self, (2, 0))
        under_way[self] = (left, log.last_index)
        log.before_flush()
        store.commit()
        log.needs_commit = False

    def tick(self: RaftCore) -> None:
        left, covered = under_way.get(self, (0, 0))
        if covered and (left == 0 or not self.leading):
            del under_way[self]
            assert isinstance(self.store, SimStore)
            self.store.sync()
            self.journal.durable_index = min(covered, self.journal.last_index)
        elif covered:
            under_way[self] = (left - 1, covered)
        tick_stock(self)

    return together(
        replaced(RaftCore, "commit_store", commit_store),
        replaced(RaftCore, "persist_store", commit_store),
        replaced(RaftCore, "tick", tick),
    )


def _ahead_unflushed() -> AbstractContextManager[None]:
    return replaced(SimStore, "persist", SimStore.show)


def _keys_by_wall_clock() -> AbstractContextManager[None]:
    """Each node forgets idempotency keys by a clock of its own."""
    numbers = itertools.count()
    ahead_us: WeakKeyDictionary[StateMachine, int] = WeakKeyDictionary()
    now_ahead_us = 0
    apply_stock, read_stock = StateMachine.apply, idempotency.read

    def apply(self: StateMachine, w: Writer, index: int, entry: bytes) -> Applied:
        nonlocal now_ahead_us
        if self not in ahead_us:
            ahead_us[self] = 300_000 * (next(numbers) % 3)
        now_ahead_us = ahead_us[self]
        return apply_stock(self, w, index, entry)

    def read(r: Reader, topic_id: int, digest: bytes, now_us: int) -> idempotency.IdempotencyEntry | None:
        return read_stock(r, topic_id, digest, now_us + now_ahead_us)

    return together(replaced(StateMachine, "apply", apply), replaced(idempotency, "read", read))


def _timed_digests_only() -> AbstractContextManager[None]:
    """Timed keys are not looked up where they were stored before the feature level rose."""

    def find(
        r: Reader, topic_id: int, digest: bytes, key_time: bytes, now_us: int
    ) -> idempotency.IdempotencyEntry | None:
        return idempotency.read(r, topic_id, idempotency.stored_digest(digest, key_time), now_us)

    return replaced(idempotency, "find", find)


def _repair_forgets_keys() -> AbstractContextManager[None]:
    """What is left of a publish when its repeats are taken out loses its idempotency keys."""
    stock = keyed_publish.keep_records

    def cut(part: keyed_publish.Part, keep: list[int]) -> keyed_publish.Part:
        left = stock(part, keep)
        left.facts.ClearField("marks")
        return left

    return replaced(keyed_publish, "keep_records", cut)


def _checksums_off() -> AbstractContextManager[None]:
    return replaced(journal, "parse_value", _believe)


def _believe(index: int, value: bytes) -> journal.JournalRow:
    _, term, kind = journal.ROW_LAYOUT.unpack_from(value)
    return journal.JournalRow(index, term, kind, value[journal.ROW_HEADER :])


def _cure(name: str) -> Sabotage:
    return Sabotage(
        name,
        f"the engine's cure {name} is off",
        cures=dataclasses.replace(ALL, **{name: False}),
        planted=_WITH.get(name, nullcontext),
    )


#: Cures that the order of a turn makes needless by itself: the order is disturbed with them.
_WITH: dict[str, Callable[[], AbstractContextManager[None]]] = {"leader_counts_durable": _late_fsync}


_PLANTED = (
    Sabotage("dedup_off", "retries are stored again", planted=_dedup_off),
    Sabotage("apply_by_chance", "applying an entry is not deterministic", planted=_apply_by_chance),
    Sabotage("commit_before_delivery", "offsets are committed when sent", planted=_commit_before_delivery),
    Sabotage("offsets_go_back", "a late commit overwrites a newer one", planted=_offsets_go_back),
    Sabotage("skip_at_start", "a session starts beyond the committed offset", planted=_start_beyond),
    Sabotage("late_committer", "an ack as a commit ends is not seen", planted=_forget_what_came_meanwhile),
    Sabotage("local_reads", "reads ask no leader", planted=_local_reads),
    Sabotage("torn_commits", "a power cut leaves half a transaction", planted=_torn_commits),
    Sabotage("lying_disk", "fsync returns before the data is on the disk", planted=_lying_disk),
    Sabotage("ahead_unflushed", "the write-ahead log is not flushed", planted=_ahead_unflushed),
    Sabotage("apply_twice", "the applied index is stored apart from its effects", planted=_applied_apart),
    Sabotage("snapshot_forgets", "a snapshot leaves producers out", planted=_snapshot_without_producers),
    Sabotage("checksums_off", "stored rows are believed", planted=_checksums_off),
    Sabotage("keys_by_wall_clock", "keys are forgotten by the node's clock", planted=_keys_by_wall_clock),
    Sabotage("repair_forgets_keys", "a mixed publish loses its new keys", planted=_repair_forgets_keys),
    Sabotage("timed_digests_only", "an upgrade forgets the keys of outboxes", planted=_timed_digests_only),
)

#: Every planted bug by name.
SABOTAGES: dict[str, Sabotage] = {
    sabotage.name: sabotage
    for sabotage in (
        *(_cure(field.name) for field in dataclasses.fields(Cures)),
        *_PLANTED,
        *(
            Sabotage(each.name, each.summary, planted=each.planted)
            for each in (
                *delivery_bugs.PLANTED,
                *blame_bugs.PLANTED,
                *handler_bugs.PLANTED,
                *member_bugs.PLANTED,
                *receive_bugs.PLANTED,
                *recall_bugs.PLANTED,
                *filters.PLANTED,
                *timer_bugs.PLANTED,
                *compaction.PLANTED,
                *access_bugs.PLANTED,
                *cut_bugs.PLANTED,
                *replay_bugs.PLANTED,
                *erasure_bugs.PLANTED,
                *route_bugs.PLANTED,
                *load_bugs.PLANTED,
                *restore_bugs.PLANTED,
                *rollback_bugs.PLANTED,
                *promotion_bugs.PLANTED,
                *archive_bugs.PLANTED,
                *copy_bugs.PLANTED,
                *cold_bugs.PLANTED,
                *patience_bugs.PLANTED,
                *slow_disk_bugs.PLANTED,
                *divergence_bugs.PLANTED,
                *fast_path_bugs.PLANTED,
                *loading_bugs.PLANTED,
                *interruption_bugs.PLANTED,
            )
        ),
    )
}
