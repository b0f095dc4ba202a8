"""Declares the metrics that a scrape reads from the broker's state, as opposed to those that are counted."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple

from holdfast.cluster.results import StandbyLag
from holdfast.rpc.telemetry.prometheus import full_name, head, labelled
from holdfast.v1 import archive_pb2, monitoring_pb2, replays_pb2, routes_pb2


@dataclass(frozen=True, slots=True)
class FollowerLag:
    """Says by how many entries a follower's durable log is behind the leader's."""

    peer: str
    entries: int


@dataclass(frozen=True, slots=True)
class GroupLag:
    """Says how far a group is behind in a partition, and how many records are retried or parked."""

    group: str
    topic: str
    partition: int
    records: int
    seconds: float = 0.0
    retrying: int = 0
    parked: int = 0
    running: int = 0
    stuck: int = 0
    overdue_seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class GroupMembers:
    """Counts a group's members, their records in flight, their handlers, and the handlers that are busy."""

    group: str
    members: int
    in_flight: int = 0
    handlers: int = 0
    busy: int = 0


@dataclass(frozen=True, slots=True)
class DeadLetters:
    """Counts the records of a dead-letter topic that were neither redriven nor discarded."""

    topic: str
    records: int


@dataclass(frozen=True, slots=True)
class TopicSize:
    """Holds the stored size of a topic's records."""

    topic: str
    bytes: int


@dataclass(frozen=True, slots=True)
class BacklogUse:
    """Holds the share of a topic's backlog limit that a group has used. From 1 on, publishes are refused."""

    topic: str
    group: str
    used: float


@dataclass(frozen=True, slots=True)
class TopicTimers:
    """Holds the number of a topic's delayed records, and the seconds by which its earliest timer is late."""

    topic: str
    waiting: int
    overdue: float


@dataclass(frozen=True, slots=True)
class GroupsMoment:
    """Holds the gauges of the groups at one moment.

    Attributes:
        truncated: the number of the groups' partitions that are not shown.
        left_out: the number of groups that are not among ``members``.
        dead_left_out: the number of dead-letter topics that are not among ``dead``.
        pauses: each paused group, with the seconds since its pause.
        lagging_left_out: the number of partitions with a lag that are not among ``lags``.
    """

    lags: tuple[GroupLag, ...] = ()
    members: tuple[GroupMembers, ...] = ()
    truncated: int = 0
    dead: tuple[DeadLetters, ...] = ()
    left_out: int = 0
    dead_left_out: int = 0
    pauses: tuple[tuple[str, float], ...] = ()
    lagging_left_out: int = 0


@dataclass(frozen=True, slots=True)
class TopicsMoment:
    """Holds the gauges of the topics at one moment. ``left_out`` counts the topics that are not shown."""

    sizes: tuple[TopicSize, ...] = ()
    left_out: int = 0
    backlogs: tuple[BacklogUse, ...] = ()
    archived: tuple[archive_pb2.ArchivedTopic, ...] = ()


@dataclass(frozen=True, slots=True)
class BrokerGauges:
    """Holds the gauges of one broker at one moment."""

    is_leader: bool
    term: int
    commit_index: int
    applied_index: int
    log_end_index: int
    pending_proposals: int
    inflight_bytes: int
    data_bytes: int
    quota_bytes: int
    disk_free_bytes: int
    has_room: bool
    has_leader: bool
    followers: tuple[FollowerLag, ...] = ()
    standbys: tuple[tuple[str, StandbyLag], ...] = ()
    groups: GroupsMoment = GroupsMoment()
    topics: TopicsMoment = TopicsMoment()
    idempotency_entries: int = 0
    limits: tuple[tuple[str, float], ...] = ()
    unlisted_bytes: int = 0
    running_erasures: int = 0
    waiting_erasures: int = 0
    repairs: int = 0
    untracked_topics: int = 0
    needs_vacuum: bool = False
    states_differ: bool = False
    timers: tuple[TopicTimers, ...] = ()
    open_files: int = 0
    max_open_files: int = 0
    memory_bytes: int | None = None
    cpu_seconds: float = 0.0
    level: int = 1
    publish_room: float = 1.0
    publishes_waiting: int = 0
    voters: int = 1
    votes: bool = True
    subscriptions: int = 0
    status_waiting: int = 0
    silences_used: float = 0.0
    spent_turns: int = 0
    stalls: int = 0
    loop_lag_s: float = 0.0
    busy_groups: Collection[tuple[str, float]] = ()
    dropped_entries: int = 0
    read_wait_s: float = 0.0
    reads: int = 0
    large_write_s: float = 0.0
    large_writes: int = 0
    scattered_commits: int = 0
    routes: tuple[routes_pb2.Route, ...] = ()
    waiting_routes: Collection[str] = ()
    named_replays: tuple[replays_pb2.NamedReplay, ...] = ()
    clock_ahead_s: float = 0.0
    archive_fails: bool = False
    archive_cache: int = 0
    archive_damaged: int = 0
    outboxes: Collection[monitoring_pb2.OutboxReport] = ()
    relays: Collection[tuple[str, str, float]] = ()
    backups: Collection[float] = ()
    certificates: Collection[tuple[str, float]] = ()
    expiring_tokens: int = 0
    expired_tokens: int = 0
    retention_risks: Collection[monitoring_pb2.RetentionRisk] = ()


#: Holds the values of a series' labels, and the value of the series.
Row = tuple[tuple[str | int, ...], float]


class Gauge(NamedTuple):
    """Declares a metric that is read at each scrape. With ``counts``, its value only grows."""

    name: str
    unit: str
    description: str
    labels: tuple[str, ...]
    rows: Callable[[BrokerGauges], Collection[Row]]
    counts: bool = False


def _one(name: str, unit: str, description: str, value: Callable[[BrokerGauges], float]) -> Gauge:
    return Gauge(name, unit, description, (), lambda g: (((), value(g)),))


def _of_lags(name: str, unit: str, description: str, value: Callable[[GroupLag], float]) -> Gauge:
    labels = ("group", "topic", "partition")
    return Gauge(
        name,
        unit,
        description,
        labels,
        lambda g: [((lag.group, lag.topic, lag.partition), value(lag)) for lag in g.groups.lags],
    )


def _of_replays(
    name: str, unit: str, description: str, read: Callable[[replays_pb2.NamedReplay], int]
) -> Gauge:
    def rows(now: BrokerGauges) -> list[tuple[tuple[str, str], int]]:
        return [((each.name, each.definition.group), read(each)) for each in now.named_replays]

    return Gauge(f"holdfast.named_replay.{name}", unit, description, ("replay", "group"), rows)


def _of_archive(
    name: str, unit: str, description: str, read: Callable[[archive_pb2.ArchivedTopic], float]
) -> Gauge:
    def rows(now: BrokerGauges) -> Collection[Row]:
        return [((topic.name,), read(topic)) for topic in now.topics.archived]

    return Gauge(f"holdfast.archive.{name}", unit, description, ("topic",), rows)


def _route_count(field: str, description: str) -> Gauge:
    def rows(now: BrokerGauges) -> Collection[Row]:
        return [((route.name,), getattr(route.counts, field)) for route in now.routes]

    return Gauge(f"holdfast.route.{field}", "{record}", description, ("route",), rows, counts=True)


def _left_out(now: BrokerGauges) -> Collection[Row]:
    groups = now.groups
    return (
        (("groups",), groups.left_out),
        (("topics",), now.topics.left_out),
        (("dead_letter_topics",), groups.dead_left_out),
        (("lagging_partitions",), groups.lagging_left_out),
    )


#: Only the leader exports the series of groups and topics, so that a sum over all brokers counts each series
#: once. No gauge has the unit "1", because collectors would append `_ratio` to its name.
GAUGES = (
    _one(
        "holdfast.leader",
        "{state}",
        "Whether this broker is the leader (1) or not (0)",
        lambda g: g.is_leader,
    ),
    _one(
        "holdfast.has_leader",
        "{state}",
        "Whether this broker knows a leader (1) or not (0)",
        lambda g: g.has_leader,
    ),
    _one(
        "holdfast.clock.ahead",
        "s",
        "Time by which the append times of new records are ahead of this broker's wall clock",
        lambda g: g.clock_ahead_s,
    ),
    _one("holdfast.raft.term", "{term}", "Current Raft term of this broker", lambda g: g.term),
    _one(
        "holdfast.route.repairs",
        "{repair}",
        "Repairs of routes and their previews that this broker runs, of at most 16",
        lambda g: g.repairs,
    ),
    _one("holdfast.erase.running", "{erase}", "Erases that have not finished", lambda g: g.running_erasures),
    _one(
        "holdfast.erase.waiting",
        "{erase}",
        "Erases that the leader cannot continue",
        lambda g: g.waiting_erasures,
    ),
    _one(
        "holdfast.erase.untracked_topics",
        "{topic}",
        "Topics with records copied from more topics than Holdfast tracks. Erases list them in other_topics",
        lambda g: g.untracked_topics,
    ),
    _one(
        "holdfast.erase.needs_vacuum",
        "{broker}",
        "Whether this broker's files may hold bytes of erased records (1) or not (0)",
        lambda g: g.needs_vacuum,
    ),
    _one(
        "holdfast.raft.states_differ",
        "{broker}",
        "Whether this broker knows of a difference between the brokers' states (1) or not (0)",
        lambda g: g.states_differ,
    ),
    _one(
        "holdfast.raft.commit_index",
        "{entry}",
        "Index of the last log entry that this broker knows to be committed",
        lambda g: g.commit_index,
    ),
    _one(
        "holdfast.raft.applied_index",
        "{entry}",
        "Index of the last log entry that this broker has applied",
        lambda g: g.applied_index,
    ),
    _one(
        "holdfast.raft.log_end_index",
        "{entry}",
        "Index of the last entry in this broker's log",
        lambda g: g.log_end_index,
    ),
    _one(
        "holdfast.cluster.level",
        "{level}",
        "Feature level of the cluster, as this broker knows it",
        lambda g: g.level,
    ),
    _one(
        "holdfast.cluster.voters",
        "{broker}",
        "Number of voting brokers, as this broker knows it",
        lambda g: g.voters,
    ),
    _one("holdfast.voter", "{state}", "Whether this broker votes (1) or not (0)", lambda g: g.votes),
    _one(
        "holdfast.proposals.pending",
        "{op}",
        "Operations that this broker has accepted and not answered",
        lambda g: g.pending_proposals,
    ),
    _one(
        "holdfast.publish.inflight",
        "By",
        "Bytes of publishes that this broker has accepted and not answered",
        lambda g: g.inflight_bytes,
    ),
    _one(
        "holdfast.subscriptions", "{stream}", "Open subscriptions at this broker", lambda g: g.subscriptions
    ),
    _one(
        "holdfast.status.waiting",
        "{call}",
        "Status calls that wait for the next election. On a follower, one for each idle client is normal",
        lambda g: g.status_waiting,
    ),
    _one(
        "holdfast.silences.used",
        "{share}",
        "Used share of the leader's memory of silent members. From 1 on, a wait for a pause can miss one",
        lambda g: g.silences_used,
    ),
    _one(
        "holdfast.publish.room",
        "{share}",
        "Current limit of publishes in flight, as a share of the normal limit; below 1 during overload",
        lambda g: g.publish_room,
    ),
    _one(
        "holdfast.publish.waiting",
        "{request}",
        "Publishes that wait for capacity on this broker",
        lambda g: g.publishes_waiting,
    ),
    _one("holdfast.storage.used", "By", "Bytes of data that this broker stores", lambda g: g.data_bytes),
    _one("holdfast.storage.quota", "By", "Bytes of data that this broker may store", lambda g: g.quota_bytes),
    _one(
        "holdfast.storage.disk_free",
        "By",
        "Free bytes on the file system of this broker's data directory",
        lambda g: g.disk_free_bytes,
    ),
    Gauge(
        "holdfast.storage.pending_deletions",
        "{entry}",
        "Unused log entries that are not in memory, and that this broker has yet to delete",
        (),
        lambda g: (((), g.dropped_entries),),
    ),
    Gauge(
        "holdfast.storage.read_wait",
        "s",
        "Time that this broker's threads have waited for stored data that was not in memory",
        (),
        lambda g: (((), g.read_wait_s),),
        counts=True,
    ),
    Gauge(
        "holdfast.storage.cold_reads",
        "{read}",
        "Number of waits for stored data that was not in memory",
        (),
        lambda g: (((), g.reads),),
        counts=True,
    ),
    Gauge(
        "holdfast.storage.large_write_cpu",
        "s",
        "Processor time for storing log entries above 64 KiB, which rises if the data file is fragmented",
        (),
        lambda g: (((), g.large_write_s),),
        counts=True,
    ),
    Gauge(
        "holdfast.storage.large_writes",
        "{entry}",
        "Log entries above 64 KiB that this broker has stored",
        (),
        lambda g: (((), g.large_writes),),
        counts=True,
    ),
    Gauge(
        "holdfast.storage.scattered_commits",
        "{commit}",
        "Commits that this broker made early, because small changes had touched 256 pages of its data file",
        (),
        lambda g: (((), g.scattered_commits),),
        counts=True,
    ),
    _one(
        "holdfast.storage.writable",
        "{state}",
        "0 while this broker is the leader and refuses some or all publishes for lack of space, otherwise 1",
        lambda g: g.has_room,
    ),
    _one(
        "holdfast.idempotency.marks",
        "{key}",
        "Idempotency keys that the leader remembers; 0 on other brokers",
        lambda g: g.idempotency_entries,
    ),
    _one(
        "holdfast.open_files", "{file}", "File descriptors that the broker has open", lambda g: g.open_files
    ),
    _one(
        "holdfast.open_files.limit",
        "{file}",
        "Open file descriptors at which a port may refuse clients: the broker's own, and one port's share",
        lambda g: g.max_open_files,
    ),
    Gauge(
        "holdfast.process.memory",
        "By",
        "Memory of the broker's process, without its mapped data file",
        (),
        lambda g: () if g.memory_bytes is None else (((), g.memory_bytes),),
    ),
    Gauge(
        "holdfast.process.cpu",
        "s",
        "Processor time that the broker's process has used",
        (),
        lambda g: (((), g.cpu_seconds),),
        counts=True,
    ),
    _one(
        "holdfast.process.loop_lag",
        "s",
        "Median wait of a timer or a member for the event loop in the last minute; saturated from 0.015",
        lambda g: g.loop_lag_s,
    ),
    Gauge(
        "holdfast.busy_group.delivery_rate",
        "{delivery}",
        "Deliveries per second of the five busiest groups; only while the leader's event loop is saturated",
        ("group",),
        lambda g: [((group,), rate) for group, rate in g.busy_groups],
    ),
    Gauge(
        "holdfast.process.stalls",
        "{stall}",
        "Times that the watchdog found the event loop or the engine stuck",
        (),
        lambda g: (((), g.stalls),),
        counts=True,
    ),
    Gauge(
        "holdfast.conditions.pauses",
        "{pause}",
        "Times that filters, named replays and routes used up their processing budget and paused",
        (),
        lambda g: (((), g.spent_turns),),
        counts=True,
    ),
    Gauge(
        "holdfast.follower.lag",
        "{entry}",
        "Log entries by which a follower is behind. Only the leader reports it, once the follower has "
        "answered",
        ("peer",),
        lambda g: [((lag.peer,), lag.entries) for lag in g.followers],
    ),
    Gauge(
        "holdfast.standby.lag",
        "s",
        "Age of the oldest log entry that a standby has not confirmed. Only the leader reports it, and "
        "omits entries from before its election",
        ("peer",),
        lambda g: [((peer,), lag.seconds) for peer, lag in g.standbys],
    ),
    Gauge(
        "holdfast.standby.backlog",
        "By",
        "Size of the log entries that a standby has not confirmed. Only the leader reports it, and omits "
        "entries from before its election",
        ("peer",),
        lambda g: [((peer,), lag.bytes) for peer, lag in g.standbys],
    ),
    Gauge(
        "holdfast.timers.waiting",
        "{record}",
        "Delayed records that wait to be published to a topic",
        ("topic",),
        lambda g: [((each.topic,), each.waiting) for each in g.timers],
    ),
    Gauge(
        "holdfast.limit.used",
        "{share}",
        "Used share of a cluster-wide limit; on the leader only",
        ("limit",),
        lambda g: [((name,), share) for name, share in g.limits],
    ),
    Gauge(
        "holdfast.changes.bytes",
        "By",
        "Size of the changes that are kept outside the audit topic. Above 16 MiB, the oldest are dropped",
        (),
        lambda g: (((), g.unlisted_bytes),),
    ),
    Gauge(
        "holdfast.timers.overdue",
        "s",
        "Time by which the earliest delayed or scheduled record of a topic is overdue",
        ("topic",),
        lambda g: [((each.topic,), each.overdue) for each in g.timers],
    ),
    Gauge(
        "holdfast.topic.bytes",
        "By",
        "Bytes that a topic's records take on each broker",
        ("topic",),
        lambda g: [((size.topic,), size.bytes) for size in g.topics.sizes],
    ),
    Gauge(
        "holdfast.topic.backlog.used",
        "{share}",
        "Used share of a group's backlog limit. Producers are slowed down from 0.5, and refused from 1",
        ("topic", "group"),
        lambda g: [((each.topic, each.group), each.used) for each in g.topics.backlogs],
    ),
    Gauge(
        "holdfast.dead_letters.waiting",
        "{record}",
        "Records in a dead-letter topic that were neither redriven nor discarded",
        ("topic",),
        lambda g: [((dead.topic,), dead.records) for dead in g.groups.dead],
    ),
    Gauge(
        "holdfast.group.members",
        "{member}",
        "Members of a group",
        ("group",),
        lambda g: [((each.group,), each.members) for each in g.groups.members],
    ),
    Gauge(
        "holdfast.group.in_flight",
        "{record}",
        "Records that were delivered to a group's members and are not settled yet",
        ("group",),
        lambda g: [((each.group,), each.in_flight) for each in g.groups.members],
    ),
    Gauge(
        "holdfast.group.handlers",
        "{record}",
        "Records that a group's members can process concurrently",
        ("group",),
        lambda g: [((each.group,), each.handlers) for each in g.groups.members],
    ),
    Gauge(
        "holdfast.group.handlers.busy",
        "{record}",
        "Records that a group's members are processing now, excluding prefetched records",
        ("group",),
        lambda g: [((each.group,), each.busy) for each in g.groups.members],
    ),
    Gauge(
        "holdfast.group.paused",
        "s",
        "Time for which a group has been paused; a group that is not paused has no series",
        ("group",),
        lambda g: [((group,), seconds) for group, seconds in g.groups.pauses],
    ),
    _of_lags(
        "holdfast.group.lag",
        "{record}",
        "Records of a partition that a group has not settled",
        lambda lag: lag.records,
    ),
    _of_lags(
        "holdfast.group.lag.seconds",
        "s",
        "Age of the oldest record of a partition that a group has not settled",
        lambda lag: lag.seconds,
    ),
    _of_lags(
        "holdfast.group.retrying",
        "{record}",
        "Records of a partition that a group will retry or has parked",
        lambda lag: lag.retrying,
    ),
    _of_lags(
        "holdfast.group.parked",
        "{record}",
        "Records of a partition that a group has parked",
        lambda lag: lag.parked,
    ),
    _of_lags(
        "holdfast.group.running",
        "{record}",
        "Records of a partition that a group's members are processing and that are not stuck",
        lambda lag: lag.running,
    ),
    _of_lags(
        "holdfast.group.stuck",
        "{record}",
        "Records of a partition that keep failing, are parked indefinitely, or are held too long",
        lambda lag: lag.stuck,
    ),
    _of_lags(
        "holdfast.group.overdue",
        "s",
        "Age of a partition's oldest unsettled record that is not running, postponed, paused or rate-limited",
        lambda lag: lag.overdue_seconds,
    ),
    _one(
        "holdfast.group.lag.truncated",
        "{partition}",
        "Partitions that holdfast_group_lag omits because there are too many",
        lambda g: g.groups.truncated,
    ),
    Gauge(
        "holdfast.retention.used",
        "{share}",
        "Share of a topic's retention that the oldest unsettled record of a group, route or replay has used. "
        "The series exists from 0.5 on, unless that reader is catching up",
        ("kind", "reader", "topic"),
        lambda g: [((each.kind, each.name, each.topic), each.share) for each in g.retention_risks],
    ),
    _route_count("routed", "Copies that a route has appended"),
    _route_count("errors", "Records that a route could not copy because of an error or their size"),
    _route_count("missed", "Records that retention removed before a route read them"),
    Gauge(
        "holdfast.route.lag",
        "{record}",
        "Source records that a route has not read yet",
        ("route",),
        lambda g: [((route.name,), route.lag) for route in g.routes],
    ),
    Gauge(
        "holdfast.route.waiting",
        "{state}",
        "Whether a route is blocked (1) or running (0)",
        ("route",),
        lambda g: [((route.name,), route.name in g.waiting_routes) for route in g.routes],
    ),
    Gauge(
        "holdfast.outbox.oldest_row",
        "s",
        "Age of a topic's oldest unpublished row in an outbox, as a relay has reported it to this broker",
        ("table", "database", "topic"),
        lambda g: [((each.table, each.database, each.topic), each.age_seconds) for each in g.outboxes],
    ),
    Gauge(
        "holdfast.outbox.unread",
        "s",
        "Time since a relay last told this broker that it reads an outbox. The series ends after a day",
        ("table", "database"),
        lambda g: [((table, database), age) for table, database, age in g.relays],
    ),
    Gauge(
        "holdfast.backup.last_timestamp",
        "s",
        "Unix time at which a backup was last stored. The series ends after a week",
        (),
        lambda g: [((), at) for at in g.backups],
    ),
    Gauge(
        "holdfast.certificate.remaining",
        "s",
        "Time until this broker's certificate, or the earliest of its clients' certificates, expires",
        ("holder",),
        lambda g: [((holder,), seconds) for holder, seconds in g.certificates],
    ),
    _one(
        "holdfast.tokens.expiring",
        "{identity}",
        "Identities whose last token is in the last tenth of its life, at most 14 days; 0 on followers",
        lambda g: g.expiring_tokens,
    ),
    _one(
        "holdfast.tokens.expired_in_use",
        "{identity}",
        "Identities that this broker has refused in the last five minutes because their token has expired",
        lambda g: g.expired_tokens,
    ),
    _of_replays("done", "{record}", "Records that a named replay has settled", lambda r: r.done),
    _of_replays(
        "remaining",
        "{record}",
        "Records that a named replay still has to settle",
        lambda r: r.total - r.done - r.missed,
    ),
    _of_replays(
        "missed",
        "{record}",
        "Records that retention removed before a named replay settled them",
        lambda r: r.missed,
    ),
    _of_replays(
        "waiting",
        "{state}",
        "Whether a named replay waits for a worker (1) or not (0)",
        lambda r: r.state == replays_pb2.REPLAY_STATE_RUNNING and not r.members,
    ),
    _of_archive("stored", "By", "Compressed bytes of a topic's archived records", lambda t: t.stored_bytes),
    _of_archive(
        "waiting",
        "By",
        "Estimated bytes of a topic's records that are old enough for the archive, but still local",
        lambda t: t.waiting_bytes,
    ),
    _of_archive(
        "lag",
        "s",
        "Time for which a topic's oldest local record has been due for the archive",
        lambda t: t.waiting_ms / 1000,
    ),
    _one(
        "holdfast.archive.damaged_objects",
        "{object}",
        "Archive objects that the cluster needs, but found missing or damaged",
        lambda g: g.archive_damaged,
    ),
    _one(
        "holdfast.archive.cache",
        "By",
        "Memory of the archived records that this broker has cached for its readers",
        lambda g: g.archive_cache,
    ),
    _one(
        "holdfast.archive.failing",
        "{state}",
        "Whether this broker's reads, uploads or deletions in the archive fail (1) or not (0)",
        lambda g: g.archive_fails,
    ),
    Gauge(
        "holdfast.metrics.left_out",
        "{name}",
        "Groups, topics, dead-letter topics and lagging partitions that have no series because there are "
        "too many",
        ("kind",),
        _left_out,
    ),
)


def text(now: BrokerGauges) -> str:
    """Return all gauges as Prometheus text."""
    parts = []
    for gauge in GAUGES:
        name, names = full_name(gauge.name, gauge.unit, counts=gauge.counts), gauge.labels
        rows = gauge.rows(now)
        if not rows:
            continue
        parts.append(head(name, "counter" if gauge.counts else "gauge", gauge.description))
        if names:
            parts += [f"{name}{{{labelled(names, values)}}} {float(value)!r}\n" for values, value in rows]
        else:
            parts += [f"{name} {float(value)!r}\n" for _, value in rows]
    return "".join(parts)
