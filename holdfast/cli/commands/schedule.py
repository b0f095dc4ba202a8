"""``holdfast schedule``: publishes a record at each tick of a cron expression or an interval."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.commands.publish import parse_header
from holdfast.cli.framework.arguments import ValuesCommand, original_bytes
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_duration
from holdfast.cli.output.printing import (
    attributes,
    note,
    print_json,
    print_table,
    say,
    shown_time,
)
from holdfast.text.durations import human_duration
from holdfast.text.plain_text import readable

if TYPE_CHECKING:
    from holdfast import ScheduleInfo

app = typer.Typer(no_args_is_help=True, help="Publish a record at regular times.")

Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the schedule.")]
_TIMEOUT = 10.0


class Missed(StrEnum):
    """Lists the rules for missed ticks."""

    ONCE = "once"
    ALL = "all"
    SKIP = "skip"


@app.command("set", cls=ValuesCommand)
def set_schedule(
    name: Name,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="The name of the topic.")],
    value: Annotated[str, typer.Argument(metavar="VALUE", help="The value of every record.")],
    cron: Annotated[
        str | None,
        typer.Option(
            "--cron", metavar="EXPRESSION", help="A cron expression with five fields, such as '30 2 * * *'."
        ),
    ] = None,
    every: Annotated[
        str | None,
        typer.Option("--every", metavar="DURATION", help="A fixed interval instead of --cron, such as 1m."),
    ] = None,
    timezone: Annotated[
        str,
        typer.Option("--timezone", metavar="ZONE", help="The time zone for --cron, such as Europe/Berlin."),
    ] = "UTC",
    missed: Annotated[
        Missed,
        typer.Option(
            "--missed",
            case_sensitive=False,
            help="Which ticks to publish after an outage: the newest (once), every tick (all), or none "
            "that is a minute late (skip).",
        ),
    ] = Missed.ONCE,
    key: Annotated[
        str | None, typer.Option("--key", "-k", metavar="KEY", help="The key of every record.")
    ] = None,
    headers: Annotated[
        list[str] | None,
        typer.Option(
            "--header", "-H", metavar="NAME=VALUE", help="Add this header to every record. May be repeated."
        ),
    ] = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Create or replace a schedule.

    Example: holdfast schedule set nightly jobs report --cron '30 2 * * *'
    """
    from holdfast.cli.framework.session import with_client

    if (cron is None) == (every is None):
        raise typer.BadParameter("a schedule needs either --cron or --every.")
    options: dict[str, Any] = {
        "key": original_bytes(key),
        "headers": [parse_header(text) for text in headers or ()],
        "cron": cron,
        "every": None if every is None else parse_duration(every, "--every"),
        "timezone": timezone,
        "missed": missed.value,
    }
    content = original_bytes(value)
    info = with_client(
        endpoints, lambda bus: bus.set_schedule(name, topic, content, timeout=timeout, **options)
    )
    _report(info, as_json)


@app.command("list")
def list_schedules(
    endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """List the schedules."""
    from holdfast.cli.framework.session import with_client

    found = with_client(endpoints, lambda bus: bus.schedules(timeout=timeout))
    if as_json:
        print_json({"schedules": [_json(info) for info in found]})
    elif found:
        rows = [_facts(info) for info in found]
        print_table([column.upper() for column in rows[0]], [list(row.values()) for row in rows])
    else:
        note("no schedules; set one: holdfast schedule set NAME TOPIC VALUE --every 1m")


@app.command("describe")
def describe(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Show a schedule with its record."""
    from holdfast.cli.framework.session import with_client

    info = with_client(endpoints, lambda bus: bus.schedule(name, timeout=timeout))
    if as_json:
        print_json(_json(info))
        return
    lines = list(_facts(info).items())
    if info.value is None:
        lines.append(("record", f"hidden: you need a grant to consume {info.topic}"))
    else:
        lines += [("key", readable(info.key or b"-")), ("value", readable(info.value))]
        lines += [("header", f"{header}={readable(content)}") for header, content in info.headers]
    for label, text in lines:
        say(f"{label + ':':<12}{text}")


@app.command("pause")
def pause(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Stop the ticks of a schedule until it is resumed."""
    from holdfast.cli.framework.session import with_client

    _report(with_client(endpoints, lambda bus: bus.pause_schedule(name, timeout=timeout)), as_json)


@app.command("resume")
def resume(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Resume a paused schedule. The ticks of the pause never fire."""
    from holdfast.cli.framework.session import with_client

    _report(with_client(endpoints, lambda bus: bus.resume_schedule(name, timeout=timeout)), as_json)


@app.command("run")
def run(
    name: Name, endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """Publish a schedule's record now, in addition to its ticks."""
    from holdfast.cli.framework.session import with_client

    with_client(endpoints, lambda bus: bus.run_schedule(name, timeout=timeout))
    if as_json:
        print_json({"run": name})
    else:
        say(f"the record of schedule {name} is due now")


@app.command("delete")
def delete(
    name: Name,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Delete a schedule. The records that it published are kept."""
    from holdfast.cli.framework.session import with_client

    confirm(yes, "this deletes the schedule", f"Delete schedule {name}?", "nothing was deleted")
    with_client(endpoints, lambda bus: bus.delete_schedule(name, timeout=timeout))
    if as_json:
        print_json({"deleted": name})
    else:
        say(f"deleted schedule {name}")


def _report(info: ScheduleInfo, as_json: bool) -> None:
    if as_json:
        print_json(_json(info))
    elif info.paused:
        say(f"schedule {info.name} is paused; resume it: holdfast schedule resume {info.name}")
    else:
        say(f"schedule {info.name} publishes to {info.topic}; its next tick is at {_facts(info)['next']}")


def _facts(info: ScheduleInfo) -> dict[str, str]:
    interval = human_duration(round((info.every or 0) * 1000))
    return {
        "name": info.name,
        "topic": info.topic,
        "when": f"{info.cron} ({info.timezone})" if info.cron else f"every {interval}",
        "missed": info.missed,
        "next": "paused" if info.paused else shown_time(info.next_at),
        "last": shown_time(info.last_at) if info.last_at else "-",
        "defined by": info.defined_by,
    }


def _json(info: ScheduleInfo) -> dict[str, Any]:
    from holdfast.cli.actions.delaying import payload_json

    facts = attributes(info, "name topic cron every timezone missed defined_by paused next_at last_at")
    return facts | payload_json(info.key, info.value, info.headers)
