"""Defines the result of ``Client.diagnose_group``, which says whether more workers would help a group."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Literal, TypeAlias

from holdfast.client.model.groups import GroupDefinition
from holdfast.client.model.times import moment
from holdfast.text.explanations import Explanation, sentences
from holdfast.text.pauses import paused_since
from holdfast.text.places import format_place
from holdfast.text.plain_text import readable
from holdfast.text.rounding import duration, number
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
    "postponing",
    "unknown",
]
RecordStatus: TypeAlias = Literal["running", "waiting", "retrying", "stuck"]

#: A group is reported as behind when its oldest unsettled record is this many seconds old.
BEHIND_SECONDS = 60
#: A crash counts as recent for this long, because Kubernetes waits up to five minutes before a restart.
_RECENT_CRASH_SECONDS = 360
_NO_MORE_WORKERS = "more workers would not help"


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
            * "postponing": most of the latest calls have postponed or parked their records.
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
        postponed_share: the share of the latest calls that postponed or parked their records, if most did
            and records wait; otherwise 0.
        seconds_since_crash: the time since a worker last died while it held records, or None.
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
    postponed_share: float = 0.0
    seconds_since_crash: float | None = None

    @property
    def more_workers_help(self) -> bool:
        """Tell whether the group would catch up sooner with more workers."""
        return self.bottleneck in ("workers", "no members")

    def in_words(self, definition: GroupDefinition | None = None) -> str:
        """Say what the group waits for, and then what to do. The sentences may change in any release.

        Args:
            definition: the group's definition, to distinguish tenants from keys.
        """
        _, facts, advice = explain(self, definition)
        return f"{facts} {advice}".rstrip()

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
    groups_pb2.BOTTLENECK_POSTPONING: "postponing",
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
        postponed_share=message.postponed_share,
        seconds_since_crash=message.seconds_since_crash if message.HasField("seconds_since_crash") else None,
    )


def explain(found: GroupDiagnosis, definition: GroupDefinition | None = None) -> Explanation:
    """Explain the most urgent thing that a diagnosis shows."""
    if found.paused_at is not None:
        held = f"records are in flight at {_workers(found.holding_members)}" if found.holding_members else ""
        facts = sentences(f"the group has been {paused_since(found.paused_at)}", _wait(found.waiting), held)
        return Explanation("warn", facts, f"To resume it, run `{command('group resume', found.group)}`.")
    if trouble := _of_crashes(found) or _of_failures(found) or _of_absence(found):
        return trouble
    suspects = _suspects(found)
    # Suspects take precedence over a rate limit, because any delivery briefly seems to use that limit up.
    if suspects and found.bottleneck in ("none", "record", "delivery", "rate limit"):
        advice = "The check ends by itself. Find out why the workers ended or fell silent."
        return Explanation("warn", sentences(f"{suspects}, so fewer records run at once"), advice)
    if found.bottleneck == "none" or found.status == "stuck":
        return _of_stuck(found)
    is_postponing = found.bottleneck == "postponing" or (found.postponed_share and found.status != "running")
    cause, remedy = _postponing(found) if is_postponing else _cause(found, definition)
    problems = [_pauses(found) if found.open_breakers else "", suspects, _stuck(found) if found.stuck else ""]
    # No time is estimated while records are checked or postponed, because the present pace is misleading.
    pace = () if suspects or is_postponing or found.bottleneck in ("record", "resting") else _pace(found)
    is_late = (found.overdue_seconds or 0) >= BEHIND_SECONDS or found.status == "retrying"
    is_at_limit = found.bottleneck in ("leader", "receiver limit")
    needs_look = any(problems) or is_at_limit or (is_late and not is_postponing)
    verdict = "" if found.bottleneck in ("workers", "unknown") else _NO_MORE_WORKERS
    return Explanation(
        "warn" if needs_look else "wait", sentences(cause, *problems, *pace), sentences(verdict, remedy)
    )


def keeps_crashing(found: GroupDiagnosis) -> bool:
    """Tell whether several workers have died with the same records, and the last one did so recently."""
    return bool(found.suspects and _recent_crash(found)) and found.paused_at is None


def outage_in_words(found: GroupDiagnosis) -> str:
    """Say in one sentence how the calls fail, which workers have stopped, and what waits."""
    causes = ", ".join(filter(None, (_failures(found), _pauses(found), _suspects(found))))
    return f"{causes}, and {_wait(found.lag)}"


def _of_crashes(found: GroupDiagnosis) -> Explanation | None:
    if not keeps_crashing(found):
        return None
    facts = sentences(
        "workers keep crashing",
        _recent_crash(found),
        f"the brokers are checking {counted(found.suspects, 'record')} that may be the cause",
        _failures(found),
        _wait(found.lag) + ("" if found.members else ", and no worker runs now"),
    )
    advice = "Look for the cause in the workers' logs, and check their memory limit."
    return Explanation("bad", facts, f"{advice} To see the suspected records, run {_retries(found)}.")


def _of_failures(found: GroupDiagnosis) -> Explanation | None:
    if _failures(found):
        facts = sentences(_failures(found), _pauses(found), _wait(found.lag), _suspects(found))
        advice = f"Check the handler and the services it calls. To see the errors, run {_retries(found)}."
        return Explanation("bad", facts, advice)
    if found.stalled_members:
        severity: Literal["bad", "warn"] = "bad" if len(found.stalled_members) >= found.members else "warn"
        facts = sentences(found.stall_in_words(), _suspects(found))
        return Explanation(severity, facts, "Restart a worker whose call hangs.")
    return None


def _of_absence(found: GroupDiagnosis) -> Explanation | None:
    if found.bottleneck != "no members":
        return None
    cause, advice = f"{_wait(found.waiting)}, and the group has no members", "Start a worker."
    if found.place:
        cause = f"no worker reads topic {found.place[0]}, in which {_wait(found.held_up)}"
        advice = "Start a worker that reads this topic."
    if crash := _recent_crash(found):
        advice = "Look for the cause in the worker's log, and check that the worker is restarted."
    return Explanation("bad", sentences(cause, crash, _suspects(found)), advice)


def _of_stuck(found: GroupDiagnosis) -> Explanation:
    place = format_place(*found.place) if found.place else ""
    advice = "To see the error, or the worker whose call hangs, run `holdfast doctor`."
    if found.bottleneck != "none":
        among = f"it is one of {found.stuck:,} stuck records" if found.stuck > 1 else ""
        facts = sentences(f"the record {place} is stuck", among, _wait(found.waiting))
        stands_still = found.lag > found.stuck and not found.records_per_second
        return Explanation(
            "bad" if stands_still else "warn", facts, f"{sentences(_NO_MORE_WORKERS)} {advice}"
        )
    if not found.stuck:
        return Explanation("good", "No record waits for a worker.")
    oldest = place and f"the oldest is {place}"
    return Explanation(
        "warn", sentences(f"no record waits for a worker, but {_stuck(found)}", oldest), advice
    )


def _postponing(found: GroupDiagnosis) -> tuple[str, str]:
    calls = "every call" if found.postponed_share == 1 else f"{found.postponed_share:.0%} of the calls"
    return (
        f"{_wait(found.waiting)}, because the handlers postpone their records in {calls}",
        "if a service refuses the calls, set the group's `rate_limit` below that service's quota",
    )


def _cause(found: GroupDiagnosis, definition: GroupDefinition | None) -> tuple[str, str]:
    """Return what the records wait for, and the remedy."""
    wait, name = _wait(found.waiting), _name(found, definition)
    topic, partition, offset = found.place or ("", 0, 0)
    place = format_place(topic, partition, offset)
    match found.bottleneck:
        case "workers" if not found.busy:
            return f"{wait}, and no worker asks for records at this moment", "more workers would help"
        case "workers":
            most = f". Most of these records belong to {name}" if found.name is not None else ""
            return (
                f"{wait}, because the workers are busy ({found.busy:,} of {found.handlers:,} slots){most}",
                "more workers would help",
            )
        case "partitions":
            return (
                f"{wait}, because each partition runs one call at a time. The partition {topic}[{partition}] "
                "is furthest behind",
                "to spread the work, use more partitions or ordering by key",
            )
        case "key":
            return (
                f"{wait}. About {found.held_up:,} of them have {name}, and must run one at a time",
                "make the handler faster, or spread the records over more keys",
            )
        case "tenant limit":
            return (
                f"{_wait(found.held_up)} for the limits of {name}",
                "to go faster, raise the group's `tenant_rate` or `tenant_concurrency`",
            )
        case "rate limit":
            return f"{wait} for the group's rate limit", "to go faster, raise the group's `rate_limit`"
        case "record" if found.status == "running":
            return f"{wait} for {place}, which is running within its time", ""
        case "record" if found.status == "waiting":
            return f"{wait}, including {place}, which its handler has postponed", ""
        case "record":
            return (
                f"the record {place} has failed, is parked or is slow. At least {_wait(found.held_up)}",
                f"to see the errors, run {_retries(found)}",
            )
        case "resting":
            return f"{wait}, but the workers have paused", "if that is not intended, check their logs"
        case "delivery":
            return f"{wait}, although slots are free", "if this lasts, check the brokers and the network"
        case "leader":
            return (
                f"{wait}, and the leader cannot keep up",
                "to see the busiest groups, run `holdfast doctor`",
            )
        case "receiver limit":
            return (
                f"{wait}, but no further call of Receive may hold records",
                "let each call take more records, or raise the brokers' `delivery.max_receivers_per_group`",
            )
    return f"{wait} for a cause that only a later release knows", "upgrade this client to see the cause"


def _wait(records: int) -> str:
    return f"{counted(records, 'record')} {'waits' if records == 1 else 'wait'}"


def _stuck(found: GroupDiagnosis) -> str:
    return f"{counted(found.stuck, 'record')} {'is' if found.stuck == 1 else 'are'} stuck"


def _suspects(found: GroupDiagnosis) -> str:
    return found.suspects_in_words() if found.suspects else ""


def _retries(found: GroupDiagnosis) -> str:
    return f"`{command('group retries', found.group)}`"


def _workers(names: tuple[str, ...]) -> str:
    return ("worker " if len(names) == 1 else "workers ") + ", ".join(readable(it.encode()) for it in names)


def _recent_crash(found: GroupDiagnosis) -> str:
    seconds = found.seconds_since_crash
    if seconds is None or seconds > _RECENT_CRASH_SECONDS:
        return ""
    return f"a worker died {duration(max(1, seconds))} ago"


def _failures(found: GroupDiagnosis) -> str:
    error = f" with {readable(found.error.encode())}" if found.error else ""
    if share := found.failing_share:
        return ("every call fails" if share == 1 else f"{share:.0%} of the calls fail") + error
    if found.postponed_share:  # `RetryLater` opens a breaker too.
        return ""
    has_failed = found.bottleneck == "resting" and (found.error or found.open_breakers)
    return f"calls have failed{error}" if has_failed or found.bottleneck == "failing" else ""


def _pauses(found: GroupDiagnosis) -> str:
    reason = "an open breaker" if found.open_breakers else "a pause (or a breaker before release 0.6)"
    stopped = found.open_breakers or found.paused_members
    return f"{reason} stops {stopped} of {counted(found.members, 'worker')}" if stopped else ""


def _name(found: GroupDiagnosis, definition: GroupDefinition | None) -> str:
    by = None if definition is None else definition.fair_by
    is_key = found.bottleneck == "key" or not by or by == "key"
    if found.name:
        return f"{'key' if is_key else 'tenant'} {readable(found.name)}"
    if is_key or found.name is None:  # The caller may lack the grant to see the name.
        return "one key" if is_key else "one tenant"
    return f"the unnamed tenant (no header {by})"


def _pace(found: GroupDiagnosis) -> tuple[str, ...]:
    rate, each = found.records_per_second, found.seconds_per_record
    if not rate:
        return ()
    left = found.lag / rate
    if found.bottleneck == "key":
        left = max(left, found.held_up * (each or 0.0))
    records = "1 record" if number(rate) == "1" else f"{number(rate)} records"
    took = "" if each is None else f", and each takes about {duration(each)}"
    return f"the group handles {records} a second{took}", f"the present backlog needs about {duration(left)}"
