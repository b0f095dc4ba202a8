"""Loads a group's rows when the group is opened, and when they were changed from outside."""

from __future__ import annotations

from holdfast.cluster.delivery.group.join import stored_leases
from holdfast.cluster.delivery.group.join.admission import MemberAdmission
from holdfast.cluster.delivery.group.outcomes.dead_lettering import DeadLettering
from holdfast.cluster.delivery.group.outcomes.transactions import Transactions
from holdfast.cluster.delivery.group.shared import recalls
from holdfast.cluster.delivery.group.shared.context import Kind
from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.partitions import GroupPartition
from holdfast.cluster.delivery.group.shared.progress import FlowProgress
from holdfast.cluster.delivery.group.shared.replaying import Replaying, offer_of
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.group.shared.unknown_outcomes import UnknownOutcomes
from holdfast.cluster.delivery.group.store.named_records import read_records
from holdfast.cluster.delivery.log.group_rows import (
    GroupRows,
    StoredFlow,
    missing_topics,
    read_group,
    read_topics,
)
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.limiter import Limiter
from holdfast.cluster.delivery.settling.settling import Settling
from holdfast.cluster.levels import FIRST
from holdfast.cluster.names import replay_of
from holdfast.cluster.results import NamedRecords
from holdfast.cluster.state import group_view
from holdfast.cluster.state.redeliveries import Cause
from holdfast.cluster.state.replay_view import find_replay
from holdfast.errors import (
    FencedError,
    HoldfastError,
    LimitExceededError,
    UnavailableError,
    UnknownTopicError,
)
from holdfast.storage import groups
from holdfast.storage.bits import CHUNK_BITS
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import bus_pb2

#: If more actions of operators than this wait for a reload, the whole group is reloaded instead.
_MOST_NAMED = 1_000


class Loading:
    """Brings the leader's copy of a group in line with its rows.

    Args:
        since: when this leader began: members that it finds in the rows are away since then.

    Attributes:
        wanted_at: the log index that a pending reload waits for, or None if no reload is pending.
    """

    def __init__(
        self,
        state: GroupState,
        settling: Settling,
        notifications: Notifications,
        progress: FlowProgress,
        dead_lettering: DeadLettering,
        admission: MemberAdmission,
        transactions: Transactions,
        outcomes: UnknownOutcomes,
        since: float,
    ) -> None:
        self.wanted_at: int | None = None
        #: The pending reload needs only these records. If there are none, it needs all rows.
        self._named: list[NamedRecords] = []
        self.state = state
        self._settling = settling
        self._notifications = notifications
        self._progress = progress
        self._dead_lettering = dead_lettering
        self._admission = admission
        self._transactions = transactions
        self._outcomes = outcomes
        self._since = since

    def want(self, index: int, records: NamedRecords | None = None) -> None:
        """Schedule a reload of some records, or of all rows, for when the entry at this index is visible."""
        if records is not None and (self.wanted_at is None or 0 < len(self._named) < _MOST_NAMED):
            self._named.append(records)
        else:
            self._named.clear()
        self.wanted_at = max(index, self.wanted_at or 0)

    @property
    def possible(self) -> bool:
        """Tell whether a reload is pending and can run: the rows show the outcome of each operation."""
        visible = self.wanted_at is not None and self.state.context.visible >= self.wanted_at
        return visible and self._outcomes.all_decided

    def concerned(self) -> bool:
        """Tell whether the group needs a reload: its topics have changed, or it can be stored at last."""
        state = self.state
        if self._can_be_stored:
            return True
        with state.context.read() as reader:
            if missing_topics(reader, state.definition) != state.missing:
                return True
            try:
                return read_topics(reader, state.definition) != state.topics
            except (UnknownTopicError, LimitExceededError):
                return True

    def load_wanted(self, now: float) -> None:
        """Run the pending reload, and read only the named records if that is enough."""
        named, self._named = self._named, []
        is_enough = bool(named) and not self._outcomes and self.state.unstored is None
        if is_enough and all(self._load_records(each, now) for each in named):
            self.wanted_at = None
        else:
            self.load(now)

    def _load_records(self, named: NamedRecords, now: float) -> bool:
        """Reload some records. Return False if the group has not loaded their partition's present fence."""
        state, key = self.state, (named.topic_id, named.partition)
        with state.context.read() as reader:
            stored = read_records(reader, named)
        partition = state.partitions.get(key)
        if stored is None or partition is None or partition.flow.fence != stored.fence:
            return False
        charged = self._settling.charged().get(key, ())
        with recalls.around_reload(state, partition):
            partition.flow.reload_records(stored.floor, stored.settled, stored.retries, charged)
        if stored.floor > partition.flow.durable:
            partition.flow.durable = stored.floor
            self._notifications.notify_committed(partition)
        for _, row in stored.retries:
            self._progress.note_due(row.due_us, key)
        self._progress.end_exhausted(partition, now)
        self._progress.lease_ended(partition)
        self._dead_lettering.look_for_room()
        self._notifications.wake(partition)
        return True

    def load(self, now: float) -> None:
        """Reload the group from its rows, and resolve the operations of unknown outcome."""
        state, limits = self.state, self.state.limits
        with state.context.read() as reader:
            rows = self._read_group(reader)
            found: dict[int, TopicRow] | HoldfastError = {}
            missing: tuple[str, ...] = ()
            if rows is not None and rows.definition is not None:
                missing = missing_topics(reader, rows.definition)
                try:
                    found = read_topics(reader, rows.definition)
                except (UnknownTopicError, LimitExceededError) as error:
                    found = error
                found = self._take_replay(reader, rows, found, now)
        self.wanted_at = None
        topics = {} if isinstance(found, HoldfastError) else found
        state.outdated = self._rebuild_reason(rows)
        if state.outdated:
            return
        state.defined = rows is not None and rows.definition is not None
        if rows is None or rows.definition is None:
            rows = GroupRows(0, None, False, frozenset(), [], {})
            # The group was deleted before these streams had seats; joining again may define it anew.
            for session in state.members.sessions.values():
                session.end(UnavailableError(f"group {state.name!r} was deleted meanwhile; join it again"))
        is_first = state.members.empty
        self.take_group(rows, now)
        self._decide(rows, now)
        state.broken = found if isinstance(found, HoldfastError) else None
        if missing != state.missing:
            state.missing = missing
            state.reassign()
        self._take_flows(topics, rows, now)
        recalls.after_new_limits(state, limits)
        if is_first:
            leases = {member: row.lease for member, row in rows.members if row.lease}
            stored_leases.restore(state, leases, self._since, now)
        with state.context.read() as reader:
            self._progress.warn_of_missed(reader)
        self._dead_lettering.look_for_room()
        state.partitions.mark_busy()
        state.partitions.rest()
        self._admission.seat(opened=True, now=now)
        if state.broken is not None:
            self._admission.close(state.broken)
        state.rebalance_due = True

    def _take_replay(
        self, reader: Reader, rows: GroupRows, topics: dict[int, TopicRow] | HoldfastError, now: float
    ) -> dict[int, TopicRow] | HoldfastError:
        """Load the pause, and the replay that the group offers or serves. Return the group's topics."""
        state, own = self.state, replay_of(self.state.name)
        replay = None if own is None else find_replay(reader, own.name)
        if replay is None:
            self._notifications.set_paused(is_paused=rows.is_paused)
            self._notifications.offer(offer_of(reader, rows.replay, state.offer))
            return topics
        if state.replay is None:
            limiter = state.shared_limits.replays.setdefault(state.name, Limiter())
            state.replay = Replaying(replay, limiter, now)
            state.offer = bus_pb2.ReplayOffer(name=replay.name, id=replay.row.id)
        state.replay.follow(replay.row)
        # The replay's own definition may be outdated, because only the latest replay follows its group.
        row = groups.read(reader, replay.group)
        if row is not None and (live := group_view.definition_of(row)) is not None:
            state.apply_limits(live)
            self._notifications.set_paused(is_paused=group_view.stored(row).paused_at_us > 0)
        self._settling.counts_handled = replay.row.counted
        self._notifications.wake()
        if isinstance(topics, HoldfastError):
            return topics
        return {topic_id: row for topic_id, row in topics.items() if topic_id in state.replay.ends}

    @property
    def _can_be_stored(self) -> bool:
        """Tell whether the group is in memory only, although no broker of release 0.1 can lead any more."""
        return self.state.unstored is not None and self.state.context.level() > FIRST

    def _rebuild_reason(self, rows: GroupRows | None) -> str:
        """Return the change for which the group has to be rebuilt, or an empty string."""
        state = self.state
        if self._can_be_stored:
            return "is stored from now on, because the feature level has risen"
        known = state.defined and len(state.partitions.by_key) > 0
        wanted = None if rows is None else rows.definition
        if known and wanted is not None and wanted.fair_by != state.definition.fair_by:
            return "has another fair_by now"
        if known and wanted is not None and wanted.where != state.definition.where:
            # The new filter must be applied to the records that were already read ahead.
            return "has another filter now"
        return ""

    def _read_group(self, reader: Reader) -> GroupRows | None:
        """Read the group's rows, overlaid with those that cannot be stored yet."""
        state = self.state
        rows = read_group(reader, state.name)
        if state.unstored is None:
            return rows
        if rows is None or rows.definition is None:
            return state.unstored.lay_over(rows, state.context.visible)
        state.unstored = None
        for session in state.members.sessions.values():
            session.end(UnavailableError(f"group {state.name!r} was defined meanwhile; subscribe again"))
        return rows

    def take_group(self, rows: GroupRows, now: float) -> None:
        """Load the definition and the members from the rows."""
        state = self.state
        if rows.generation >= state.generation:  # Older rows may lack the partitions that were opened last.
            # Drop the partitions whose stored positions were deleted with their topic or group, so that a new
            # topic or group of the same name starts afresh.
            for key in [key for key in state.partitions.by_key if key not in rows.flows]:
                state.remove(key)
                state.reassign()
        state.generation = rows.generation
        state.implicit = rows.implicit
        state.created_us, state.created_after = rows.created_us, rows.created_after
        state.before_workers = rows.before_workers
        state.topics_seen = rows.topics_seen
        if rows.definition is not None and rows.definition != state.definition:
            if rows.definition.ordering != state.definition.ordering:
                # A flow cannot change its ordering, so drop the flows and reopen them from the rows. This
                # happens only to an empty group whose old ordering was a default.
                for key in list(state.partitions.by_key):
                    state.remove(key)
            was_timed = state.definition.max_lease_ms > 0
            state.redefine(rows.definition)
            if rows.definition.max_lease_ms and not was_timed:
                self._admission.time_leases(now)
            self._admission.timeouts.redefined(now, rows.definition)
            state.reassign()
        first = state.members.empty
        for lost in state.members.load(rows.members, self._since if first else now, inherited=first):
            self._admission.lose(lost, now)
        if first and rows.members and not state.owned:
            state.gathering = True

    def _decide(self, rows: GroupRows, now: float) -> None:
        """Resolve the operations of unknown outcome from the rows."""
        state = self.state

        def settled(key: PartitionKey, offset: int) -> bool:
            flow = rows.flows.get(key)
            if flow is None or offset < flow.floor:
                return True
            chunk, bit = divmod(offset, CHUNK_BITS)
            return any(number == chunk and bool(value >> bit & 1) for number, value in flow.chunks)

        def stored(key: PartitionKey, offset: int) -> object:
            if settled(key, offset):
                return "settled"
            row = next((row for at, row in rows.flows[key].retries if at == offset), None)
            return None if row is None else (row.attempts, row.state, row.due_us)

        def over(key: PartitionKey, offset: int) -> bool:
            """Tell whether a record is settled, or was delivered under an earlier fence."""
            partition = state.partitions.get(key)
            fenced = (
                partition is not None and key in rows.flows and rows.flows[key].fence != partition.flow.fence
            )
            return fenced or settled(key, offset)

        if Kind.SETTLE in self._outcomes and self._settling.in_flight is not None:
            self._settling.reconcile(stored)
        if Kind.RESHAPE in self._outcomes and state.rebalance.in_flight is not None:
            state.rebalance.ended()
        self._transactions.decide(over, now)
        self._outcomes.clear()
        state.rebalance.reset()

    def _take_flows(self, topics: dict[int, TopicRow], rows: GroupRows, now: float) -> None:
        """Load the position, retries and owner of each partition from the rows."""
        state = self.state
        compacted = state.compacted_topics
        state.topics = topics
        if state.compacted_topics != compacted:
            state.reassign()
        state.holds_up_producers = any(topic.backlog for topic in topics.values())
        wanted = {(row.id, n) for row in topics.values() for n in range(row.partitions)}
        fenced: set[PartitionKey] = set()
        for key in [key for key in state.partitions.by_key if key not in wanted]:
            state.remove(key)
            state.reassign()
        charged = self._settling.charged()
        opened: list[GroupPartition] = []
        self._progress.load_dues(
            (retry.due_us, key) for key in wanted & rows.flows.keys() for _, retry in rows.flows[key].retries
        )
        for key in sorted(wanted & rows.flows.keys()):
            row, partition = rows.flows[key], state.partitions.get(key)
            if partition is None:
                partition = state.add(key)
                assert partition is not None
                partition.flow.fence = row.fence
                partition.flow.load(row.floor, row.chunks, row.retries)
                state.give(partition, row.owner)
                opened.append(partition)
            elif partition.flow.fence != row.fence:
                fenced.add(key)
                cause = Cause.HANDOVER if row.restart == partition.flow.restart else Cause.SEEK
                self._progress.count_returned(cause, partition.leased_records, now)
                self._take_fenced(partition, row)
            else:
                moved = row.floor > partition.flow.durable
                with recalls.around_reload(state, partition):
                    partition.flow.reload(row.floor, row.chunks, row.retries, charged.get(key, ()))
                partition.flow.durable = row.floor
                if partition.owner != row.owner:  # The row's owner has left the group, or has returned to it.
                    state.give(partition, row.owner)
                if moved:
                    # Notify the members now, because the answer that reports this floor is lost or late.
                    self._notifications.notify_committed(partition)
            partition.flow.restart = row.restart
            partition.flow.lost = partition.flow.lost or row.lost
            self._progress.end_exhausted(partition, now)
        if opened:
            with state.context.read() as reader:
                for partition in opened:
                    self._progress.pass_trimmed(reader, partition, now)
                    self._progress.note_end(reader, partition)
        gone = UnknownTopicError(
            "the topic has been deleted, or the group no longer reads it: acks and nacks of its records are "
            "ignored"
        )
        self._settling.forget(lambda key: key in state.partitions.by_key, gone)
        error = FencedError(
            "the partition has another owner or position now; what was not settled is delivered again",
            metadata={"generation": str(state.generation)},
        )
        self._settling.forget(lambda key: key not in fenced, error)

    def _take_fenced(self, partition: GroupPartition, row: StoredFlow) -> None:
        """Reset a partition to its rows after a seek or a change of owner."""
        recalls.before_seek(self.state, partition)
        partition.flow.seek(row.floor)
        partition.flow.fence = row.fence
        partition.flow.reload(row.floor, row.chunks, row.retries, ())
        self._notifications.fetch_error = None  # A seek may have passed the unreadable records.
        self.state.shared_limits.note_seek()
        if self.state.owned:
            # Call `give` only if partitions have owners, because it assigns a new alias (the number by which
            # members name the partition). In other groups, a busy key still awaits an ack with the old alias.
            self.state.give(partition, row.owner)
        else:
            for session in self.state.sessions_of(partition):
                session.assignment_due = True
