"""Turns events into counters and histograms. Each subject has a function, which ``_SUBJECTS`` lists."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from holdfast.cluster import events as engine
from holdfast.cluster.archive.events import Archived, ArchiveRequest
from holdfast.cluster.compaction.events import RoundEnded
from holdfast.cluster.delivery import events as delivery
from holdfast.cluster.erasure.events import RecordsErased
from holdfast.cluster.routing.events import RouteStepped
from holdfast.cluster.state import events as state
from holdfast.cluster.state.redeliveries import Cause
from holdfast.cluster.timers import events as timers
from holdfast.rpc.node import events as rpc
from holdfast.rpc.telemetry.prometheus import Histogram, Instruments

#: These bounds, in seconds, range from less than one fsync to more than an election.
_LATENCY_BUCKETS = [
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1,
    2.5,
    5,
]
_SIZE_BUCKETS = [float(4**n) for n in range(3, 13)]  # The buckets range from 64 B to 16 MiB.
_COUNT_BUCKETS = [1.0, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10000]

#: Names the counter for each way in which a member can fail a record.
_CAUSES = {
    "nack": "nacks",
    "postponed": "postponed",
    "rejected": "rejected",
    "parked": "parked",
}
#: Names the counter for each cause for which the leader takes records back.
_TAKEN_BACK: dict[str, str] = {
    Cause.DEATH: "lost",
    Cause.RECONNECTION: "lost",
    Cause.SILENCE: "expired",
    Cause.MAX_LEASE: "expired",
}

#: Events that are only counted, in ``holdfast.state.changes``, under these values of the label ``kind``.
_STATE_CHANGES: dict[type, str] = {
    engine.RoleChanged: "role",
    engine.JoiningBegan: "joining_began",
    engine.JoiningCounts: "joining_counts",
    engine.Joined: "joined",
    engine.ConfigurationChanged: "configuration",
    engine.LinkRefused: "link_refused",
    engine.FollowerPaused: "follower_paused",
    engine.SlowDiskHandOver: "slow_disk_hand_over",
    engine.StatesDiffer: "states_differ",
    engine.StorageFull: "storage_full_or_free",
    engine.LogTrimmed: "log_trimmed",
    engine.StandbyLeftBehind: "standby_left_behind",
    engine.BackupLeftBehind: "backup_left_behind",
    engine.EngineFailed: "engine_failed",
    state.TopicCreated: "topic_created",
    state.TopicUpdated: "topic_updated",
    state.TopicDeleted: "topic_deleted",
    state.GroupCreated: "group_created",
    state.GroupDeleted: "group_deleted",
    state.PartitionTrimmed: "partition_trimmed",
    delivery.OffsetsTrimmed: "group_passed_trimmed",
    delivery.DeliveryResumed: "delivery_resumed",
}

Handler = Callable[[Any], None]


@dataclass(frozen=True, slots=True)
class GroupKnown:
    """Starts a group's counters at 0 on the leader, so that the first event shows as an increase."""

    group: str


@dataclass(frozen=True, slots=True)
class TopicKnown:
    """Starts a topic's counters at 0 on the leader."""

    topic: str


@dataclass(frozen=True, slots=True)
class DeadLetterTopicKnown:
    """Starts a dead-letter topic's counters at 0 on the leader."""

    topic: str


def handlers(meter: Instruments) -> dict[type, Handler]:
    """Create all instruments, and return the one handler of each type of event."""
    return {kind: handler for subject in _SUBJECTS for kind, handler in subject(meter).items()}


def _latency(meter: Instruments, name: str, description: str) -> Histogram:
    return meter.create_histogram(
        name, "s", description, explicit_bucket_boundaries_advisory=_LATENCY_BUCKETS
    )


def _publishing(meter: Instruments) -> dict[type, Handler]:
    """Measure publishes, and count the refused calls of every kind."""
    publish = _latency(
        meter, "holdfast.publish.duration", "Time from a publish request to its acknowledgement, by topic"
    )
    published = meter.create_counter(
        "holdfast.publish.records", "{record}", "Records that were published and acknowledged, by topic"
    )
    published_bytes = meter.create_counter(
        "holdfast.publish.bytes", "By", "Bytes of acknowledged publish requests, by topic"
    )
    batch = meter.create_histogram(
        "holdfast.publish.batch", "{record}", "Records in a publish request, by topic",
        explicit_bucket_boundaries_advisory=_COUNT_BUCKETS,
    )  # fmt: skip
    repeats = meter.create_counter(
        "holdfast.idempotency.repeats",
        "{record}",
        "Duplicate records that were not stored because their idempotency key was known, by topic",
    )
    rejections = meter.create_counter(
        "holdfast.rejections",
        "{call}",
        "Calls that this broker refused, by call and reason. Callers without "
        "credentials or a grant are counted under call=access",
    )
    shed = meter.create_counter(
        "holdfast.publish.shed",
        "{request}",
        "Publishes that were refused early, by priority and cause (load, quota or backlog)",
    )
    reservations = meter.create_counter(
        "holdfast.publish.reservations",
        "{reservation}",
        "Reservations of capacity for large publishes, by outcome (used, expired or cancelled)",
    )
    violations = meter.create_counter(
        "holdfast.schema.violations",
        "{record}",
        "Records that violate their topic's schema, by topic and outcome (refused or accepted)",
    )

    def on_publish(event: rpc.PublishHandled) -> None:
        if event.reason:
            rejections.add(1, {"call": "publish", "reason": event.reason})
            return
        labels = {"topic": event.topic}
        publish.record(event.seconds, labels)
        published.add(event.records, labels)
        published_bytes.add(event.bytes, labels)
        batch.record(event.records, labels)
        if event.repeats:
            repeats.add(event.repeats, labels)

    def on_topic(event: TopicKnown) -> None:
        for instrument in (published, published_bytes):
            instrument.add(0, {"topic": event.topic})

    return {
        TopicKnown: on_topic,
        rpc.PublishHandled: on_publish,
        rpc.SchemaViolated: lambda e: violations.add(1, {"topic": e.topic, "outcome": e.outcome}),
        rpc.PublishShed: lambda e: shed.add(1, {"priority": e.priority, "cause": e.cause}),
        rpc.ReservationEnded: lambda e: reservations.add(1, {"outcome": e.outcome}),
        rpc.CallRefused: lambda e: rejections.add(1, {"call": "access", "reason": e.reason}),
        engine.ProposalRejected: lambda e: rejections.add(1, {"call": "propose", "reason": e.reason}),
        state.OperationRefused: lambda e: rejections.add(1, {"call": "apply", "reason": e.reason}),
        delivery.AcksRefused: lambda e: rejections.add(1, {"call": "ack", "reason": e.reason}),
    }


def _log_entries(meter: Instruments) -> dict[type, Handler]:
    """Measure the stages and the sizes of log entries."""
    queued = _latency(
        meter, "holdfast.queue.duration", "Time that operations wait before they are appended to the log"
    )
    replicate = _latency(
        meter, "holdfast.replicate.duration", "Time from the append of a log entry until a majority has it"
    )
    apply = _latency(meter, "holdfast.apply.duration", "Time to apply a log entry")
    entry_bytes = meter.create_histogram(
        "holdfast.entry.size", "By", "Bytes of a log entry",
        explicit_bucket_boundaries_advisory=_SIZE_BUCKETS,
    )  # fmt: skip
    entry_ops = meter.create_histogram(
        "holdfast.entry.operations", "{op}", "Operations in a log entry",
        explicit_bucket_boundaries_advisory=_COUNT_BUCKETS,
    )  # fmt: skip
    fsync = _latency(meter, "holdfast.commit.duration", "Time to flush the log to disk (fsync)")

    def on_entry(event: engine.ProposalTimings) -> None:
        queued.record(event.queued_s)
        replicate.record(event.replicate_s)
        apply.record(event.apply_s)
        entry_bytes.record(event.bytes)
        entry_ops.record(event.ops)

    def on_turn(event: engine.TurnCompleted) -> None:
        if event.flushed:
            fsync.record(event.commit_s)

    return {
        engine.ProposalTimings: on_entry,
        engine.TurnCompleted: on_turn,
    }


def _consensus(meter: Instruments) -> dict[type, Handler]:
    """Count elections, and what happens between brokers."""
    elections = meter.create_counter(
        "holdfast.elections",
        "{election}",
        "Elections and pre-votes that this broker started, by pre_vote (true or false)",
    )
    leaders = meter.create_counter(
        "holdfast.leader.changes", "{change}", "Elected leaders that this broker has seen, one for each term"
    )
    links = meter.create_counter(
        "holdfast.peer.links",
        "{change}",
        "Connections to other brokers that were opened or lost, by peer and connected (true or false)",
    )
    frames = meter.create_counter(
        "holdfast.peer.frames.dropped",
        "{frame}",
        "Messages from other brokers that this broker dropped, by peer and reason",
    )
    truncated = meter.create_counter(
        "holdfast.log.truncations",
        "{truncation}",
        "Times that a new leader replaced uncommitted entries in this broker's log",
    )
    snapshots = meter.create_counter(
        "holdfast.snapshots",
        "{snapshot}",
        "Full copies of the data between brokers, by direction (sent, installed or aborted)",
    )
    clock = meter.create_counter(
        "holdfast.clock.jumps", "{jump}", "Jumps of the wall clock that this broker has noticed"
    )

    counted_term = None

    def count_leader(event: engine.LeaderChanged) -> None:
        # A busy broker loses sight of its leader and finds it again, in the same term. That is no change.
        nonlocal counted_term
        if event.leader_id and event.term != counted_term:
            counted_term = event.term
            leaders.add(1)

    return {
        engine.ElectionStarted: lambda e: elections.add(1, {"pre_vote": e.pre_vote}),
        engine.LeaderChanged: count_leader,
        engine.PeerLinkChanged: lambda e: links.add(1, {"peer": e.peer_id, "connected": e.connected}),
        engine.FrameDropped: lambda e: frames.add(1, {"peer": e.peer_id, "reason": e.reason}),
        engine.LogTruncated: lambda e: truncated.add(1),
        engine.SnapshotSent: lambda e: snapshots.add(1, {"direction": "sent"}),
        engine.SnapshotAborted: lambda e: snapshots.add(1, {"direction": "aborted"}),
        engine.SnapshotInstalled: lambda e: snapshots.add(1, {"direction": "installed"}),
        engine.ClockJumped: lambda e: clock.add(1),
    }


def _deliveries(meter: Instruments) -> dict[type, Handler]:
    """Count the records that consumers receive and settle."""
    delivered = meter.create_counter(
        "holdfast.deliver.records",
        "{record}",
        "Records sent to consumers, by group and topic. For replays, the group label is empty",
    )
    delivered_bytes = meter.create_counter(
        "holdfast.deliver.bytes",
        "By",
        "Bytes sent to consumers, by group and topic. For replays, the group label is empty",
    )
    acked = _latency(
        meter,
        "holdfast.ack.duration",
        "Time until a settled record is stored durably, by group",
    )
    settle = {
        name: meter.create_counter(f"holdfast.settle.{name}", "{record}", description)
        for name, description in (
            ("acks", "Records that members acknowledged, by group"),
            ("released", "Records that members gave back unhandled, by group"),
            ("nacks", "Failed attempts that members reported, by group"),
            ("postponed", "Nacks that only asked for a delay, as RetryLater does, by group"),
            ("expired", "Records whose ack timeout or max_lease expired, by group"),
            ("lost", "Records that were taken back because their member died or disconnected, by group"),
            ("rejected", "Records that members rejected permanently, by group"),
            ("parked", "Records that were parked, by group"),
        )
    }
    dead = meter.create_counter(
        "holdfast.dead_letters", "{record}", "Records that became dead letters, by group"
    )

    again = meter.create_counter(
        "holdfast.redeliveries",
        "{record}",
        f"Records that a group has to deliver again, by group and cause: {', '.join(Cause)}",
    )

    def on_returned(event: delivery.RecordsReturned) -> None:
        again.add(event.records - event.exhausted, {"group": event.group, "cause": event.cause})
        if event.cause in _TAKEN_BACK:
            settle[_TAKEN_BACK[event.cause]].add(event.records, {"group": event.group})

    def on_delivered(event: delivery.RecordsDelivered) -> None:
        labels = {"group": event.group, "topic": event.topic}
        delivered.add(event.records, labels)
        delivered_bytes.add(event.bytes, labels)

    def on_outcomes(event: delivery.OutcomesReceived) -> None:
        labels = {"group": event.group}
        if event.acked:
            settle["acks"].add(event.acked, labels)
        if event.released:
            settle["released"].add(event.released, labels)

    def on_group(event: GroupKnown) -> None:
        for instrument in (dead, *settle.values()):
            instrument.add(0, {"group": event.group})

    return {
        GroupKnown: on_group,
        delivery.RecordsDelivered: on_delivered,
        delivery.OffsetsCommitted: lambda e: acked.record(e.seconds, {"group": e.group}),
        delivery.OutcomesReceived: on_outcomes,
        delivery.RecordsReturned: on_returned,
        delivery.RecordsCharged: lambda e: settle[_CAUSES[e.cause]].add(e.records, {"group": e.group}),
        delivery.RecordsDied: lambda e: dead.add(e.records, {"group": e.group}),
    }


def _groups(meter: Instruments) -> dict[type, Handler]:
    """Count rebalances, filtered records and interruptions of groups."""
    handovers = meter.create_counter(
        "holdfast.group.handovers",
        "{partition}",
        "Partitions that moved away from a connected member, by group",
    )
    late = meter.create_counter(
        "holdfast.group.handovers.timed_out",
        "{partition}",
        "Partitions that moved before their member had finished its work, by group",
    )
    rebalances = meter.create_counter(
        "holdfast.group.rebalances",
        "{rebalance}",
        "Times that partitions were reassigned among members, by group",
    )
    expelled = meter.create_counter(
        "holdfast.group.expelled",
        "{member}",
        "Members that did not reconnect in time, so that others got their records, by group",
    )
    skipped = meter.create_counter(
        "holdfast.group.skipped",
        "{record}",
        "Records that a group skipped, by group and reason (filtered, filter_error if the condition failed,"
        " failed_deletion if the handler failed on a tombstone, or nested_letter)",
    )
    diverged = meter.create_counter(
        "holdfast.group.disproved",
        "{group}",
        "Times that the leader reloaded a group because its state contradicted the log, by group and "
        "reason. This is a bug in Holdfast: please report it",
    )
    pauses = meter.create_counter(
        "holdfast.deliver.pauses",
        "{pause}",
        "Times that delivery paused at the limit of unsettled records, by group and topic",
    )

    def on_rebalance(event: delivery.GroupRebalanced) -> None:
        labels = {"group": event.group}
        rebalances.add(1, labels)
        if event.moved:
            handovers.add(event.moved, labels)
        if event.timed_out:
            late.add(event.timed_out, labels)

    return {
        delivery.GroupRebalanced: on_rebalance,
        delivery.MembersExpelled: lambda e: expelled.add(e.members, {"group": e.group}),
        delivery.RecordsSkipped: lambda e: skipped.add(e.records, {"group": e.group, "reason": e.reason}),
        delivery.GroupDiverged: lambda e: diverged.add(1, {"group": e.group, "reason": e.reason}),
        delivery.DeliveryPaused: lambda e: pauses.add(1, {"group": e.group, "topic": e.topic}),
    }


def _damage(meter: Instruments) -> dict[type, Handler]:
    """Count the search for damaged rows, and their repair."""
    damaged = meter.create_counter(
        "holdfast.storage.damaged",
        "{batch}",
        "Stored batches that failed their checksum when they were read, by topic",
    )
    found = meter.create_counter(
        "holdfast.storage.damage.found",
        "{row}",
        "Damaged rows that this broker found, by table and repairable (true or false)",
    )
    repaired = meter.create_counter(
        "holdfast.storage.damage.repaired", "{row}", "Damaged rows repaired from another broker, by table"
    )
    failed = meter.create_counter(
        "holdfast.storage.damage.failed", "{row}", "Damaged rows that no other broker could repair, by table"
    )
    scrubbed = meter.create_counter(
        "holdfast.scrub.rows", "{row}", "Stored rows that the background check for damage has read"
    )
    scrubbed_bytes = meter.create_counter(
        "holdfast.scrub.bytes", "By", "Stored bytes that the background check for damage has read"
    )
    passes = meter.create_counter(
        "holdfast.scrub.passes", "{pass}", "Complete passes of the background check for damage"
    )

    def on_scrub(event: engine.ScrubStepped) -> None:
        scrubbed.add(event.rows)
        scrubbed_bytes.add(event.bytes)
        passes.add(event.finished)

    return {
        engine.DamageFound: lambda e: found.add(1, {"table": e.table, "repairable": e.repairable}),
        engine.RowRepaired: lambda e: repaired.add(1, {"table": e.table}),
        engine.RepairFailed: lambda e: failed.add(1, {"table": e.table}),
        engine.ScrubStepped: on_scrub,
        delivery.BatchDamaged: lambda e: damaged.add(1, {"topic": e.topic}),
    }


def _transactions(meter: Instruments) -> dict[type, Handler]:
    """Measure transactions, including those that redrive or discard dead letters."""
    transacted = _latency(
        meter, "holdfast.transact.duration", "Time from a transaction request to its commit"
    )
    transactions = meter.create_counter(
        "holdfast.transactions", "{transaction}", "Transactions that were committed"
    )
    refusals = meter.create_counter(
        "holdfast.transactions.refused", "{transaction}", "Transactions that were refused, by reason"
    )
    taken = {
        "redriven": meter.create_counter(
            "holdfast.redriven",
            "{record}",
            "Dead letters that were redriven, by topic (the dead-letter topic)",
        ),
        "discarded": meter.create_counter(
            "holdfast.discarded",
            "{record}",
            "Dead letters that were discarded, by topic (the dead-letter topic)",
        ),
    }

    def on_transact(event: rpc.TransactHandled) -> None:
        if event.reason:
            refusals.add(1, {"reason": event.reason})
            return
        transactions.add(1)
        transacted.record(event.seconds)

    def on_dead_letter_topic(event: DeadLetterTopicKnown) -> None:
        for instrument in taken.values():
            instrument.add(0, {"topic": event.topic})

    return {
        DeadLetterTopicKnown: on_dead_letter_topic,
        rpc.TransactHandled: on_transact,
        rpc.DeadLettersTaken: lambda e: taken[e.how].add(e.records, {"topic": e.topic}),
    }


def _backups(meter: Instruments) -> dict[type, Handler]:
    """Count the backups that this broker sends."""
    backups = meter.create_counter(
        "holdfast.backups", "{backup}", "Complete backups that this broker has sent"
    )
    backup_bytes = meter.create_counter(
        "holdfast.backup.bytes", "By", "Bytes of the complete backups that this broker has sent"
    )

    def on_backup(event: rpc.BackupSent) -> None:
        backups.add(1)
        backup_bytes.add(event.bytes)

    return {
        rpc.BackupSent: on_backup,
    }


def _unhandled_records(meter: Instruments) -> dict[type, Handler]:
    """Count the expired records and the redriven copies that groups pass over."""
    lost = meter.create_counter(
        "holdfast.retention.unhandled",
        "{record}",
        "Records that retention removed before a group settled them, by group and topic. Removed dead "
        "letters that nobody had redriven or discarded count under group=_dead/TOPIC",
    )
    copies = meter.create_counter(
        "holdfast.redriven.skipped",
        "{record}",
        "Redriven copies that a group skipped, by group. Either a copy was meant for another group, or "
        "this group reads the original again after a seek",
    )

    return {
        delivery.RecordsLost: lambda e: lost.add(e.records, {"group": e.group, "topic": e.topic}),
        delivery.CopiesSkipped: lambda e: copies.add(len(e.offsets), {"group": e.group}),
    }


def _state_changes(meter: Instruments) -> dict[type, Handler]:
    """Count ended sessions, forgotten producers and the events without a metric of their own."""
    ended = meter.create_counter(
        "holdfast.sessions.ended",
        "{session}",
        "Consumer streams that ended, by reason. A normal end has an empty reason",
    )
    expired = meter.create_counter(
        "holdfast.producers.expired",
        "{producer}",
        "Idempotent producers that the cluster forgot because they were idle",
    )
    changes = meter.create_counter(
        "holdfast.state.changes",
        "{change}",
        "Other events on this broker, by kind, such as topic_deleted, link_refused or follower_paused",
    )

    def on_change(event: object) -> None:
        changes.add(1, {"kind": _STATE_CHANGES[type(event)]})

    return {
        **dict.fromkeys(_STATE_CHANGES, on_change),
        state.ProducersExpired: lambda e: expired.add(e.count),
        delivery.SessionEnded: lambda e: ended.add(1, {"reason": e.reason}),
    }


def _timers(meter: Instruments) -> dict[type, Handler]:
    """Measure delayed records and schedules."""
    fired = meter.create_counter(
        "holdfast.timers.fired",
        "{record}",
        "Delayed and scheduled records that were published, by topic and kind",
    )
    lateness = _latency(
        meter,
        "holdfast.timers.late",
        "Lateness of the oldest record in each batch of delayed or scheduled records",
    )
    skips = meter.create_counter(
        "holdfast.timers.skips", "{skip}", "Times that a schedule skipped missed ticks, by topic"
    )
    dropped = meter.create_counter(
        "holdfast.timers.dropped",
        "{record}",
        "Delayed records that were dropped because their topic was deleted",
    )

    def on_fired(event: timers.TimersFired) -> None:
        fired.add(event.records, {"topic": event.topic, "kind": event.kind})
        lateness.record(event.late)

    return {
        timers.TimersFired: on_fired,
        timers.TicksSkipped: lambda e: skips.add(1, {"topic": e.topic}),
        timers.DelayedDropped: lambda e: dropped.add(e.records),
    }


def _jobs(meter: Instruments) -> dict[type, Handler]:
    """Count the work of erasures, routes and compaction."""
    erased = meter.create_counter(
        "holdfast.erase.records", "{record}", "Records and delayed records that were erased, by topic"
    )
    route_steps = meter.create_counter(
        "holdfast.route.steps", "{step}", "Batches of routing work that this broker has stored"
    )
    removed = meter.create_counter(
        "holdfast.rewrite.removed", "{record}", "Records that compaction or an erase has removed, by topic"
    )
    rewritten = meter.create_counter(
        "holdfast.rewrite.bytes", "By", "Bytes of batches that were written again to free space, by topic"
    )
    rounds = meter.create_counter(
        "holdfast.compaction.rounds",
        "{round}",
        "Rounds of compaction in a partition, by topic and outcome: complete, memory_limit or failed",
    )
    keyless = meter.create_counter(
        "holdfast.compaction.keyless",
        "{record}",
        "Records that compaction kept because they have no key, by topic",
    )

    def on_round(event: RoundEnded) -> None:
        rounds.add(1, {"topic": event.topic, "outcome": event.outcome})
        keyless.add(event.keyless, {"topic": event.topic})

    def on_rewrite(event: state.BatchesRewritten) -> None:
        removed.add(event.removed_records, {"topic": event.topic})
        rewritten.add(event.written_bytes, {"topic": event.topic})

    return {
        RouteStepped: lambda e: route_steps.add(1),
        RecordsErased: lambda e: erased.add(e.records, {"topic": e.topic}),
        RoundEnded: on_round,
        state.BatchesRewritten: on_rewrite,
    }


def _archive(meter: Instruments) -> dict[type, Handler]:
    """Count archived records, and measure the requests to the archive's store."""
    records = meter.create_counter(
        "holdfast.archive.records", "{record}", "Records that this broker has moved to the archive, by topic"
    )
    requests = meter.create_counter(
        "holdfast.archive.requests",
        "{request}",
        "Requests to the archive, by method (read, write, delete or names) and outcome (ok or failed)",
    )
    transferred = meter.create_counter(
        "holdfast.archive.bytes", "By", "Bytes that were read from or written to the archive, by method"
    )
    seconds = _latency(meter, "holdfast.archive.duration", "Time of a request to the archive, by method")

    def on_request(event: ArchiveRequest) -> None:
        labels = {"method": event.method}
        requests.add(1, {**labels, "outcome": "failed" if event.failed else "ok"})
        seconds.record(event.seconds, labels)
        if event.size:
            transferred.add(event.size, labels)

    return {
        Archived: lambda e: records.add(e.records, {"topic": e.topic}),
        ArchiveRequest: on_request,
    }


#: The subjects, in the order of the metrics page.
_SUBJECTS = (
    _publishing,
    _log_entries,
    _consensus,
    _deliveries,
    _groups,
    _damage,
    _transactions,
    _backups,
    _unhandled_records,
    _state_changes,
    _timers,
    _jobs,
    _archive,
)
