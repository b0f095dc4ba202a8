"""Holds what people who watch a cluster see: its last hour, its busiest parts, and stuck records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from holdfast.client.model.group_diagnosis import RECORD_STATUSES, RecordStatus
from holdfast.client.model.groups import RetryingRecord, from_retry
from holdfast.client.model.times import moment
from holdfast.v1 import monitoring_pb2 as pb

#: Samples that different brokers take within one period of this length are merged.
_PERIOD_US = 10_000_000


@dataclass(frozen=True, slots=True)
class ActivitySample:
    """Describes about ten seconds of a cluster's activity.

    Attributes:
        appended_per_second, settled_per_second: records per second, summed over all topics or groups.
        commit_median, commit_p99: the leader's commit latency in seconds. None if nothing was written, or if
            that leader has stopped since.
        lag: records that are not settled, summed over all groups.
        data_bytes: the stored bytes of the fullest broker.
    """

    time: datetime
    appended_per_second: float
    settled_per_second: float
    commit_median: float | None
    commit_p99: float | None
    lag: int
    data_bytes: int


@dataclass(frozen=True, slots=True)
class Election:
    """Says which broker became the leader, and when a running broker first noticed."""

    term: int
    leader_id: str
    time: datetime


@dataclass(frozen=True, slots=True)
class Activity:
    """Holds a cluster's last hour of activity, oldest first, and when each broker's certificate expires."""

    samples: tuple[ActivitySample, ...] = ()
    elections: tuple[Election, ...] = ()
    certificates: tuple[tuple[str, datetime], ...] = ()
    #: Each entry has an outbox table, a topic, and the number of rows that the relay has set aside.
    set_aside: tuple[tuple[str, str, int], ...] = ()
    #: Each entry has the name of a cluster-wide limit, its present use, its maximum, and the remedy.
    limits: tuple[tuple[str, int, int, str], ...] = ()
    #: Each entry has an outbox table, a topic, and the age in seconds of the oldest unpublished row.
    unpublished: tuple[tuple[str, str, float], ...] = ()
    #: Each entry is a measurement for ``holdfast doctor``: the broker, a name, a subject and the value.
    readings: tuple[tuple[str, str, str, float], ...] = ()
    #: Each entry has an outbox table, its database, a topic, the rows set aside, and the oldest row's age.
    outboxes: tuple[tuple[str, str, str, int, float], ...] = ()
    #: Each entry has an outbox table, its database, and the seconds since a relay last read it.
    relays: tuple[tuple[str, str, float], ...] = ()
    #: Each entry has a reason, a topic, an identity, and how many such publishes one broker has refused in
    #: five minutes. A name that the caller may not see is empty.
    refused_publishes: tuple[tuple[str, str, str, int], ...] = ()
    #: These samples hold only the lag and the settled records of the group that ``activity`` was given.
    group_samples: tuple[ActivitySample, ...] = ()


@dataclass(frozen=True, slots=True)
class TopicSummary:
    """Sums up a topic.

    Attributes:
        records: the number of offsets that retention has kept.
        dead_letters: records that are neither redriven nor discarded. None unless this is a dead-letter
            topic.
    """

    name: str
    partitions: int
    records: int
    bytes: int
    appended_per_second: float
    dead_letters: int | None


@dataclass(frozen=True, slots=True)
class GroupSummary:
    """Sums up a group.

    Attributes:
        lag, lag_seconds: records that are not settled, and the age of the oldest.
        retrying: records that wait for a retry, including the ``parked`` records.
        dead_letter: its dead-letter topic, if it has one that the caller may see.
        paused_at: when the group was paused, or None if it is not paused.
    """

    name: str
    topics: tuple[str, ...]
    members: int
    lag: int
    lag_seconds: float
    retrying: int
    parked: int
    settled_per_second: float
    dead_letter: str = ""
    paused_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class Summary:
    """Holds one page of topics and groups.

    Attributes:
        as_of: when the broker computed the figures. With thousands of groups, they may be minutes old.
        topics: the busiest first.
        groups: the group with the oldest unsettled record first.
        topic_count, group_count: the totals over all pages.
        route_rates: copies per second, by route name.
        failing_filters: with ``failures_only``, the groups whose filter has failed in the last hour. Each has
            a sentence with the count and the last error.
        recent_losses: with ``failures_only``, the groups that have missed records in the last day. Each has
            the text of ``GroupInfo.missed_in_words``.
        near_pauses: with ``failures_only``, the groups in which a partition may soon pause, and why.
        retention_risks: with ``failures_only``, the readers that need a record which has used half of its
            topic's retention, and that are not catching up, the worst first. Each entry has "group", "route"
            or "replay", the reader's name, the topic, and the used share.
    """

    as_of: datetime
    topics: tuple[TopicSummary, ...]
    groups: tuple[GroupSummary, ...]
    topic_count: int
    group_count: int
    route_rates: Mapping[str, float]
    failing_filters: Mapping[str, str] = field(default_factory=dict)
    recent_losses: Mapping[str, str] = field(default_factory=dict)
    near_pauses: Mapping[str, str] = field(default_factory=dict)
    retention_risks: tuple[tuple[str, str, str, float], ...] = ()


@dataclass(frozen=True, slots=True)
class StuckRecord:
    """Describes a record that has failed, or that a member has held for long.

    Attributes:
        key: the key's first 256 bytes. None if the record has no key, or if the caller may not consume its
            topic.
        since: when the record first failed or, without a failure, when the member could start handling it.
        member: the member that holds the record, or that last failed on it. Empty after a leader change, or
            if all members have left.
        retry: the record's attempts and errors, or None if it has not failed.
        held_up: how many later records of its key or partition wait for it. Records that the leader has not
            read yet are not counted.
        status: "running" within its time limit, "waiting" for a delay that its handler chose, "retrying"
            after a failure, or "stuck". Only "stuck" needs a person. None means unknown.
    """

    topic: str
    partition: int
    offset: int
    key: bytes | None
    since: datetime
    member: str
    retry: RetryingRecord | None
    held_up: int
    status: RecordStatus | None = None


def merge_activity(answers: Sequence[pb.GetActivityResponse]) -> Activity:
    """Merge the histories of several brokers."""
    elections: dict[int, Election] = {}
    for each in sorted((each for answer in answers for each in answer.elections), key=lambda it: it.time_us):
        elections.setdefault(each.term, Election(each.term, each.leader_id, moment(each.time_us)))
    reports = sorted((each for answer in answers for each in answer.outboxes), key=lambda it: it.time_us)
    outboxes = sorted({(each.table, each.database, each.topic): each for each in reports}.items())
    unread = [it for each in answers for it in each.readings if it.name == "relay_missing"]
    relays = {(it.subject, it.database): it.value for it in sorted(unread, key=lambda it: -it.value)}
    ordered = tuple(elections[term] for term in sorted(elections))
    doubts = _doubts(answers, ordered)
    return Activity(
        _merge_histories({answer.node_id: answer.samples for answer in answers}, doubts),
        ordered,
        tuple((it.node_id, moment(it.certificate_expires_us)) for it in answers if it.certificate_expires_us),
        set_aside=tuple((it.table, it.topic, it.rows) for _, it in outboxes if it.rows),
        unpublished=tuple((it.table, it.topic, it.age_seconds) for _, it in outboxes if it.age_seconds),
        outboxes=tuple(
            (*names, it.rows, it.age_seconds) for names, it in outboxes if it.rows or it.age_seconds
        ),
        relays=tuple((*names, seconds) for names, seconds in sorted(relays.items())),
        readings=tuple(
            (each.node_id, it.name, it.subject, it.value) for each in answers for it in each.readings
        ),
        refused_publishes=tuple(
            (it.reason, it.topic, it.identity, it.count) for each in answers for it in each.refused_publishes
        ),
        limits=tuple((it.name, it.used, it.maximum, it.remedy) for each in answers for it in each.limits),
        group_samples=_merge_histories({answer.node_id: answer.group_samples for answer in answers}, doubts),
    )


#: This ranks a broker's sample of a period. The sample with the lowest rank is the most reliable.
_Doubts = Callable[[str, int], tuple[bool, ...]]


def _doubts(answers: Sequence[pb.GetActivityResponse], elections: Sequence[Election]) -> _Doubts:
    """Prefer the leader of a period, and then the brokers that have not restarted.

    A follower that catches up reports a lag from the past, and counts too many records.
    """
    periods = {it.node_id: [each.time_us // _PERIOD_US for each in it.samples] for it in answers}
    first = min((each[0] for each in periods.values() if each), default=0)
    # Brokers sample at different moments, so histories of the same length may begin one period apart.
    restarted = {node_id for node_id, each in periods.items() if each and each[0] > first + 1}
    committed = {
        (it.node_id, each.time_us // _PERIOD_US)
        for it in answers
        for each in it.samples
        if each.HasField("commit_median_seconds")
    }

    def doubts(node_id: str, period: int) -> tuple[bool, ...]:
        begin = moment(period * _PERIOD_US)
        leader_id = next((it.leader_id for it in reversed(elections) if it.time <= begin), None)
        return (node_id, period) not in committed, node_id != leader_id, node_id in restarted

    return doubts


def _merge_histories(
    histories: Mapping[str, Iterable[pb.ActivitySample]], doubts: _Doubts
) -> tuple[ActivitySample, ...]:
    periods: dict[int, list[tuple[str, pb.ActivitySample]]] = {}
    for node_id, samples in histories.items():
        for sample in samples:
            periods.setdefault(sample.time_us // _PERIOD_US, []).append((node_id, sample))
    return tuple(_merge_samples(period, periods[period], doubts) for period in sorted(periods))


def _merge_samples(
    period: int, samples: list[tuple[str, pb.ActivitySample]], doubts: _Doubts
) -> ActivitySample:
    _, best = min(
        samples, key=lambda it: (doubts(it[0], period), it[1].appended_per_second, it[1].settled_per_second)
    )
    has_commits = best.HasField("commit_median_seconds")
    return ActivitySample(
        moment(period * _PERIOD_US),
        best.appended_per_second,
        best.settled_per_second,
        best.commit_median_seconds if has_commits else None,
        best.commit_p99_seconds if has_commits else None,
        best.lag,
        max(sample.data_bytes for _, sample in samples),
    )


def from_summary(answer: pb.GetSummaryResponse) -> Summary:
    """Build a summary from its message."""
    topics = [
        TopicSummary(
            it.name,
            it.partitions,
            it.records,
            it.bytes,
            it.appended_per_second,
            it.dead_letters if it.HasField("dead_letters") else None,
        )
        for it in answer.topics
    ]
    groups = [
        GroupSummary(
            it.name,
            tuple(it.topics),
            it.members,
            it.lag,
            it.lag_seconds,
            it.retrying,
            it.parked,
            it.settled_per_second,
            it.dead_letter_topic,
            moment(it.paused_at_us) if it.paused_at_us else None,
        )
        for it in answer.groups
    ]
    counts = answer.topic_count, answer.group_count
    return Summary(
        moment(answer.as_of_us),
        tuple(topics),
        tuple(groups),
        *counts,
        dict(answer.route_rates),
        dict(answer.failing_filters),
        dict(answer.recent_losses),
        dict(answer.near_pauses),
        tuple((it.kind, it.name, it.topic, it.share) for it in answer.retention_risks),
    )


def from_stuck_record(message: pb.StuckRecord) -> StuckRecord:
    """Build the description of a stuck record from its message."""
    return StuckRecord(
        message.place.topic,
        message.place.partition,
        message.place.offset,
        message.key or None,
        moment(message.since_us),
        message.member,
        from_retry(message.retry) if message.HasField("retry") else None,
        message.held_up,
        RECORD_STATUSES.get(message.status),
    )
