"""Reads a broker's state for a scrape."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from itertools import islice
from pathlib import Path

from holdfast.cluster.archive.status import describe_topic
from holdfast.cluster.delivery.group.replay_report import describe_replay
from holdfast.cluster.results import EngineStatus, Role
from holdfast.cluster.state.replay_view import scan_replays
from holdfast.cluster.state.route_view import describe_routes, scan_routes
from holdfast.cluster.state.totals import read_totals
from holdfast.cluster.timers.planner import earliest_timers
from holdfast.errors import HoldfastError
from holdfast.rpc.node import descriptors
from holdfast.rpc.overload.admission import Admission
from holdfast.rpc.overload.backlog_view import limiting_backlogs
from holdfast.rpc.overload.load_shedding import LoadShedder
from holdfast.rpc.telemetry.gauges import (
    BacklogUse,
    BrokerGauges,
    FollowerLag,
    GroupsMoment,
    TopicSize,
    TopicsMoment,
    TopicTimers,
)
from holdfast.storage import archive, changes, delayed, erasures, lineage, idempotency, partitions, topics
from holdfast.storage import groups as group_rows
from holdfast.storage.port import Reader, Store, Table
from holdfast.v1 import monitoring_pb2, replays_pb2, routes_pb2

#: These limits on the topics shown, and on the partitions read for them, keep a scrape short.
MAX_TOPICS = 1_000
MAX_PARTITIONS = 4_000
#: With up to this many partitions, each scrape reads their sizes. With more, it caches them for ``_SIZES_S``.
_FEW = 1_000
_SIZES_S = 60.0


def _wall_us() -> int:
    return time.time_ns() // 1_000


class GaugeSource:
    """Returns the gauges of one broker, and reads them again when they are older than ``max_age_s``.

    Called on the threads of the exporter and of the Prometheus page. All it reads may be
    read from any thread: immutable snapshots, counters, a read transaction.
    """

    def __init__(
        self,
        store: Store,
        status: Callable[[], EngineStatus],
        admission: Admission,
        groups: Callable[[], GroupsMoment],
        max_age_s: float = 0.5,
        shedder: LoadShedder | None = None,
        subscriptions: Callable[[], int] = int,
        status_waiting: Callable[[], int] = int,
        stamp_us: Callable[[], int] = _wall_us,
        waiting_routes: Callable[[], Collection[str]] = tuple,
        spent_turns: Callable[[], int] = int,
        stalls: Callable[[], int] = int,
        archive_problem: Callable[[], str] = str,
        archive_cache: Callable[[], int] = int,
        waiting_erasures: Callable[[], int] = int,
        archive_damaged: Callable[[], int] = int,
        outboxes: Callable[[], Collection[monitoring_pb2.OutboxReport]] = tuple,
        relays: Callable[[], Collection[tuple[str, str, float]]] = tuple,
        noted: Callable[[str], Collection[tuple[str, float, float]]] = lambda _: (),
        certificates: Callable[[], Iterable[tuple[str, float]]] = tuple,
        repairs: Callable[[], int] = int,
        expiring_tokens: Callable[[], int] = int,
        retention_risks: Callable[[], Collection[monitoring_pb2.RetentionRisk]] = tuple,
    ) -> None:
        self._retention_risks = retention_risks
        self._expiring_tokens = expiring_tokens
        self._repairs = repairs
        self._noted = noted
        self._certificates = certificates
        self._archive_cache = archive_cache
        self._archive_damaged = archive_damaged
        self._archive_problem = archive_problem
        self._waiting_erasures = waiting_erasures
        self._spent_turns = spent_turns
        self._stalls = stalls
        self._outboxes = outboxes
        self._relays = relays
        self._waiting_routes = waiting_routes
        self._stamp_us = stamp_us
        self._subscriptions = subscriptions
        self._status_waiting = status_waiting
        self._shedder = shedder
        self._store = store
        self._status = status
        self._admission = admission
        self._groups = groups
        self._max_age_s = max_age_s
        self._sizes = _Sizes(stamp_us)
        self._lock = threading.Lock()
        self._read_at = float("-inf")
        self._last: BrokerGauges | None = None

    def __call__(self) -> BrokerGauges:
        with self._lock:  # A scrape and an export may run at the same time.
            now = time.monotonic()
            if self._last is None or now - self._read_at > self._max_age_s:
                gauges = read_gauges(
                    self._store, self._status, self._admission, self._groups, self._sizes, self._shedder
                )
                self._last = replace(
                    gauges,
                    subscriptions=self._subscriptions(),
                    status_waiting=self._status_waiting(),
                    spent_turns=self._spent_turns(),
                    waiting_erasures=self._waiting_erasures(),
                    stalls=self._stalls(),
                    repairs=self._repairs(),
                    archive_cache=self._archive_cache(),
                    archive_damaged=self._archive_damaged(),
                    archive_fails=bool(self._archive_problem())
                    or _check_failed(self._store, self._status().node_id),
                    routes=_routes(self._store) if gauges.is_leader else (),
                    named_replays=_named_replays(self._store) if gauges.is_leader else (),
                    waiting_routes=self._waiting_routes(),
                    retention_risks=self._retention_risks() if gauges.is_leader else (),
                    outboxes=self._outboxes(),
                    relays=self._relays(),
                    backups=[at for _, at, _ in self._noted("backup_stopped")],
                    certificates=tuple(self._certificates()),
                    expiring_tokens=_count(self._expiring_tokens) if gauges.is_leader else 0,
                    expired_tokens=len(self._noted("token_expired")),
                    clock_ahead_s=max(0, self._stamp_us() - _wall_us()) / 1_000_000,
                )
                self._read_at = now
            return self._last


def read_gauges(
    store: Store,
    status: Callable[[], EngineStatus],
    admission: Admission,
    groups: Callable[[], GroupsMoment],
    sizes: Callable[[Reader], TopicsMoment] | None = None,
    shedder: LoadShedder | None = None,
) -> BrokerGauges:
    """See ``GaugeSource``."""
    now = status()
    usage = store.usage()
    leading = now.role is Role.LEADER
    try:
        moment = groups()
    except HoldfastError:
        moment = GroupsMoment()  # The store is closing.
    try:
        known, of_topics = _of_topics(store, sizes or _read_sizes) if leading else (0, TopicsMoment())
    except HoldfastError:
        known, of_topics = 0, TopicsMoment()  # The store is closing.
    running_erasures, needs_vacuum, untracked_topics = _erasures(store)
    return BrokerGauges(
        is_leader=leading,
        term=now.term,
        commit_index=now.commit_index,
        applied_index=now.applied_index,
        log_end_index=now.last_log_index,
        pending_proposals=now.pending_proposals,
        inflight_bytes=admission.bytes,
        data_bytes=usage.used,
        quota_bytes=usage.quota,
        disk_free_bytes=usage.disk_free,
        has_room=now.has_room,
        has_leader=now.leader_id is not None,
        followers=tuple(
            FollowerLag(peer.node_id, max(0, now.last_log_index - peer.confirmed_index))
            for peer in now.peers
            if leading and peer.confirmed_index is not None
        ),
        standbys=tuple((peer.node_id, peer.standby_lag) for peer in now.peers if peer.standby_lag),
        groups=moment,
        topics=of_topics,
        idempotency_entries=known,
        limits=_limits(store) if leading else (),
        unlisted_bytes=_unlisted_bytes(store),
        running_erasures=running_erasures,
        untracked_topics=untracked_topics,
        needs_vacuum=needs_vacuum,
        timers=_timers(store) if leading else (),
        open_files=descriptors.in_use(),
        max_open_files=descriptors.limit(),
        memory_bytes=memory_bytes(),
        cpu_seconds=time.process_time(),
        level=now.level.level,
        publish_room=1.0 if shedder is None else shedder.room,
        publishes_waiting=0 if shedder is None else shedder.waiting,
        voters=len(now.configuration.voters) if now.configuration else 1,
        votes=not now.configuration or now.node_id in now.configuration.voters,
    )


def _count(read: Callable[[], int]) -> int:
    try:
        return read()
    except HoldfastError:
        return 0  # The store is closing.


def _limits(store: Store) -> tuple[tuple[str, float], ...]:
    try:
        with store.read() as reader:
            return tuple((each.name, each.used / each.maximum) for each in read_totals(reader))
    except HoldfastError:
        return ()  # The store is closing.


def _unlisted_bytes(store: Store) -> int:
    try:
        with store.read() as reader:
            return changes.totals(reader).size
    except HoldfastError:
        return 0  # The store is closing.


def _routes(store: Store) -> tuple[routes_pb2.Route, ...]:
    try:
        with store.read() as reader:
            found = list(scan_routes(reader))
            return tuple(describe_routes(reader, found)) if found else ()
    except HoldfastError:
        return ()  # The store is closing.


def _check_failed(store: Store, node_id: str) -> bool:
    """Tell whether this broker's last check of the archive's location has failed."""
    try:
        with store.read() as reader:
            location = archive.read_location(reader)
    except HoldfastError:
        return False  # The store is closing.
    return location is not None and any(it.problem for it in location.checks if it.node_id == node_id)


def _named_replays(store: Store) -> tuple[replays_pb2.NamedReplay, ...]:
    try:
        with store.read() as reader:
            return tuple(describe_replay(reader, replay, None, 0) for replay in scan_replays(reader))
    except HoldfastError:
        return ()  # The store is closing.


def missing(store: Store, kind: str, names: Collection[str]) -> Collection[str]:
    """Return those of some topics or groups that do not exist, as this broker knows it."""
    try:
        with store.read() as reader:
            if kind == "topic":
                return set(names).difference([topic.name for topic in topics.scan(reader)])
            return [name for name in names if not group_rows.exists(reader, name)]
    except HoldfastError:
        return ()  # The store is closing.


def memory_bytes() -> int | None:
    """Return the memory of this process without files that are mapped into it; None: it is not known."""
    if sys.platform != "linux":
        return None
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("RssAnon:"):
            return int(line.split()[1]) * 1024
    return None


def _erasures(store: Store) -> tuple[int, bool, int]:
    try:
        with store.read() as reader:
            return len(erasures.running(reader)), erasures.needs_vacuum(reader), lineage.count_full(reader)
    except HoldfastError:
        return 0, False, 0  # The store is closing.


def _timers(store: Store) -> tuple[TopicTimers, ...]:
    now_us = _wall_us()
    try:
        with store.read() as reader:
            return tuple(
                TopicTimers(
                    topic.name, delayed.totals(reader, topic.id).records, max(0, now_us - due_us) / 1e6
                )
                for topic_id, due_us in earliest_timers(reader).items()
                if (topic := topics.read(reader, topic_id)) is not None
            )
    except HoldfastError:
        return ()  # The store is closing.


def _of_topics(store: Store, sizes: Callable[[Reader], TopicsMoment]) -> tuple[int, TopicsMoment]:
    with store.read() as reader:
        return idempotency.count(reader), sizes(reader)


class _Sizes:
    """Reads the sizes of topics. Many are read again only each minute, or when partitions come or go."""

    def __init__(self, stamp_us: Callable[[], int]) -> None:
        self._stamp_us = stamp_us
        self._last = TopicsMoment()
        self._count = -1
        self._read_at = 0.0

    def __call__(self, reader: Reader) -> TopicsMoment:
        count, now = reader.count(Table.PARTITIONS), time.monotonic()
        if count != self._count or count <= _FEW or now - self._read_at > _SIZES_S:
            self._last, self._count, self._read_at = _read_sizes(reader, self._stamp_us), count, now
        return self._last


def _read_sizes(reader: Reader, stamp_us: Callable[[], int] = _wall_us) -> TopicsMoment:
    known: dict[int, int] = {}
    for topic_id, _, state in islice(partitions.scan_states(reader), MAX_PARTITIONS):
        known[topic_id] = known.get(topic_id, 0) + state.bytes
    if reader.count(Table.PARTITIONS) > MAX_PARTITIONS:
        known.popitem()  # Drop the last topic, whose size may lack some of its partitions.
    rows, now_us = list(topics.scan(reader)), stamp_us()
    shown = [row for row in rows if row.id in known][:MAX_TOPICS]
    return TopicsMoment(
        tuple(TopicSize(row.name, known[row.id] - archive.totals(reader, row.id).size) for row in shown),
        len(rows) - len(shown),
        tuple(BacklogUse(topic, it.group, it.used) for topic, it in limiting_backlogs(reader, now_us)),
        tuple(filter(None, (describe_topic(reader, row, now_us) for row in rows))),
    )
