"""``holdfast topic``: create, list, describe, update, compact and delete topics."""

from __future__ import annotations

import sys
from typing import Annotated, Any

import typer

from holdfast.cli.framework.backlogs import describe_limits, limits_as_dicts, parse_backlogs
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import (
    DEFAULT_ENDPOINTS,
    Endpoints,
    Json,
    PriorityOption,
    Rank,
    Timeout,
    parse_size,
)
from holdfast.cli.framework.times import parsing
from holdfast.cli.output.printing import note, say
from holdfast.text.durations import parse_duration_us
from holdfast.text.sizes import counted, human_bytes

app = typer.Typer(help="Create, list, describe, update, compact and delete topics.", no_args_is_help=True)

Name = Annotated[str, typer.Argument(metavar="TOPIC", help="The name of the topic.")]
Retention = Annotated[
    str | None,
    typer.Option(
        "--retention",
        metavar="DURATION",
        help="Remove records that are older than this, such as 7d. 'none' keeps all records.",
    ),
]
RetentionSize = Annotated[
    str | None,
    typer.Option(
        "--retention-size",
        metavar="SIZE",
        help="Remove the oldest records when a partition exceeds this size, such as 10GiB. 'none' sets "
        "no limit.",
    ),
]
MaxRecord = Annotated[
    str | None,
    typer.Option(
        "--max-record",
        metavar="SIZE",
        help="The maximum size of a record, such as 1MiB. 'none' uses the broker's default.",
    ),
]
IdempotencyTtl = Annotated[
    str | None,
    typer.Option(
        "--idempotency-ttl",
        metavar="DURATION",
        help="How long brokers remember idempotency keys, from 1s to 7d. 'none' refuses such keys.",
    ),
]
Backlog = Annotated[
    list[str] | None,
    typer.Option(
        "--backlog",
        metavar="GROUP=LIMIT",
        help="Slow down producers as a group's lag approaches this limit, and refuse them at the "
        "limit. Give a number of records (100000), an age (5m) or both (100000,5m). May be "
        "repeated. 'none' removes all limits.",
    ),
]
CompactAfter = Annotated[
    str | None,
    typer.Option(
        "--compact-after",
        metavar="DURATION",
        help="Keep only the latest record of each key, once that record is this old, such as 1h. "
        "'none' turns compaction off.",
    ),
]
TombstoneTtl = Annotated[
    str | None,
    typer.Option(
        "--tombstone-ttl",
        metavar="DURATION",
        help="Keep a tombstone (an empty value) for this long after the key's older records were "
        "removed. Default: 1d.",
    ),
]
ArchiveAfter = Annotated[
    str | None,
    typer.Option(
        "--archive-after",
        metavar="DURATION",
        help="Move records of this age to the archive, such as 1d. They stay readable. 'none' moves no "
        "further records.",
    ),
]
_TIMEOUT = 10.0


@app.command("create")
def create(
    name: Name,
    partitions: Annotated[
        int,
        typer.Option(
            "--partitions",
            "-p",
            min=1,
            max=1024,
            metavar="N",
            help="The number of partitions, which cannot be changed later.",
        ),
    ] = 1,
    retention: Retention = None,
    retention_size: RetentionSize = None,
    max_record: MaxRecord = None,
    idempotency_ttl: IdempotencyTtl = None,
    backlog: Backlog = None,
    priority: PriorityOption = None,
    compact_after: CompactAfter = None,
    tombstone_ttl: TombstoneTtl = None,
    archive_after: ArchiveAfter = None,
    if_not_exists: Annotated[
        bool,
        typer.Option(
            "--if-not-exists", help="Succeed if the topic already exists with the same number of partitions."
        ),
    ] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Create a topic."""
    limits = _limits(retention, retention_size, max_record, idempotency_ttl, backlog, priority)
    limits |= _ages(compact_after, tombstone_ttl, archive_after)
    from holdfast.cli.framework.session import with_client

    topic = with_client(
        endpoints,
        lambda bus: bus.create_topic(
            name, partitions=partitions, if_not_exists=if_not_exists, timeout=timeout, **limits
        ),
    )
    _show(topic, as_json)


@app.command("list")
def list_topics(
    endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """List the topics."""
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.printing import print_json, print_table

    topics = with_client(endpoints, lambda bus: bus.topics(timeout=timeout))
    if as_json:
        print_json({"topics": [_as_dict(topic) for topic in topics]})
        return
    rows = []
    for topic in topics:
        info = topic.partition_info
        records = sum(p.records for p in info)
        rows.append([topic.name, topic.partitions, records, human_bytes(sum(p.bytes for p in info))])
    if rows:
        print_table(["TOPIC", "PARTITIONS", "RECORDS", "SIZE"], rows)
    else:
        note("no topics yet; create one: holdfast topic create NAME")


@app.command("describe")
def describe(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Show a topic's limits and partitions."""
    from holdfast.cli.framework.session import with_client

    _show(with_client(endpoints, lambda bus: bus.topic(name, timeout=timeout)), as_json)


@app.command("update")
def update(
    name: Name,
    retention: Retention = None,
    retention_size: RetentionSize = None,
    max_record: MaxRecord = None,
    idempotency_ttl: IdempotencyTtl = None,
    backlog: Backlog = None,
    priority: PriorityOption = None,
    compact_after: CompactAfter = None,
    tombstone_ttl: TombstoneTtl = None,
    archive_after: ArchiveAfter = None,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Do not ask for confirmation before records are deleted.")
    ] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Change a topic's settings. Options that you omit keep their values."""
    changes = _limits(retention, retention_size, max_record, idempotency_ttl, backlog, priority)
    changes |= _ages(compact_after, tombstone_ttl, archive_after)
    if not changes:
        raise typer.BadParameter(
            "nothing to change: give --retention, --retention-size, --max-record, --idempotency-ttl, "
            "--backlog, --priority, --compact-after, --tombstone-ttl or --archive-after."
        )
    from holdfast.cli.actions.trimming import lost_by
    from holdfast.cli.framework.session import with_client

    lost = "" if yes else with_client(endpoints, lambda bus: lost_by(bus, name, changes, timeout))
    if lost:
        confirm(yes, f"this deletes {lost}", f"Delete {lost}?", "nothing was changed")
    _show(with_client(endpoints, lambda bus: _update(bus, name, changes, timeout)), as_json)


@app.command("compact")
def compact(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Compact a topic now, instead of waiting for the brokers."""
    from holdfast.cli.actions import compacting
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.printing import print_json

    done = with_client(endpoints, lambda bus: compacting.compact(bus, name, timeout))
    if as_json:
        print_json({"topic": name, "removed": done.removed, "keyless": done.keyless})
        return
    say(f"removed {counted(done.removed, 'record')} from {name}")
    if done.keyless:
        note(f"records without a key are never compacted; this pass found {done.keyless:,} new ones")


@app.command("delete")
def delete(
    name: Name,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Delete a topic, its records, and all groups' positions in it."""
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.printing import print_json

    if yes or sys.stdin.isatty():  # else there is nobody to tell, nor to ask
        with_client(endpoints, lambda bus: _tell_of_groups(bus, name, timeout))
    confirm(
        yes,
        f"this deletes {name} with all its records",
        f"Delete {name} with all its records?",
        "nothing was deleted",
    )
    with_client(endpoints, lambda bus: bus.delete_topic(name, timeout=timeout))
    if as_json:
        print_json({"deleted": name})
    else:
        say(f"deleted {name}")


async def _tell_of_groups(bus: Any, topic: str, timeout: float) -> None:
    """Say who will miss the topic."""
    defined = [
        (group.name, group.definition) for group in await bus.groups(timeout=timeout) if group.definition
    ]
    readers = [name for name, definition in defined if topic in definition.topics]
    buriers = [name for name, definition in defined if topic == definition.dead_letter]
    if readers:
        note(f"read by {_some(readers)}")
    if buriers:
        note(
            f"dead letters of {_some(buriers)} go to this topic; without it, they are parked "
            "(holdfast group retries)"
        )


def _some(groups: list[str]) -> str:
    """The first few names."""
    more = f" and {len(groups) - 5} more" if len(groups) > 5 else ""
    return f"{'group' if len(groups) == 1 else 'groups'} {', '.join(groups[:5])}{more}"


async def _update(bus: Any, name: str, changes: dict[str, Any], timeout: float) -> Any:
    before = await bus.topic(name, timeout=timeout)
    topic = await bus.change_topic(name, timeout=timeout, **changes)
    dropped = sorted({limit.group for limit in before.backlog} - {limit.group for limit in topic.backlog})
    if dropped:
        note(f"removed the backlog limit of {_some(dropped)}: --backlog replaces the whole list")
    return topic


def _limits(
    retention: str | None,
    retention_size: str | None,
    max_record: str | None,
    idempotency_ttl: str | None,
    backlog: list[str] | None,
    priority: Rank | None,
) -> dict[str, Any]:
    """The limits that were given, 0 for "none"."""
    found: dict[str, Any] = {}
    for option, text, name in (
        ("--retention", retention, "retention_ms"),
        ("--idempotency-ttl", idempotency_ttl, "idempotency_ttl_ms"),
    ):
        if text is not None:
            with parsing(option):
                found[name] = 0 if text == "none" else parse_duration_us(text) // 1000
    for option, text, name in (
        ("--retention-size", retention_size, "retention_bytes"),
        ("--max-record", max_record, "max_record_bytes"),
    ):
        if text is not None:
            found[name] = 0 if text == "none" else parse_size(text, option)
    if backlog:
        found["backlog"] = [] if backlog == ["none"] else parse_backlogs(backlog)
    if priority is not None:
        found["priority"] = priority.value
    return found


def _ages(compact_after: str | None, tombstone_ttl: str | None, archive_after: str | None) -> dict[str, int]:
    """Return the settings of compaction and the archive that were given, 0 for "none"."""
    found: dict[str, int] = {}
    for option, text, name in (
        ("--compact-after", compact_after, "compact_after_ms"),
        ("--tombstone-ttl", tombstone_ttl, "tombstone_ttl_ms"),
        ("--archive-after", archive_after, "archive_after_ms"),
    ):
        if text == "none" and name != "tombstone_ttl_ms":
            found[name] = 0
        elif text is not None:
            with parsing(option):
                # To brokers 0 means "off" or "the default", which is not what "0s" asks for.
                found[name] = max(1, parse_duration_us(text) // 1000)
    return found


def _as_dict(topic: Any) -> dict[str, Any]:
    # A limit that is not set is null, not 0.
    found: dict[str, Any] = {
        "name": topic.name,
        "partitions": topic.partitions,
        "max_record_bytes": topic.max_record_bytes or None,
        "retention_ms": topic.retention_ms or None,
        "retention_bytes": topic.retention_bytes or None,
        "idempotency_ttl_ms": topic.idempotency_ttl_ms or None,
        "backlog": limits_as_dicts(topic) or None,
        "priority": topic.priority,
        "compact_after_ms": topic.compact_after_ms or None,
        "tombstone_ttl_ms": topic.tombstone_ttl_ms or None,
        "archive_after_ms": topic.archive_after_ms or None,
        "created_at": topic.created_at.isoformat(),
    }
    if topic.partition_info:
        found["partition_info"] = [
            {
                "partition": p.partition,
                "start_offset": p.start_offset,
                "end_offset": p.end_offset,
                "bytes": p.bytes,
                "records": p.records,
            }
            for p in topic.partition_info
        ]
    return found


def _show(topic: Any, as_json: bool) -> None:
    from holdfast.cli.output.printing import print_json, print_table
    from holdfast.text.durations import human_duration

    if as_json:
        print_json(_as_dict(topic))
        return
    limits = []
    if topic.compact_after_ms:
        after, ttl = human_duration(topic.compact_after_ms), human_duration(topic.tombstone_ttl_ms)
        limits.append(f"compacted after {after}, tombstones are kept {ttl}")
    if topic.retention_ms:
        limits.append(f"records are kept {human_duration(topic.retention_ms)}")
    if topic.retention_bytes:
        limits.append(f"partitions are kept to {human_bytes(topic.retention_bytes)}")
    if topic.max_record_bytes:
        limits.append(f"records of at most {human_bytes(topic.max_record_bytes)}")
    many = "partition" if topic.partitions == 1 else "partitions"
    kept = ", ".join(limits) or "records are kept forever"
    if topic.archive_after_ms:
        kept += f"; archived after {human_duration(topic.archive_after_ms)}"
        if 0 < topic.retention_ms <= topic.archive_after_ms:
            note("retention removes the records before they are old enough for the archive")
    if topic.idempotency_ttl_ms:
        kept += f"; idempotency keys are remembered for {human_duration(topic.idempotency_ttl_ms)}"
    if topic.priority != "normal":
        kept += f"; priority {topic.priority}"
    say(f"{topic.name}: {topic.partitions} {many}; {kept}")
    for line in describe_limits(topic):
        say(line)
    if topic.partition_info:
        print_table(
            ["PARTITION", "START", "END", "RECORDS", "SIZE"],
            [
                [
                    p.partition,
                    p.start_offset,
                    p.end_offset,
                    p.records,
                    human_bytes(p.bytes),
                ]
                for p in topic.partition_info
            ],
        )
