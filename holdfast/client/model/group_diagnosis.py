"""Defines the result of ``Client.diagnose_group``, which says whether more workers would help a group."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Literal, TypeAlias

from holdfast.client.model.groups import GroupDefinition
from holdfast.client.model.times import moment
from holdfast.text.pauses import paused_since
from holdfast.text.places import format_place
from holdfast.text.plain_text import readable
from holdfast.text.rounding import duration
from holdfast.text.shell import command
from holdfast.text.sizes import counted
from holdfast.v1 import groups_pb2

Bottleneck: TypeAlias = Literal[
    "none",
    "no members",
    "workers",
    "partitions",
    "key",
    "tenant limit",
    "rate limit",
    "record",
    "resting",
    "delivery",
    "failing",
    "paused",
    "leader",
    "receiver limit",
    "unknown",
]
RecordStatus: TypeAlias = Literal["running", "waiting", "retrying", "stuck"]


@dataclass(frozen=True, slots=True)
class GroupDiagnosis:
    """Says what a group's records are waiting for, as the leader sees it now.

    Attributes:
        bottleneck: the cause of the wait. More workers help only with "workers" and "no members".

            * "none": no record waits.
            * "no members": the group has no members, or none reads the topic of ``place``.
            * "workers": all slots are busy, or callers of ``receive`` are between two calls.
            * "partitions": with ordering by partition, each lagging partition already has its own member.
            * "key": most records wait behind earlier records of the key ``name``.
            * "tenant limit": tenants such as ``name`` have reached their limits.
            * "rate limit": records wait for the group's ``rate_limit``.
            * "record": records wait behind the failed, parked or slow record at ``place``. If every record
              that has begun is stuck, ``place`` is the oldest of them.
            * "resting": the members are paused, or a breaker is open.
            * "delivery": records are in transit. If this lasts, the brokers or the network are too slow.
            * "failing": most of the latest calls have failed.
            * "paused": the group has been paused since ``paused_at``, whether or not records wait.
            * "leader": the leader cannot keep up, because its event loop is saturated.
            * "receiver limit": callers of ``receive`` have reached ``delivery.max_receivers_per_group``.
            * "unknown": the broker is of a later release.
        lag: the number of unsettled records.
        waiting: the unsettled records that no handler is working on, including prefetched ones.
        handlers: the number of slots of all members together; ``busy`` is how many of them are in use.
        records_per_second: the rate of settling over about the last half minute, or None if it is unknown.
        seconds_per_record: how long a handler works on a record, on average, or None if it is unknown.
        name: the first 64 bytes of the key or tenant that has most of the waiting records, if there is one.
        held_up: about how many records wait for ``name`` or ``place``.
        place: the topic, partition and offset of the cause. For "partitions", the most lagging partition.
        failing_share: the share of the latest calls that failed, if failures hold the group up; otherwise 0.
        error: the most common error of newly failing records, up to its first colon, if known. If none
            dominates, several are listed, as in "KeyError or ValueError".
        paused_members: the members that have paused delivery, for example because their breaker is open.
        open_breakers: the paused members that report an open breaker.
        suspects: the records under suspicion, because two or more workers crashed while holding them.
        stuck: the records that need a person.
        overdue_seconds: the age of the oldest unsettled record that is not running, postponed, paused or
            rate-limited. It is None if the brokers do not report it.
        status: for "record", the status of the record at ``place``, as in ``StuckRecord``.
        retention_used: each topic in which an unsettled record has used half of the retention, by age or by
            size, with the used share, the worst first. A group that is catching up has none.
        stalled_members: up to ten busy members that have finished no call since they exceeded ``max_lease``.
        holding_members: for "paused", up to ten members that still hold records.
    """

    group: str
    bottleneck: Bottleneck
    lag: int
    waiting: int
    members: int
    handlers: int
    busy: int
    records_per_second: float | None
    seconds_per_record: float | None
    name: bytes | None
    held_up: int
    place: tuple[str, int, int] | None
    failing_share: float = 0.0
    error: str = ""
    paused_members: int = 0
    open_breakers: int = 0
    suspects: int = 0
    stuck: int = 0
    overdue_seconds: float | None = None
    status: RecordStatus | None = None
    retention_used: tuple[tuple[str, float], ...] = ()
    paused_at: datetime | None = None
    stalled_members: tuple[str, ...] = ()
    holding_members: tuple[str, ...] = ()

    @property
    def more_workers_help(self) -> bool:
        """Tell whether the group would catch up sooner with more workers."""
        return self.bottleneck in ("workers", "no members")

    def in_words(self, definition: GroupDefinition | None = None) -> str:
        """Say whether more workers would help, or what else the group waits for.

        Args:
            definition: the group's definition, to distinguish tenants from keys.
        """
        if self.paused_at is not None:
            wait = f"{counted(self.waiting, 'record')} {'waits' if self.waiting == 1 else 'wait'}"
            held = (
                f"; records are in flight at {_workers(self.holding_members)}" if self.holding_members else ""
            )
            return f"{paused_since(self.paused_at)}; {wait} for `{command('group resume', self.group)}`{held}"
        has_failed = self.bottleneck == "resting" and (self.error or self.open_breakers)
        suspects = f"; {self.suspects_in_words()}" if self.suspects else ""
        if self.failing_share or self.bottleneck == "failing" or has_failed:
            return _failures(self) + suspects
        if self.stalled_members:
            return f"{self.stall_in_words()}; restart a worker whose call hangs{suspects}"
        cause = _cause(self, definition)
        # Suspects take precedence over a rate limit, because any delivery briefly seems to use that limit up.
        if suspects and self.bottleneck in ("none", "record", "delivery", "rate limit"):
            return f"{self.suspects_in_words()}, so fewer records run at once"
        if self.bottleneck in ("none", "no members"):
            return cause + suspects
        if self.bottleneck == "workers":
            cause = f"more workers would help: {cause}"
        elif self.bottleneck != "unknown":
            cause = f"more workers would not help: {cause}"
        # No time is estimated while suspects are checked, because the present pace is misleading.
        return cause + (_pauses(self) if self.open_breakers else "") + (suspects or _pace(self))

    def retention_in_words(self) -> str:
        """Warn of the topic in which retention comes closest to an unsettled record, or return ""."""
        if not self.retention_used:
            return ""
        topic, share = self.retention_used[0]
        return f"a record has used {share:.0%} of the retention of {topic}, and the group is not catching up"

    def stall_in_words(self) -> str:
        """Name the workers whose calls may hang."""
        verb = "has" if len(self.stalled_members) == 1 else "have"
        return f"{_workers(self.stalled_members)} {verb} exceeded max_lease, and finished no call since"

    def suspects_in_words(self) -> str:
        """Say how many records are being checked after crashes."""
        verb = "is" if self.suspects == 1 else "are"
        return f"{counted(self.suspects, 'record')} {verb} being checked after crashes of workers"


_BOTTLENECKS: dict[int, Bottleneck] = {
    groups_pb2.BOTTLENECK_NONE: "none",
    groups_pb2.BOTTLENECK_NO_MEMBERS: "no members",
    groups_pb2.BOTTLENECK_WORKERS: "workers",
    groups_pb2.BOTTLENECK_PARTITIONS: "partitions",
    groups_pb2.BOTTLENECK_KEY: "key",
    groups_pb2.BOTTLENECK_TENANT_LIMIT: "tenant limit",
    groups_pb2.BOTTLENECK_RECORD: "record",
    groups_pb2.BOTTLENECK_RESTING: "resting",
    groups_pb2.BOTTLENECK_DELIVERY: "delivery",
    groups_pb2.BOTTLENECK_FAILING: "failing",
    groups_pb2.BOTTLENECK_RATE_LIMIT: "rate limit",
    groups_pb2.BOTTLENECK_PAUSED: "paused",
    groups_pb2.BOTTLENECK_LEADER: "leader",
    groups_pb2.BOTTLENECK_RECEIVER_LIMIT: "receiver limit",
}
RECORD_STATUSES: dict[int, RecordStatus] = {
    groups_pb2.RECORD_STATUS_RUNNING: "running",
    groups_pb2.RECORD_STATUS_WAITING: "waiting",
    groups_pb2.RECORD_STATUS_RETRYING: "retrying",
    groups_pb2.RECORD_STATUS_STUCK: "stuck",
}


def from_diagnosis(group: str, message: groups_pb2.Diagnosis) -> GroupDiagnosis:
    """Read a diagnosis as the wire has it."""
    place = message.place
    return GroupDiagnosis(
        group=group,
        bottleneck=_BOTTLENECKS.get(message.bottleneck, "unknown"),
        lag=message.lag,
        waiting=message.waiting,
        members=message.members,
        handlers=message.handlers,
        busy=message.busy,
        records_per_second=message.records_per_second or None,
        seconds_per_record=message.seconds_per_record or None,
        name=message.name if message.HasField("name") else None,
        held_up=message.held_up,
        place=(place.topic, place.partition, place.offset) if message.HasField("place") else None,
        failing_share=message.failing_share,
        error=message.error,
        paused_members=message.paused_members,
        open_breakers=message.open_breakers,
        suspects=message.suspects,
        stuck=message.stuck,
        overdue_seconds=message.overdue_seconds if message.HasField("overdue_seconds") else None,
        status=RECORD_STATUSES.get(message.status),
        retention_used=tuple(sorted(message.retention_used.items(), key=lambda it: (-it[1], it[0]))),
        paused_at=moment(message.paused_at_us) if message.paused_at_us else None,
        stalled_members=tuple(message.stalled_members),
        holding_members=tuple(message.holding_members),
    )


def _workers(names: tuple[str, ...]) -> str:
    return ("worker " if len(names) == 1 else "workers ") + ", ".join(readable(it.encode()) for it in names)


def _failures(found: GroupDiagnosis) -> str:
    text = "every call fails" if found.failing_share == 1 else f"{found.failing_share:.0%} of the calls fail"
    text = text if found.failing_share else "calls have failed"
    text += f" with {readable(found.error.encode())}" if found.error else ""
    text += _pauses(found) if found.paused_members else ""
    return f"{text}; {counted(found.lag, 'record')} {'waits' if found.lag == 1 else 'wait'}"


def _pauses(found: GroupDiagnosis) -> str:
    reason = "an open breaker" if found.open_breakers else "a pause (or a breaker before release 0.6)"
    stopped = found.open_breakers or found.paused_members
    return f"; {reason} stops {stopped} of {counted(found.members, 'worker')}"


def _cause(found: GroupDiagnosis, definition: GroupDefinition | None) -> str:
    waiting, held_up = counted(found.waiting, "record"), counted(found.held_up, "record")
    name = _name(found, definition)
    topic, partition, offset = found.place or ("", 0, 0)
    wait = "waits" if found.waiting == 1 else "wait"
    match found.bottleneck:
        case "none":
            verb = "is" if found.stuck == 1 else "are"
            stuck = f", but {counted(found.stuck, 'record')} {verb} stuck" if found.stuck else ""
            oldest = f"; the oldest is {format_place(topic, partition, offset)}" if topic else ""
            return f"no record waits for a worker{stuck}{oldest}"
        case "no members" if topic:
            return f"no worker reads topic {topic}, which has {held_up} for the group: start one that does"
        case "no members":
            return f"{waiting} {wait}, and the group has no members: start a worker"
        case "workers" if not found.busy:
            return f"{waiting} {wait}, and no worker asks for records at this moment"
        case "workers":
            most = f", most of them of {name}" if found.name is not None else ""
            return f"all are busy ({found.busy:,} of {found.handlers:,} slots), and {waiting} {wait}{most}"
        case "partitions":
            return (
                f"each partition that is behind has a member to itself, and {topic}/{partition} is furthest "
                "behind; more partitions or ordering by key would spread the work"
            )
        case "key":
            return f"of {waiting} about {found.held_up:,} are of {name}, and are handled one after the other"
        case "tenant limit":
            return f"{held_up} of {name} wait for the group's limits"
        case "rate limit":
            return f"{waiting} {wait} for the group's rate limit"
        case "record" if found.status in ("running", "waiting"):
            why = "is running within its time" if found.status == "running" else "its handler has postponed"
            return f"{waiting} {wait} for {format_place(topic, partition, offset)}, which {why}"
        case "record" if found.status == "stuck":
            among = f" (one of {found.stuck:,} stuck records)" if found.stuck > 1 else ""
            return (
                f"{waiting} {wait}, and {format_place(topic, partition, offset)} is stuck{among}; "
                "`holdfast doctor` names the error, or the worker whose call hangs"
            )
        case "record":
            return (
                f"{held_up} or more wait for {format_place(topic, partition, offset)}, which failed, "
                "is parked or takes "
                f"long; see {command('group retries', found.group)}"
            )
        case "resting":
            return f"{waiting} {wait}, but members ask for none: they are paused, or a breaker is open"
        case "delivery":
            return f"{waiting} {wait}, although slots are free; if it stays so, brokers or network are slow"
        case "leader":
            return (
                f"{waiting} {wait}, and the leader cannot keep up; `holdfast doctor` names the busiest groups"
            )
        case "receiver limit":
            return (
                f"{waiting} {wait}, but no further call of Receive may hold records; let each call take more "
                "records, or raise the brokers' setting delivery.max_receivers_per_group"
            )
    return (
        f"{waiting} {wait}; the broker is of a later release, and names a cause that this one does not know"
    )


def _name(found: GroupDiagnosis, definition: GroupDefinition | None) -> str:
    by = None if definition is None else definition.fair_by
    if found.bottleneck == "key" or not by or by == "key":
        return f"key {readable(found.name or b'')}"
    return f"tenant {readable(found.name)}" if found.name else f"no tenant (without header {by})"


def _pace(found: GroupDiagnosis) -> str:
    if found.records_per_second is None:
        return ""
    rate = found.records_per_second
    pace = f"{rate:,.0f}" if rate >= 10 else f"{rate:.2g}"
    each = found.seconds_per_record
    took = "" if each is None else f", {duration(each, fine=True)} for each"
    left = found.lag / rate
    if found.bottleneck == "key":
        left = max(left, found.held_up * (found.seconds_per_record or 0.0))
    needed = duration(left, fine=True)
    return f"; {pace} records are handled in a second{took}: {needed} for those that are there"
