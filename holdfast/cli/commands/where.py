"""Defines ``holdfast where``, which shows what happened to a record in each group."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from holdfast.cli.framework.arguments import original_bytes
from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.times import parse_position
from holdfast.cli.output.printing import Verbatim, attributes, note, shown_time
from holdfast.cli.output.progress import ProgressBar
from holdfast.cli.output.results import Result, Table, Text, wants_json
from holdfast.common.group_position import list_topics
from holdfast.errors import DeadlineExceededError, HoldfastError, PermissionDeniedError, UnauthenticatedError
from holdfast.text import shell
from holdfast.text.places import Place, format_place, parse_place
from holdfast.text.plain_text import preview, readable

if TYPE_CHECKING:
    import holdfast

#: The command shows at most this many events of one key or trace.
_MAX_EVENTS = 20
_PRINTED_TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")
#: A value is cut to this many characters.
_VALUE_LENGTH = 1_000


class Event(NamedTuple):
    """Holds what is shown of one record.

    Attributes:
        record: the record, or why it cannot be read. It is None if the record has been removed.
        errors: the last error in each group.
    """

    found: holdfast.FoundRecord
    record: holdfast.Record | holdfast.HoldfastError | None
    errors: dict[str, str]


@command()
def where(
    session: Session,
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[PLACE]",
            help="The record as logs and commands print it, in quotes: 'orders[0]@17'. "
            "`orders 0 17` works too. With --key, --trace or --idempotency-key, give only the topic. "
            "--key without a topic shows one timeline of the key across all topics that you may read.",
        ),
    ] = None,
    key: Annotated[
        str | None, typer.Option("--key", metavar="KEY", help="Find the records with this key.")
    ] = None,
    trace: Annotated[
        str | None,
        typer.Option("--trace", metavar="ID", help="Find the records that were published in this trace."),
    ] = None,
    idempotency_key: Annotated[
        str | None,
        typer.Option("--idempotency-key", metavar="KEY", help="Find the record with this idempotency key."),
    ] = None,
    since: Annotated[
        str, typer.Option("--since", metavar="POSITION", help="Where the search for --key or --trace starts.")
    ] = "1h",
) -> Result:
    """Show what happened to a record in each group and route.

    The output has the record's time, key and value, and each group's state and last error. For example, a
    record can be waiting, failed, done, dead or copied. A search by --key also shows delayed records. If a
    search cannot finish, and has found nothing or only delayed records, the command exits with 1.

    Example: holdfast where orders --key ada --since 7d
    Example: holdfast where 'orders[0]@17'
    """
    from holdfast.operations.delayed_of_key import DelayedOfKey, delayed_of_key
    from holdfast.operations.timeline import key_timeline

    words = words or []
    searches = sum(each is not None for each in (key, trace, idempotency_key))
    if searches > 1 or (searches and (len(words) > 1 or "@" in "".join(words))) or not (words or key):
        raise typer.BadParameter(
            "give a place, or --key, or a topic with one of --key, --trace and --idempotency-key."
        )
    topic, partition, offset = ("".join(words), 0, 0) if searches else _parse_place(words)
    begin = parse_position(since, "--since", quiet=True)
    key_bytes = original_bytes(key)
    unfinished: list[str] = []
    delayed = DelayedOfKey([], "", [])

    async def find(bus: holdfast.Client) -> list[holdfast.FoundRecord]:
        nonlocal delayed
        if key_bytes and not words:
            with ProgressBar("search") as bar:
                timeline = await key_timeline(bus, key_bytes, begin, session.timeout, bar.update)
            note(f"found since {since}: {timeline.coverage}")
            unfinished.extend(timeline.unfinished)
            delayed = timeline.delayed
            return [await bus.find_record(*each[1:], timeout=session.timeout) for each in timeline.entries]
        if not searches or idempotency_key is not None:
            one = await bus.find_record(
                topic, partition, offset, idempotency_key=idempotency_key, timeout=session.timeout
            )
            return [one] if wants_json() else await _with_copies(bus, [one], session.timeout)
        if key_bytes:
            delayed = await delayed_of_key(bus, key_bytes, [topic], session.timeout)
        with ProgressBar("search") as bar:
            found = await bus.find_records(
                topic,
                key=key_bytes,
                trace_id=trace,
                start=begin,
                limit=_MAX_EVENTS,
                timeout=session.timeout,
                on_progress=bar.update,
            )
        if len(found) == _MAX_EVENTS:
            note(f"the search ended after {_MAX_EVENTS} records; Client.find_records(limit=…) finds more")
        elif found and since != "earliest" and not wants_json():
            note(f"the search began at --since {since}; give an earlier time to search further back")
        return found if wants_json() else await _with_copies(bus, found, session.timeout)

    async def look(bus: holdfast.Client) -> list[Event]:
        return [await _read_event(bus, each, session.timeout) for each in await find(bus)]

    found = session.call(look)
    if delayed.caveat:
        note(delayed.caveat)
    unknown_in = [] if found else unfinished or delayed.unfinished
    if wants_json() or unknown_in:
        # Scripts expect each item of the JSON to have an offset, which a delayed record lacks.
        for each in delayed.records:
            note(_due(each))
    if unknown_in:
        raise _unknown(unknown_in, key, since)
    if not found and not delayed.records:
        note(f"no such record in {topic or 'any topic'} since {since}; use --since to search further back")
    return Result(
        [_as_dict(each) for each in found], [*map(_describe, found), *map(_describe_delayed, delayed.records)]
    )


def _unknown(unfinished: list[str], key: str | None, since: str) -> DeadlineExceededError:
    """Return the error for a search that has found no stored record, but has not read all topics."""
    narrower = shell.command("where", unfinished[0], key=key, since=since)
    return DeadlineExceededError(
        "it is not known whether the key has records, because the search has not finished in "
        f"{list_topics(unfinished)}. Remove the cause, or search one topic at a time, as in `{narrower}`"
    )


async def _with_copies(
    bus: holdfast.Client, events: list[holdfast.FoundRecord], timeout: float
) -> list[holdfast.FoundRecord]:
    """List events, their redriven and routed copies, and the copies of these."""
    found = list(events)
    seen = {(each.topic, each.partition, each.offset) for each in found}
    for event in found:  # The loop also visits the copies that it appends.
        copies = [each.copy for each in event.routes if each.stage == "copied"]
        for place in (*(each.redriven_as for each in event.groups), *copies):
            if place is not None and place not in seen and len(found) < len(events) + _MAX_EVENTS:
                seen.add(place)
                # Skip a copy that the caller may not read. The line about the route still names that copy.
                with suppress(PermissionDeniedError, UnauthenticatedError):
                    found.append(await bus.find_record(*place, timeout=timeout))
    return found


async def _read_event(bus: holdfast.Client, found: holdfast.FoundRecord, timeout: float) -> Event:
    from holdfast.operations.records import last_errors, read_one

    errors = await last_errors(bus, found, timeout)
    if found.appended_at is None:
        return Event(found, None, errors)
    try:
        return Event(found, await read_one(bus, found.topic, found.partition, found.offset, timeout), errors)
    except HoldfastError as error:
        return Event(found, error, errors)


def _describe(event: Event) -> Iterator[Text]:
    found, record, errors = event
    appended = (
        "removed by retention, compaction, an erase, a withdrawal or a loss in the archive"
        if found.appended_at is None
        else shown_time(found.appended_at)
    )
    origin = (
        f"  copied by route {found.routed_by} from {format_place(*found.routed_from)}"
        if found.routed_from
        else ""
    )
    yield f"{format_place(found.topic, found.partition, found.offset)}  {appended}{origin}"
    if isinstance(record, Exception):
        yield f"the value cannot be read: {record}"
    elif record is not None:
        key = "no key" if record.key is None else f"key {preview(record.key)}"
        yield Verbatim(f"{key}  event time {shown_time(record.timestamp)}")
        yield from _describe_value(record.value)
    if found.groups:
        yield Table(
            ["GROUP", "STATE", "DETAILS"],
            [[each.group, _stage(each), _details(each, errors.get(each.group))] for each in found.groups],
        )
    else:
        yield "no group that you may see reads it"
    if found.routes:
        rows = [[each.route, each.stage, _route_details(each)] for each in found.routes]
        yield Table(["ROUTE", "RESULT", "DETAILS"], rows)


def _due(delayed: holdfast.Delayed) -> str:
    return f"{delayed.topic}  delayed until {shown_time(delayed.due_at)}, under the name {delayed.name}"


def _describe_delayed(delayed: holdfast.Delayed) -> Iterator[Text]:
    yield _due(delayed)
    yield from _describe_value(delayed.value)


def _describe_value(value: bytes) -> Iterator[Text]:
    from holdfast.text.task_calls import task_in

    if task := task_in(value):
        yield Verbatim(f"task\t{task.in_words()}")
    yield Verbatim(f"value\t{preview(value, _VALUE_LENGTH)}")


def _route_details(each: holdfast.RecordInRoute) -> str:
    what = "copy" if each.stage == "copied" else "dead letter"
    return "; ".join(filter(None, (each.detail, each.copy and f"its {what} is {format_place(*each.copy)}")))


def _parse_place(words: list[str]) -> Place:
    """Parse a place. The time that `where` and `replay` print after a place may be pasted with it."""
    if len(words) == 2 and _PRINTED_TIME.fullmatch(words[1]):
        words = words[:1]
    try:
        return parse_place(" ".join(words))
    except ValueError as error:
        raise typer.BadParameter(
            f"{error}; or give a topic with --key, --trace or --idempotency-key."
        ) from None


def _stage(each: holdfast.RecordInGroup) -> str:
    return each.outcome if each.redriven_as is None else "redriven"


def _details(each: holdfast.RecordInGroup, error: str | None) -> str:
    parts = []
    if each.member:
        parts.append(f"{readable(each.member.encode())} holds it, and may not have begun it")
    retry = each.retry
    if retry is not None:
        since = {0: "since", 1: "failed once at"}.get(retry.attempts, f"failed {retry.attempts} times since")
        parts.append(f"{since} {shown_time(retry.first_failed_at)}")
        if retry.due_at is not None:
            parts.append(f"due {shown_time(retry.due_at)}")
    if each.dead_letter is not None:
        if each.filter_error:
            parts.append(f"the filter failed: {each.filter_error}")
        parts.append(f"its dead letter is {format_place(*each.dead_letter)}")
    if each.redriven_as is not None:
        parts.append(f"its copy is {format_place(*each.redriven_as)}")
    elif each.taken_off:
        parts.append(
            f"that letter was redriven or discarded ({each.caveat or 'no copy found in this topic'})"
        )
    elif each.caveat is not None:
        parts.append(each.caveat_in_words)
    if error:
        parts.append(readable(error.encode()))
    return "; ".join(parts)


def _as_dict(event: Event) -> dict[str, Any]:
    from holdfast.cli.output.groups import retry_dict
    from holdfast.text.record_json import as_row

    found, record, errors = event
    return {
        **attributes(found, "topic partition offset appended_at"),
        "groups": [
            {
                **attributes(each, "group stage member"),
                "retry": None if each.retry is None else retry_dict(each.retry),
                **attributes(each, "dead_letter taken_off redriven_as caveat outcome filter_error"),
                "last_error": errors.get(each.group),
            }
            for each in found.groups
        ],
        **attributes(found, "routes routed_by routed_from"),
        "record": None if record is None or isinstance(record, Exception) else as_row(record),
        "record_error": str(record) if isinstance(record, Exception) else None,
    }
