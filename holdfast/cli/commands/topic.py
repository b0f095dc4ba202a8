"""Defines ``holdfast topic``, which manages topics."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.backlogs import describe_limits, limits_as_dicts
from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm, counting
from holdfast.cli.framework.options import Topic, Yes
from holdfast.cli.framework.setting_options import parse_options, setting_options
from holdfast.cli.output.printing import attributes, note
from holdfast.cli.output.results import Note, Result, Table, Text
from holdfast.errors import FailedPreconditionError, HoldfastError, PermissionDeniedError, UnknownTopicError
from holdfast.settings import protection
from holdfast.settings.topics import PARTITIONS, TOPIC_LIMITS, TOPIC_SETTINGS
from holdfast.text import shell
from holdfast.text.durations import human_duration
from holdfast.text.sizes import counted, human_bytes

if TYPE_CHECKING:
    from holdfast import Client, TopicInfo

app = typer.Typer(help="Create, list, describe, update, compact and delete topics.", no_args_is_help=True)


@command(app, "create")
@setting_options(TOPIC_SETTINGS, creates=True)
def create(
    session: Session,
    name: Topic,
    if_not_exists: Annotated[
        bool,
        typer.Option(
            "--if-not-exists", help="Succeed if the topic already exists with the same number of partitions."
        ),
    ] = False,
    **given: Any,
) -> Result:
    """Create a topic.

    Example: holdfast topic create orders --partitions 6 --retention 30d
    Example: holdfast topic create prices --compact-after 1h
    """
    settings = {"partitions": PARTITIONS.default} | parse_options(TOPIC_SETTINGS.values(), given)

    async def make(bus: Client) -> TopicInfo:
        await _note_unknown_groups(bus, settings)
        return await bus.create_topic(name, if_not_exists=if_not_exists, timeout=session.timeout, **settings)

    return _result(session.call(make))


@command(app, "list")
def list_topics(session: Session) -> Result:
    """List the topics."""
    topics = session.call(lambda bus: bus.topics(timeout=session.timeout))
    rows = []
    for topic in topics:
        info = topic.partition_info
        records = sum(p.records for p in info)
        rows.append([topic.name, topic.partitions, records, human_bytes(sum(p.bytes for p in info))])
    empty = "no topics yet; create one: holdfast topic create NAME"
    table = Table(["TOPIC", "PARTITIONS", "RECORDS", "SIZE"], rows, empty)
    return Result({"topics": [_as_dict(topic) for topic in topics]}, table)


@command(app, "describe")
def describe(session: Session, name: Topic) -> Result:
    """Show a topic's limits and partitions."""
    return _result(session.call(lambda bus: bus.topic(name, timeout=session.timeout)))


@command(app, "update")
@setting_options(TOPIC_SETTINGS, creates=False)
def update(
    session: Session,
    name: Topic,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Do not ask for confirmation before records are deleted.")
    ] = False,
    partitions: Annotated[
        str | None, typer.Option(*PARTITIONS.flags, metavar="N", help="Refused.", hidden=True)
    ] = None,
    **given: Any,
) -> Result:
    """Change a topic's settings. Options that you omit keep their values.

    To change the number of partitions, use `holdfast repartition`.

    Example: holdfast topic update orders --retention 90d --max-record 4MiB
    """
    if partitions is not None:
        move = shell.command("repartition start", name, "NEW_TOPIC", partitions=partitions)
        raise typer.BadParameter(
            f"a topic keeps its number of partitions, so nothing was changed. To move to a new topic with "
            f"another number, run `{move}`."
        )
    changes = parse_options(TOPIC_LIMITS, given)
    if not changes:
        options = ", ".join(each.option for each in TOPIC_LIMITS)
        raise typer.BadParameter(f"nothing to change: give one of {options}.")
    if any(changes.get(each.name) for each in TOPIC_LIMITS if each.loss):
        _confirm_update(session, name, changes, yes)
    return _result(session.call(lambda bus: _update(bus, name, changes, session.timeout)))


@command(app, "compact")
def compact(session: Session, name: Topic) -> Result:
    """Compact a topic now, instead of waiting for the brokers."""
    from holdfast.cli.actions import compacting

    done = session.call(lambda bus: compacting.compact(bus, name, session.timeout))
    keyless = f"records without a key are never compacted; this pass found {done.keyless:,} new ones"
    return Result(
        {"topic": name, "removed": done.removed, "keyless": done.keyless},
        f"removed {counted(done.removed, 'record')} from {name}",
        Note(keyless) if done.keyless else None,
    )


@command(app, "delete")
def delete(session: Session, name: Topic, yes: Yes = False) -> Result:
    """Delete a topic, its records, and all groups' positions in it."""
    from holdfast.operations.counts import of_topic_deletion

    async def count(bus: Client) -> str:
        await _note_affected_groups(bus, name, session.timeout)
        return await of_topic_deletion(bus, name)

    def check_and_count() -> str:
        if topic := _look_up(session, name):
            protection.check_deletion(name, topic)
        return counting(session, count)()

    what = f"{name} with all its records"
    confirm(yes, f"this deletes {what}", f"Delete {what}?", "nothing was deleted", count=check_and_count)
    session.call(lambda bus: bus.delete_topic(name, timeout=session.timeout))
    return Result({"deleted": name}, f"deleted {name}")


def _confirm_update(session: Session, name: str, changes: dict[str, Any], yes: bool) -> None:
    """Say which records new limits delete, and ask if there are any."""
    from holdfast.operations.counts import UNCOUNTED, of_earlier_compaction, of_topic_change

    sooner = ""
    if topic := _look_up(session, name):
        protection.check_change(name, topic, changes)
        sooner = of_earlier_compaction(topic, changes)
    lost = counting(session, lambda bus: of_topic_change(bus, name, changes))()
    if effect := ", and ".join(filter(None, (lost, sooner))):
        question, otherwise = f"Change topic {name}?", "nothing was changed"
        passes = not lost or lost.startswith(UNCOUNTED)
        confirm(yes, f"this {effect}", question, otherwise, count=lambda: effect, scripts_pass=passes)


def _look_up(session: Session, name: str) -> TopicInfo | None:
    """Read a topic, so that a protected one is refused before a loss is announced."""
    try:
        return session.call(lambda bus: bus.topic(name, timeout=session.timeout))
    except HoldfastError:
        return None  # The change itself reports the error, and the brokers check the protection anyway.


async def _note_affected_groups(bus: Client, topic: str, timeout: float) -> None:
    """Name the groups that the deletion of the topic affects."""
    defined = [
        (group.name, group.definition) for group in await bus.groups(timeout=timeout) if group.definition
    ]
    readers = [name for name, definition in defined if topic in definition.topics]
    dead_lettering = [name for name, definition in defined if topic == definition.dead_letter]
    if readers:
        note(f"read by {_name_groups(readers)}")
    if dead_lettering:
        note(
            f"dead letters of {_name_groups(dead_lettering)} go to this topic; without it, they are parked "
            "(see `holdfast group retries`)"
        )
    await _warn_of_unmoved_groups(bus, topic)


async def _warn_of_unmoved_groups(bus: Client, topic: str) -> None:
    from holdfast.operations.repartition.start import find_route
    from holdfast.operations.repartition.status import unmoved_groups

    try:
        new = (await find_route(bus, topic)).to
        groups = await unmoved_groups(bus, topic)
    except FailedPreconditionError, PermissionDeniedError, UnknownTopicError:
        return  # No repartitioning is visible. The deletion itself reports a missing topic or grant.
    if groups:
        note(
            f"warning: {_name_groups(groups)} must still move to {new}, which is impossible once {topic} is "
            f"deleted; first run: {shell.command('repartition move', topic, groups[0])}"
        )


def _name_groups(groups: list[str]) -> str:
    """Name the first five groups, and count the rest."""
    more = f" and {len(groups) - 5} more" if len(groups) > 5 else ""
    return f"{'group' if len(groups) == 1 else 'groups'} {', '.join(groups[:5])}{more}"


async def _note_unknown_groups(bus: Client, settings: dict[str, Any]) -> None:
    from holdfast.cli.actions.unknown_group import note_unknown_group

    for limit in settings.get("backlog") or ():
        await note_unknown_group(bus, limit.group)


async def _update(bus: Client, name: str, changes: dict[str, Any], timeout: float) -> TopicInfo:
    await _note_unknown_groups(bus, changes)
    before = await bus.topic(name, timeout=timeout)
    topic = await bus.change_topic(name, timeout=timeout, **changes)
    dropped = sorted({limit.group for limit in before.backlog} - {limit.group for limit in topic.backlog})
    if dropped:
        note(f"removed the backlog limit of {_name_groups(dropped)}: --backlog replaces the whole list")
    return topic


def _as_dict(topic: TopicInfo) -> dict[str, Any]:
    # A limit that is not set is null, not 0.
    found: dict[str, Any] = {
        "name": topic.name,
        **{name: getattr(topic, name) or None for name in TOPIC_SETTINGS},
        "protected": topic.protected,
        "backlog": limits_as_dicts(topic) or None,
        "created_at": topic.created_at.isoformat(),
    }
    if topic.partition_info:
        found["partition_info"] = [
            attributes(each, "partition start_offset end_offset bytes records")
            for each in topic.partition_info
        ]
    return found


def _result(topic: TopicInfo) -> Result:
    return Result(_as_dict(topic), _describe(topic))


def _describe(topic: TopicInfo) -> Iterator[Text]:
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
            yield Note("retention removes the records before they are old enough for the archive")
    if topic.idempotency_ttl_ms:
        kept += f"; idempotency keys are remembered for {human_duration(topic.idempotency_ttl_ms)}"
    if topic.priority != "normal":
        kept += f"; priority {topic.priority}"
    if topic.protected:
        kept += "; protected"
    if topic.reply_group:
        kept += f"; has the replies of group {topic.reply_group}"
    yield f"{topic.name}: {topic.partitions} {many}; {kept}"
    yield from describe_limits(topic)
    if topic.partition_info:
        rows = [
            [p.partition, p.start_offset, p.end_offset, p.records, human_bytes(p.bytes)]
            for p in topic.partition_info
        ]
        yield Table(["PARTITION", "START", "END", "RECORDS", "SIZE"], rows)
