"""``holdfast topic``: create, list, describe, update, compact and delete topics."""

from __future__ import annotations

import sys
from typing import Annotated, Any

import typer

from holdfast.cli.framework.backlogs import describe_limits, limits_as_dicts
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.setting_options import parse_options, setting_options
from holdfast.cli.output.printing import attributes, note, print_json, print_table, say
from holdfast.errors import FailedPreconditionError, PermissionDeniedError, UnknownTopicError
from holdfast.settings.topics import PARTITIONS, TOPIC_LIMITS, TOPIC_SETTINGS
from holdfast.text.shell import command
from holdfast.text.sizes import counted, human_bytes

app = typer.Typer(help="Create, list, describe, update, compact and delete topics.", no_args_is_help=True)

Name = Annotated[str, typer.Argument(metavar="TOPIC", help="The name of the topic.")]
_TIMEOUT = 10.0


@app.command("create")
@setting_options(TOPIC_SETTINGS, creates=True)
def create(
    name: Name,
    if_not_exists: Annotated[
        bool,
        typer.Option(
            "--if-not-exists", help="Succeed if the topic already exists with the same number of partitions."
        ),
    ] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
    **given: Any,
) -> None:
    """Create a topic."""
    settings = {"partitions": PARTITIONS.default} | parse_options(TOPIC_SETTINGS.values(), given)
    from holdfast.cli.framework.session import with_client

    async def make(bus: Any) -> Any:
        await _note_unknown_groups(bus, settings)
        return await bus.create_topic(name, if_not_exists=if_not_exists, timeout=timeout, **settings)

    _show(with_client(endpoints, make), as_json)


@app.command("list")
def list_topics(
    endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """List the topics."""
    from holdfast.cli.framework.session import with_client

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
@setting_options(TOPIC_SETTINGS, creates=False)
def update(
    name: Name,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Do not ask for confirmation before records are deleted.")
    ] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
    **given: Any,
) -> None:
    """Change a topic's settings. Options that you omit keep their values."""
    changes = parse_options(TOPIC_LIMITS, given)
    if not changes:
        options = ", ".join(each.option for each in TOPIC_LIMITS)
        raise typer.BadParameter(f"nothing to change: give one of {options}.")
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
    await _warn_of_unmoved_groups(bus, topic)


async def _warn_of_unmoved_groups(bus: Any, topic: str) -> None:
    from holdfast.operations.repartition.start import find_route
    from holdfast.operations.repartition.status import unmoved_groups

    try:
        new = (await find_route(bus, topic)).to
        groups = await unmoved_groups(bus, topic)
    except (FailedPreconditionError, PermissionDeniedError, UnknownTopicError):
        return  # No repartitioning is visible. The deletion itself reports a missing topic or grant.
    if groups:
        note(
            f"warning: {_some(groups)} must still move to {new}, which is impossible once {topic} is "
            f"deleted; first run: {command('repartition move', topic, groups[0])}"
        )


def _some(groups: list[str]) -> str:
    """Name the first five groups, and count the rest."""
    more = f" and {len(groups) - 5} more" if len(groups) > 5 else ""
    return f"{'group' if len(groups) == 1 else 'groups'} {', '.join(groups[:5])}{more}"


async def _note_unknown_groups(bus: Any, settings: dict[str, Any]) -> None:
    from holdfast.cli.actions.unknown_group import note_unknown_group

    for limit in settings.get("backlog") or ():
        await note_unknown_group(bus, limit.group)


async def _update(bus: Any, name: str, changes: dict[str, Any], timeout: float) -> Any:
    await _note_unknown_groups(bus, changes)
    before = await bus.topic(name, timeout=timeout)
    topic = await bus.change_topic(name, timeout=timeout, **changes)
    dropped = sorted({limit.group for limit in before.backlog} - {limit.group for limit in topic.backlog})
    if dropped:
        note(f"removed the backlog limit of {_some(dropped)}: --backlog replaces the whole list")
    return topic


def _as_dict(topic: Any) -> dict[str, Any]:
    # A limit that is not set is null, not 0.
    found: dict[str, Any] = {
        "name": topic.name,
        **{name: getattr(topic, name) or None for name in TOPIC_SETTINGS},
        "backlog": limits_as_dicts(topic) or None,
        "created_at": topic.created_at.isoformat(),
    }
    if topic.partition_info:
        found["partition_info"] = [
            attributes(each, "partition start_offset end_offset bytes records")
            for each in topic.partition_info
        ]
    return found


def _show(topic: Any, as_json: bool) -> None:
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
