"""``holdfast where``: what became of an event in each group."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_position
from holdfast.text.places import Place, format_place, parse_place

if TYPE_CHECKING:
    import holdfast

#: Events of one key or trace that are shown.
_MOST = 20
_PRINTED_TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")


def where(
    words: Annotated[
        list[str],
        typer.Argument(
            metavar="PLACE",
            help="The record as logs and commands print it, in quotes: 'orders[0]@17'. "
            "`orders 0 17` works too. With --key, --trace or --idempotency-key, give only the topic.",
        ),
    ],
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
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 10.0,
    as_json: Json = False,
) -> None:
    """Show what happened to a record in each group and route.

    For example, a record can be waiting, failed, done, dead or copied.
    """
    from holdfast.cli.actions.reading import to_place
    from holdfast.cli.framework.session import with_client
    from holdfast.cli.output.printing import note, print_json

    searches = sum(each is not None for each in (key, trace, idempotency_key))
    if searches > 1 or (searches and (len(words) > 1 or "@" in words[0])):
        raise typer.BadParameter(
            "give either a place, or a topic with one of --key, --trace and --idempotency-key."
        )
    topic, partition, offset = (words[0], 0, 0) if searches else _parse_place(words)
    begin = to_place(parse_position(since, "--since"))

    async def look(bus: holdfast.Client) -> list[holdfast.FoundRecord]:
        if not searches or idempotency_key is not None:
            one = await bus.find_record(
                topic, partition, offset, idempotency_key=idempotency_key, timeout=timeout
            )
            return [one] if as_json else await _with_copies(bus, [one], timeout)
        found = await bus.find_records(
            topic, key=key, trace_id=trace, start=begin, limit=_MOST, timeout=timeout
        )
        if len(found) == _MOST:
            note(f"the search ended after {_MOST} records; Client.find_records(limit=…) finds more")
        return found if as_json else await _with_copies(bus, found, timeout)

    found = with_client(endpoints, look)
    if not found:
        note(f"no such record in {topic} since {since}; use --since to search further back")
    for each in found:
        if as_json:
            print_json(_as_dict(each))
        else:
            _show(each)


async def _with_copies(
    bus: holdfast.Client, events: list[holdfast.FoundRecord], timeout: float
) -> list[holdfast.FoundRecord]:
    """List events, their redriven and routed copies, and the copies of these."""
    from holdfast.errors import PermissionDeniedError, UnauthenticatedError

    found = list(events)
    seen = {(each.topic, each.partition, each.offset) for each in found}
    for event in found:  # grows meanwhile
        copies = [each.copy for each in event.routes if each.stage == "copied"]
        for place in (*(each.redriven_as for each in event.groups), *copies):
            if place is not None and place not in seen and len(found) < len(events) + _MOST:
                seen.add(place)
                # The route's line names the copy even if the caller may not read the copy's topic.
                with suppress(PermissionDeniedError, UnauthenticatedError):
                    found.append(await bus.find_record(*place, timeout=timeout))
    return found


def _show(found: holdfast.FoundRecord) -> None:
    from holdfast.cli.output.printing import print_table, say

    appended = (
        "removed by retention, compaction, an erase or a loss in the archive"
        if found.appended_at is None
        else _time(found.appended_at)
    )
    origin = (
        f"  copied by route {found.routed_by} from {format_place(*found.routed_from)}"
        if found.routed_from
        else ""
    )
    say(f"{format_place(found.topic, found.partition, found.offset)}  {appended}{origin}")
    if found.groups:
        print_table(
            ["GROUP", "STATE", "DETAILS"],
            [[each.group, _stage(each), _details(each)] for each in found.groups],
        )
    else:
        say("no group reads it")
    if found.routes:
        rows = [[each.route, each.stage, _route_details(each)] for each in found.routes]
        print_table(["ROUTE", "RESULT", "DETAILS"], rows)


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


def _details(each: holdfast.RecordInGroup) -> str:
    from holdfast.text.plain_text import readable

    parts = []
    if each.member:
        parts.append(f"{readable(each.member.encode())} works on it")
    retry = each.retry
    if retry is not None:
        since = {0: "since", 1: "failed once at"}.get(retry.attempts, f"failed {retry.attempts} times since")
        parts.append(f"{since} {_time(retry.first_failed_at)}")
        if retry.due_at is not None:
            parts.append(f"due {_time(retry.due_at)}")
        if retry.errors:
            parts.append(readable(retry.errors[-1][1].encode()))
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
    return "; ".join(parts)


def _as_dict(found: holdfast.FoundRecord) -> dict[str, Any]:
    from holdfast.cli.output.groups import retry_dict

    return {
        "topic": found.topic,
        "partition": found.partition,
        "offset": found.offset,
        "appended_at": None if found.appended_at is None else _time(found.appended_at),
        "groups": [
            {
                "group": each.group,
                "stage": each.stage,
                "member": each.member,
                "retry": None if each.retry is None else retry_dict(each.retry),
                "dead_letter": each.dead_letter,
                "taken_off": each.taken_off,
                "redriven_as": each.redriven_as,
                "caveat": each.caveat,
                "outcome": each.outcome,
                "filter_error": each.filter_error,
            }
            for each in found.groups
        ],
        "routes": [asdict(each) for each in found.routes],
        "routed_by": found.routed_by,
        "routed_from": found.routed_from,
    }


def _time(moment: Any) -> str:
    from holdfast.text.time_text import epoch_us, format_time

    return format_time(epoch_us(moment))
