"""``holdfast group``: list, describe, create, update and delete consumer groups."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.commands import group_lag, group_records, group_replay, group_resolve
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_duration, parse_position
from holdfast.cli.output.printing import note, say

if TYPE_CHECKING:
    from holdfast import GroupDefinition, GroupDiagnosis, GroupInfo

app = typer.Typer(
    help="Manage consumer groups, their positions and their retries.",
    no_args_is_help=True,
)
app.add_typer(group_replay.app, name="replay")


class Semantics(StrEnum):
    """As users write it; the SDK's names have underscores."""

    AT_LEAST_ONCE = "at-least-once"
    AT_MOST_ONCE = "at-most-once"
    EXACTLY_ONCE = "exactly-once"


class Ordering(StrEnum):
    PARTITION = "partition"
    KEY = "key"
    NONE = "none"


Name = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group.")]
Topics = Annotated[
    list[str] | None,
    typer.Option("--topic", "-t", metavar="TOPIC", help="A topic that the group reads. May be repeated."),
]
Patterns = Annotated[
    list[str] | None,
    typer.Option(
        "--pattern",
        metavar="PATTERN",
        help="Read the topics that match this pattern, such as 'eu.*'. May be repeated. 'none' removes "
        "all patterns.",
    ),
]
Exclude = Annotated[
    list[str] | None,
    typer.Option(
        "--exclude",
        metavar="PATTERN",
        help="Exclude these topics from the patterns. May be repeated. 'none' excludes nothing.",
    ),
]
Attempts = Annotated[
    int | None,
    typer.Option(
        "--attempts",
        metavar="N",
        min=0,
        help="The number of attempts before a record becomes a dead letter. 0 retries forever.",
    ),
]
Backoff = Annotated[
    str | None,
    typer.Option(
        "--backoff",
        metavar="FIRST..LONGEST",
        help="The delay between attempts: a range such as 1s..60s, or a fixed delay such as 5s.",
    ),
]
Multiplier = Annotated[
    float | None,
    typer.Option(
        "--multiplier",
        metavar="FACTOR",
        help="The factor by which the delay grows after each attempt, from 1 to 10.",
    ),
]
Jitter = Annotated[
    float | None,
    typer.Option(
        "--jitter", metavar="FRACTION", help="Vary each delay randomly by up to this fraction, from 0 to 1."
    ),
]
DeadLetter = Annotated[
    str | None,
    typer.Option(
        "--dead-letter", metavar="TOPIC", help="The topic for records whose last attempt failed, or 'none'."
    ),
]
AckTimeout = Annotated[
    str | None,
    typer.Option(
        "--ack-timeout",
        metavar="DURATION",
        help="Redeliver a member's records when the member is silent for this long, such as 30s.",
    ),
]
MaxLease = Annotated[
    str | None,
    typer.Option(
        "--max-lease",
        metavar="DURATION",
        help="The maximum time that a member may hold a record, or 'none' for no limit.",
    ),
]
Start = Annotated[
    str | None,
    typer.Option(
        "--start",
        metavar="POSITION",
        help="Where the group starts: earliest, latest, a cut or a time.",
    ),
]
MaxUnacked = Annotated[
    int | None,
    typer.Option(
        "--max-unacked",
        metavar="N",
        min=1,
        help="The maximum number of unacknowledged records per partition.",
    ),
]
MaxRetrying = Annotated[
    int | None,
    typer.Option(
        "--max-retrying",
        metavar="N",
        min=1,
        help="The maximum number of retrying or parked records per partition.",
    ),
]
FairBy = Annotated[
    str | None,
    typer.Option(
        "--fair-by",
        metavar="HEADER",
        help="Serve tenants in turn. Give the header that names the tenant, 'key' to use the record's "
        "key, or 'none'.",
    ),
]
TenantRate = Annotated[
    str | None,
    typer.Option(
        "--tenant-rate",
        metavar="RATE",
        help="The maximum delivery rate per tenant, such as 10/s or 600/m, or 'none' for no limit.",
    ),
]
TenantConcurrency = Annotated[
    int | None,
    typer.Option(
        "--tenant-concurrency",
        metavar="N",
        min=0,
        help="The maximum number of records in flight per tenant. 0 means no limit.",
    ),
]
Where = Annotated[
    str | None,
    typer.Option(
        "--where",
        metavar="EXPR",
        help="Deliver only the records that match this condition. 'none' removes the filter.",
    ),
]
OnFilterError = Annotated[
    str | None,
    typer.Option(
        "--on-filter-error",
        metavar="skip|dead-letter",
        help="What happens to a record on which the filter fails. A new group skips it.",
    ),
]
_TIMEOUT = 10.0


@app.command("list")
def list_groups(
    lag: Annotated[bool, typer.Option("--lag", help="Also show each group's lag.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """List the groups."""
    from holdfast.cli.commands.group_lag import totals
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import as_dict, list_row
    from holdfast.cli.output.printing import print_json, print_table

    async def ask(bus: Any) -> tuple[list[GroupInfo], dict[str, tuple[int, str]]]:
        return await bus.groups(timeout=timeout), totals(await bus.lag(timeout=timeout)) if lag else {}

    groups, behind = with_client(endpoints, ask)
    none = (0, "-")
    if as_json:
        more = {group.name: {"lag": behind.get(group.name, none)[0]} if lag else {} for group in groups}
        print_json({"groups": [as_dict(group) | more[group.name] for group in groups]})
    elif groups:
        columns = ["GROUP", "READS", "SEMANTICS", "ORDERING", "ATTEMPTS", "DEAD LETTERS"]
        rows = [[*list_row(group), *(behind.get(group.name, none) if lag else ())] for group in groups]
        print_table([*columns, *(("LAG", "BEHIND") if lag else ())], rows)
    else:
        note("no groups yet; create one: holdfast group create NAME --topic TOPIC")


@app.command("describe")
def describe(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Show a group's definition, members and partitions.

    The output also says whether more workers would help.
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import show
    from holdfast.errors import FailedPreconditionError, PermissionDeniedError, UnavailableError
    from holdfast.operations.disks import of_slow_leader

    async def ask(bus: Any) -> tuple[GroupInfo, GroupDiagnosis | None]:
        group = await bus.group(name, timeout=timeout)
        try:
            for slow in of_slow_leader(await bus.cluster_health()):
                (note if as_json else say)(f"{slow.title}. {slow.advice} Run: {slow.command}")
        except (PermissionDeniedError, UnavailableError) as error:
            note(f"the leader's disk was not checked: {error.message}")
        try:
            return group, await bus.diagnose_group(name, timeout=timeout)
        except (FailedPreconditionError, PermissionDeniedError):
            # Brokers of an earlier release, or a caller who may not consume: the rest can be shown.
            return group, None

    group, diagnosis = with_client(endpoints, ask)
    show(group, as_json, diagnosis)


@app.command("create")
def create(
    name: Name,
    topics: Topics = None,
    patterns: Patterns = None,
    exclude: Exclude = None,
    semantics: Annotated[
        Semantics, typer.Option("--semantics", help="The delivery guarantee. It cannot be changed later.")
    ] = Semantics.AT_LEAST_ONCE,
    ordering: Annotated[
        Ordering,
        typer.Option(
            "--ordering", help="Which records are handled in order. The ordering cannot be changed later."
        ),
    ] = Ordering.PARTITION,
    attempts: Attempts = None,
    backoff: Backoff = None,
    multiplier: Multiplier = None,
    jitter: Jitter = None,
    dead_letter: DeadLetter = None,
    ack_timeout: AckTimeout = None,
    max_lease: MaxLease = None,
    start: Start = None,
    max_unacked: MaxUnacked = None,
    max_retrying: MaxRetrying = None,
    fair_by: FairBy = None,
    tenant_rate: TenantRate = None,
    tenant_concurrency: TenantConcurrency = None,
    where: Where = None,
    on_filter_error: OnFilterError = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Create a group.

    The command also succeeds if the group exists with the same definition.
    """
    if not topics and not patterns:
        raise typer.BadParameter("a group needs a topic: give --topic or --pattern.")
    fields = _fields(
        topics,
        patterns,
        exclude,
        dead_letter,
        ack_timeout,
        max_lease,
        start,
        max_unacked,
        max_retrying,
        fair_by,
        tenant_rate,
        tenant_concurrency,
        where,
        on_filter_error,
    )
    pauses = _pauses(attempts, backoff, multiplier, jitter)
    from holdfast import GroupDefinition, Retry
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import show

    definition = GroupDefinition(
        semantics=semantics.value.replace("-", "_"),  # type: ignore[arg-type]
        ordering=ordering.value,
        retry=Retry(**pauses),
        **fields,
    )
    show(with_client(endpoints, lambda bus: bus.create_group(name, definition, timeout=timeout)), as_json)


@app.command("update")
def update(
    name: Name,
    topics: Topics = None,
    patterns: Patterns = None,
    exclude: Exclude = None,
    attempts: Attempts = None,
    backoff: Backoff = None,
    multiplier: Multiplier = None,
    jitter: Jitter = None,
    dead_letter: DeadLetter = None,
    ack_timeout: AckTimeout = None,
    max_lease: MaxLease = None,
    start: Start = None,
    max_unacked: MaxUnacked = None,
    max_retrying: MaxRetrying = None,
    fair_by: FairBy = None,
    tenant_rate: TenantRate = None,
    tenant_concurrency: TenantConcurrency = None,
    where: Where = None,
    on_filter_error: OnFilterError = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Change a group's definition.

    The change applies immediately, also to connected members. Options that you omit keep their values.
    """
    fields = _fields(
        topics,
        patterns,
        exclude,
        dead_letter,
        ack_timeout,
        max_lease,
        start,
        max_unacked,
        max_retrying,
        fair_by,
        tenant_rate,
        tenant_concurrency,
        where,
        on_filter_error,
    )
    pauses = _pauses(attempts, backoff, multiplier, jitter)
    if not fields and not pauses:
        raise typer.BadParameter(
            "nothing to change: give --topic, --attempts, --backoff, --dead-letter or another option."
        )
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.groups import show

    def change(has: GroupDefinition) -> GroupDefinition:
        if "fair_by" in fields and bool(has.fair_by) != bool(fields["fair_by"]):
            # How far it may read ahead has another default now; and without tenants they have no limits.
            fields.setdefault("max_unacked", None)
            if not fields["fair_by"]:
                fields.setdefault("tenant_rate", None)
                fields.setdefault("tenant_concurrency", None)
        if "where" in fields and has.max_unacked == (1_000_000 if has.where else 50_000) and not has.fair_by:
            fields.setdefault("max_unacked", None)  # It was the default, which depends on the filter.
        return replace(has, retry=replace(has.retry, **pauses), **fields)

    show(with_client(endpoints, lambda bus: _update(bus, name, change, timeout)), as_json)


@app.command("delete")
def delete(
    name: Name,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Delete a group with its positions and pending retries.

    The group must have no members.
    """
    confirm(
        yes,
        f"this deletes group {name} with its positions",
        f"Delete group {name} with its positions?",
        "nothing was deleted",
    )
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.printing import print_json

    with_client(endpoints, lambda bus: bus.delete_group(name, timeout=timeout))
    if as_json:
        print_json({"deleted": name})
    else:
        say(f"deleted {name}")


app.command("seek")(group_records.seek)
app.command("retries")(group_records.retries)
app.command("retry")(group_resolve.retry)
app.command("dead-letter")(group_resolve.dead_letter)
app.command("discard")(group_resolve.discard)
app.command("restore")(group_records.restore)
app.command("lag")(group_lag.lag)


async def _update(
    bus: Any, name: str, change: Callable[[GroupDefinition], GroupDefinition], timeout: float
) -> Any:
    # A definition is replaced as a whole; what is not named is sent as it stands.
    group = await bus.group(name, timeout=timeout)
    if group.definition is None:
        from holdfast.errors import FailedPreconditionError

        raise FailedPreconditionError(
            f"group {name!r} was never defined; define it: holdfast group create {name} --topic TOPIC"
        )
    old, new = group.definition, change(group.definition)
    updated = await bus.put_group(name, new, timeout=timeout)
    dropped = sorted({*old.topics, *old.patterns} - {*new.topics, *new.patterns})
    if dropped:
        note(f"{name} no longer reads {', '.join(dropped)}: --topic and --pattern replace the whole list")
    return updated


def _fields(
    topics: list[str] | None,
    patterns: list[str] | None,
    exclude: list[str] | None,
    dead_letter: str | None,
    ack_timeout: str | None,
    max_lease: str | None,
    start: str | None,
    max_unacked: int | None,
    max_retrying: int | None,
    fair_by: str | None,
    tenant_rate: str | None,
    tenant_concurrency: int | None,
    where: str | None,
    on_filter_error: str | None,
) -> dict[str, Any]:
    """The fields of a definition that were given."""
    found: dict[str, Any] = {}
    if topics:
        # A group needs a source, so beside no pattern "none" can only be a topic's name.
        found["topics"] = () if topics == ["none"] and patterns else tuple(topics)
    if patterns:
        found["patterns"] = () if patterns == ["none"] else tuple(patterns)
    if exclude:
        found["exclude"] = () if exclude == ["none"] else tuple(exclude)
    if dead_letter is not None:
        found["dead_letter"] = "" if dead_letter == "none" else dead_letter
    if ack_timeout is not None:
        found["ack_timeout"] = _seconds(ack_timeout, "--ack-timeout")
    if max_lease is not None:
        found["max_lease"] = 0.0 if max_lease == "none" else _seconds(max_lease, "--max-lease")
    if start is not None:
        found["start"] = _start(start)
    if max_unacked is not None:
        found["max_unacked"] = max_unacked
    if max_retrying is not None:
        found["max_retrying"] = max_retrying
    if fair_by is not None:
        found["fair_by"] = None if fair_by == "none" else fair_by
    if tenant_rate is not None:
        found["tenant_rate"] = None if tenant_rate == "none" else tenant_rate
    if tenant_concurrency is not None:
        found["tenant_concurrency"] = tenant_concurrency or None
    if where is not None:
        if not where.strip():
            # An unset variable of the shell must not remove a filter.
            raise typer.BadParameter("is empty; to have no filter, give 'none'.", param_hint="--where")
        found["where"] = "" if where.strip().lower() == "none" else where
    if on_filter_error is not None:
        found["on_filter_error"] = on_filter_error.lower().replace("-", "_")
    return found


def _pauses(
    attempts: int | None, backoff: str | None, multiplier: float | None, jitter: float | None
) -> dict[str, Any]:
    """The fields of a retry policy that were given."""
    found: dict[str, Any] = {}
    if attempts is not None:
        found["attempts"] = attempts
    if backoff is not None:
        first, _, longest = backoff.partition("..")
        found["initial"] = _seconds(first, "--backoff")
        found["maximum"] = _seconds(longest or first, "--backoff")
    if multiplier is not None:
        found["multiplier"] = multiplier
    if jitter is not None:
        found["jitter"] = jitter
    return found


def _seconds(text: str, option: str) -> float:
    return parse_duration(text, option).total_seconds()


def _start(text: str) -> Any:
    at = parse_position(text, "--start")
    if at.kind == "offset":
        raise typer.BadParameter(
            "a group starts at a time, earliest or latest; digits are an offset, which needs "
            "`holdfast group seek`.",
            param_hint="'--start'",
        )
    from holdfast.cli.actions.reading import to_place

    return to_place(at)
