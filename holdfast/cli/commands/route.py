"""Defines ``holdfast route``, which has the brokers copy matching records into another topic."""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from holdfast.cli.commands.publish import parse_header
from holdfast.cli.framework.arguments import ValuesCommand, original_bytes
from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import check_given, confirm, counting
from holdfast.cli.framework.options import TimeBasis, Topic, Yes
from holdfast.cli.framework.times import parse_group_position
from holdfast.cli.output.printing import Verbatim, note, quoting, shown_time
from holdfast.cli.output.progress import ProgressBar
from holdfast.cli.output.results import Result, Table
from holdfast.settings.groups import ROUTE_ERRORS
from holdfast.text.places import format_place
from holdfast.text.plain_text import readable
from holdfast.text.record_json import text_or_base64
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    import holdfast

app = typer.Typer(no_args_is_help=True, help="Copy the records that match a condition into another topic.")

_LATE = ", which will follow newer records of their keys, with the header holdfast-late"

Name = Annotated[str, typer.Argument(metavar="ROUTE", help="The name of the route.")]
Where = Annotated[
    str | None,
    typer.Option(
        "--where",
        metavar="EXPR",
        help="The condition that a record must match, such as 'json.cents >= 10000'.",
    ),
]
NewKey = Annotated[
    str | None,
    typer.Option(
        "--new-key", metavar="EXPR", help="An expression for the key of the copy, such as json.customer."
    ),
]


@command(app, "set")
def set_route(
    session: Session,
    name: Name,
    to: Annotated[str, typer.Option("--to", metavar="TOPIC", help="The target topic, which must exist.")],
    topics: Annotated[
        list[str] | None,
        typer.Option("--topic", "-t", metavar="TOPIC", help="A source topic. May be repeated."),
    ] = None,
    patterns: Annotated[
        list[str] | None,
        typer.Option(
            "--pattern",
            metavar="PATTERN",
            help="A pattern for source topics, with * and ?. It also matches topics that are created later.",
        ),
    ] = None,
    exclude: Annotated[
        list[str] | None,
        typer.Option(
            "--exclude", metavar="PATTERN", help="Topics that the patterns leave out. May be repeated."
        ),
    ] = None,
    where: Where = None,
    new_key: NewKey = None,
    start: Annotated[
        str,
        typer.Option(
            "--start",
            metavar="POSITION",
            help="Where a new route starts: earliest, latest, a cut, a printed position, a time, an offset.",
        ),
    ] = "latest",
    time_basis: TimeBasis = None,
    dead_letter: Annotated[
        str | None,
        typer.Option(
            "--dead-letter", metavar="TOPIC", help="The topic for records that cause an error in the route."
        ),
    ] = None,
    on_filter_error: Annotated[
        Literal["keep", "skip"], typer.Option(ROUTE_ERRORS.option, help=ROUTE_ERRORS.help)
    ] = "keep",
    yes: Yes = False,
) -> Result:
    """Create a route, or replace its whole definition.

    In a terminal, the command asks before it changes the filter of an existing route.

    Example: holdfast route set big --topic orders --to big
    """
    sources = [*(topics or ()), *(patterns or ())]
    if not sources:
        raise typer.BadParameter("name the sources with --topic or --pattern.")
    _check_expressions(where, new_key)
    begin = parse_group_position(start, "--start")
    condition = None if (where or "").lower() == "none" else where
    from holdfast.operations.counts import of_route_filter

    if effect := counting(session, lambda bus: of_route_filter(bus, name, condition or ""))():
        question = f"Change the filter of route {name}?"
        confirm(yes, "", question, "nothing was changed", count=lambda: effect, scripts_pass=True)
    from holdfast.operations.repair_advice import advise_repair
    from holdfast.operations.route_commands import dropped_dead_letter, find_definition

    former = session.call(lambda bus: find_definition(bus, name, session.timeout))
    route = session.call(
        lambda bus: bus.set_route(
            name,
            sources,
            to=to,
            where=condition,
            new_key=new_key,
            start=begin,
            time_basis=time_basis,
            dead_letter=dead_letter,
            exclude=exclude or (),
            on_filter_error=on_filter_error,
            timeout=session.timeout,
        )
    )
    from holdfast.operations.undeclared_fields import after_change

    undeclared = session.call(lambda bus: after_change(bus, route))
    for warning in filter(None, (dropped_dead_letter(former, route), *undeclared)):
        note(f"warning: {warning}")
    notes = []
    if former is not None and (former.where or "").strip() != (condition or "").strip():
        notes.append(session.call(lambda bus: advise_repair(bus, name, is_replaced=True)))
    return Result(route, _describe(route), notes=notes)


@command(app, "describe")
def describe(session: Session, name: Name) -> Result:
    """Show a route's definition, state, lag and counters."""
    route = session.call(lambda bus: bus.route(name, timeout=session.timeout))
    return Result(route, _describe(route))


@command(app, "wait", timeout=60.0)
def wait(session: Session, name: Name) -> Result:
    """Wait until a route has processed every record published so far."""
    route = session.call(lambda bus: bus.wait_for_route(name, timeout=session.timeout))
    return Result(route, f"route {name} has caught up: {_counts(route)}")


@command(app, "list")
def list_routes(session: Session) -> Result:
    """List the routes."""
    routes = session.call(lambda bus: bus.routes(timeout=session.timeout))
    columns = ["ROUTE", "FROM", "TO", "STATE", "LAG", "ROUTED", "ERRORS", "MISSED", "SET BY", "WHERE"]
    rows = [
        [
            *(each.name, _sources(each), each.to, each.state),
            *(each.lag, each.routed, each.errors, each.missed),
            *(each.defined_by, each.where or ""),
        ]
        for each in routes
    ]
    empty = "no routes; set one: holdfast route set ROUTE --topic TOPIC --to TOPIC --where EXPR"
    return Result({"routes": routes}, Table(columns, rows, empty))


@command(app, "seek")
def seek(
    session: Session,
    name: Name,
    to: Annotated[
        str,
        typer.Option(
            "--to",
            metavar="POSITION",
            help="The new position: earliest, latest, a cut, a printed position, a time or an offset.",
        ),
    ],
    partitions: Annotated[
        list[int] | None,
        typer.Option(
            "--partition", min=0, metavar="N", help="Move only this partition, to an offset. May be repeated."
        ),
    ] = None,
    time_basis: TimeBasis = None,
    yes: Yes = False,
) -> None:
    """Move a route's position.

    The route copies all matches from there on, including those that it has copied before. After
    a wrong condition, use `holdfast route repair`.
    """
    position = parse_group_position(to, "--to")
    where = "every partition"
    offsets: dict[int, int] = {}
    if partitions:
        if not isinstance(position, int):
            raise typer.BadParameter("it needs an offset as --to.", param_hint="'--partition'")
        offsets, where = dict.fromkeys(partitions, position), f"partition {', '.join(map(str, partitions))}"
    effect = f"route {name} will copy all matches from {to} on in {where}"
    effect += ", including those that it has copied before"
    from holdfast.operations.counts import of_route_seek

    count = counting(session, lambda bus: of_route_seek(bus, name, position, partitions or (), time_basis))
    confirm(yes, effect, f"The {effect}. Move it?", "nothing was moved", count=count)
    route = session.call(
        lambda bus: bus.seek_route(name, offsets or position, time_basis=time_basis, timeout=session.timeout)
    )
    Result(route, f"moved {name}; it has {route.lag:,} records to read").print()
    if route.errors and route.dead_letter:
        note(
            f"earlier dead letters stay in {route.dead_letter}; discard those whose records the route reads "
            "again, because a redrive would copy these records twice"
        )


@command(app, "skip")
def skip(
    session: Session,
    name: Name,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="The topic of the record.")],
    partition: Annotated[int, typer.Argument(min=0, metavar="PARTITION", help="Its partition.")],
    offset: Annotated[int, typer.Argument(min=0, metavar="OFFSET", help="Its offset.")],
) -> Result:
    """Move a route past the record at which it waits, without copying the record.

    `holdfast route describe` prints this command for that record. A later `holdfast route repair`
    can still copy it.
    """
    route = session.call(
        lambda bus: bus.skip_in_route(name, topic, partition, offset, timeout=session.timeout)
    )
    return Result(route, f"route {name} is past {format_place(topic, partition, offset)}")


@command(app, "repair", timeout=30.0)
def repair(
    session: Session,
    name: Name,
    start: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="POSITION",
            help="Where the mistake began: earliest, an append time, a cut, a printed position or an offset.",
        ),
    ],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only count the records.")] = False,
    yes: Yes = False,
) -> Result:
    """Copy the matching records that a route's target lacks, and none twice.

    Correct the route first. It is safe to interrupt or repeat the command.

    Example: holdfast route repair big --from 2h
    """
    position = parse_group_position(start, "--from")

    def run(*, counts: bool) -> holdfast.RouteRepair:
        with ProgressBar("counting" if counts else "repairing") as bar:
            return session.call(
                lambda bus: bus.repair_route(
                    name,
                    position,
                    dry_run=counts,
                    on_progress=lambda found: bar.update(found.read, found.total),
                    timeout=session.timeout,
                )
            )

    def preview() -> str:
        return "; ".join(_repair_lines(run(counts=True), "copies", _LATE))

    if dry_run:
        found = run(counts=True)
        return Result(found, _repair_lines(found, "would copy", _LATE))
    effect = f"this copies the records that the target of route {name} lacks"
    confirm(yes, effect, f"Repair route {name}?", "nothing was copied", count=preview)
    found = run(counts=False)
    return Result(found, _repair_lines(found, "copied", ""))


@command(app, "delete")
def delete(session: Session, name: Name, yes: Yes = False) -> Result:
    """Delete a route and its position. The copied records are kept."""
    from holdfast.operations.counts import of_route_deletion

    what, count = (
        f"route {name} with its position",
        counting(session, lambda bus: of_route_deletion(bus, name)),
    )
    confirm(yes, f"this deletes {what}", f"Delete {what}?", "nothing was deleted", count=count)
    session.call(lambda bus: bus.delete_route(name, timeout=session.timeout))
    return Result({"deleted": name}, f"deleted {name}")


@command(app, "explain", cls=ValuesCommand)
def explain(
    session: Session,
    topic: Topic,
    value: Annotated[str, typer.Argument(metavar="VALUE", help="The value of the sample record.")],
    key: Annotated[
        str | None, typer.Option("--key", "-k", metavar="KEY", help="The key of the sample record.")
    ] = None,
    headers: Annotated[
        list[str] | None,
        typer.Option(
            "--header", "-H", metavar="NAME=VALUE", help="A header of the sample record. May be repeated."
        ),
    ] = None,
) -> Result:
    """Show where the routes would copy a sample record, and why.

    The command publishes nothing.
    """
    pairs = [parse_header(text) for text in headers or ()]
    content, key_bytes = original_bytes(value), original_bytes(key or "")
    verdicts = session.call(
        lambda bus: bus.explain_routes(topic, content, key_bytes, headers=pairs, timeout=session.timeout)
    )
    rows = [
        [each.route, each.topic, _outcome(each), each.to or "", readable(each.key or b""), _why(each)]
        for each in verdicts
    ]
    table = Table(["ROUTE", "FROM", "RESULT", "TO", "KEY", "WHY"], rows, f"no route reads {topic}")
    return Result({"routes": list(map(_verdict_dict, verdicts))}, table)


@command(app, "test", timeout=60.0)
def try_route(
    session: Session,
    topic: Topic,
    where: Where = None,
    new_key: NewKey = None,
    last: Annotated[
        int,
        typer.Option(
            "--last", min=1, max=1_000_000, metavar="N", help="The number of recent records to test."
        ),
    ] = 10_000,
) -> Result:
    """Test a condition on the latest records of a topic.

    The command publishes nothing.
    """
    if where is None and new_key is None:
        raise typer.BadParameter("nothing to try: give --where or --new-key.")
    _check_expressions(where, new_key)
    trial = session.call(
        lambda bus: bus.test_route(topic, where=where, new_key=new_key, last=last, timeout=session.timeout)
    )
    total = trial.matches + trial.others + trial.errors
    counts = f"{trial.matches:,} match, {trial.others:,} do not, {trial.errors:,} give an error"
    return Result(
        trial, f"{total:,} records: {counts}", (Verbatim(f"  {example}") for example in trial.examples)
    )


def _check_expressions(where: str | None, new_key: str | None) -> None:
    check_given(where, "--where", "all records")
    check_given(new_key, "--new-key", "the same key")


def _describe(route: holdfast.RouteInfo) -> list[str]:
    from holdfast.operations.findings import has_present_error, way_to_failed_records

    facts = {
        "route": f"{route.name}, version {route.version}, "
        f"set by {route.defined_by} at {shown_time(route.defined_at)}",
        "from": _sources(route),
        "to": route.to,
        "where": route.where,
        "new key": route.new_key,
        "dead letter": route.dead_letter,
        "on error": "" if route.dead_letter or route.on_filter_error == "keep" else "skip the record",
        "state": f"{route.state}: {route.reason}" if route.reason else route.state,
        "records": f"{_counts(route)}, lag {route.lag:,}",
        "last error": route.last_error,
        "error time": shown_time(route.last_error_at) if route.last_error_at else "",
        "to recover": way_to_failed_records(route) if has_present_error(route) else "",
    }
    return [quoting(f"{label:<13}{text}", route.last_error) for label, text in facts.items() if text]


def _repair_lines(found: holdfast.RouteRepair, verb: str, warning: str) -> list[str]:
    others = {
        "already in the target, with the keys that they got then": found.present,
        "left to `holdfast dead-letter redrive`": found.dead_letters,
        "left out, because their keys were erased": found.erased,
        "gone from the sources, at most": found.missed,
        f"left out after an error, such as {found.last_error}": found.errors,
    }
    first = f"{verb} {counted(found.copied, 'record')}{warning if found.copied else ''}"
    if found.undoes_withdrawal:
        from holdfast.common.withdrawals import WITHDRAWN_RETURN

        first += f"; {WITHDRAWN_RETURN}"
    lines = (f"{count:,} {text}" for text, count in others.items() if count)
    return [first, *(quoting(line, found.last_error) for line in lines)]


def _counts(route: holdfast.RouteInfo) -> str:
    return f"{route.routed:,} routed, {route.errors:,} errors, {route.missed:,} missed"


def _outcome(verdict: holdfast.RouteVerdict) -> str:
    return "match" if verdict.matches else "error" if verdict.error else "no match"


def _why(verdict: holdfast.RouteVerdict) -> str:
    if verdict.error or verdict.where is None:
        return verdict.error or "the route has no condition"
    return f"{verdict.where} is {'true' if verdict.matches else 'false'}"


def _sources(route: holdfast.RouteInfo) -> str:
    sources = ", ".join((*route.topics, *route.patterns))
    return f"{sources} except {', '.join(route.exclude)}" if route.exclude else sources


def _verdict_dict(verdict: holdfast.RouteVerdict) -> dict[str, Any]:
    found = asdict(verdict)
    key = found.pop("key")
    return found | text_or_base64("key", key)
