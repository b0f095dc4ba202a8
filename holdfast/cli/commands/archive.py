"""``holdfast archive``: set, watch and verify the place where old records are kept."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.commands.archive_repair import NO_MARKER, forget, repair, verified
from holdfast.cli.framework.confirming import check_given, confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.output.gaps import describe_ranges
from holdfast.cli.output.printing import note, print_json, print_table, say
from holdfast.text.durations import human_duration
from holdfast.text.rounding import duration
from holdfast.text.sizes import counted, human_bytes

if TYPE_CHECKING:
    from holdfast import ArchivedTopic

app = typer.Typer(no_args_is_help=True, help="Keep old records in an object store or a shared directory.")


@app.command("set")
def set_archive(
    location: Annotated[
        str,
        typer.Argument(
            metavar="LOCATION",
            help="A URL such as s3://bucket/archive, or a directory that all brokers share.",
        ),
    ],
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over",
            help="Declare that the former cluster, or a copy of this one, is gone. This cluster then deletes "
            "the objects that it inherited, once it does not need them. Not for rehearsals.",
        ),
    ] = False,
    lost: Annotated[
        bool,
        typer.Option(
            "--lost",
            help="Declare that the present location's files are gone for good. LOCATION may then be empty.",
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Set the archive's location, and check that every broker can use it.

    The exit code is 1 if a broker cannot. The location stays set, and that broker keeps trying.
    """
    from holdfast.cli.framework.session import with_client

    if take_over:
        risk = "--take-over deletes archived records that a former or copied cluster needs if it still runs"
        confirm(yes, risk, f"{risk}. Is that cluster gone for good?", "nothing was changed")
    if lost:
        topics = with_client(endpoints, lambda bus: bus.archive_status(timeout=timeout)).topics
        records = counted(sum(each.records for each in topics), "archived record")
        risk = f"--lost leaves up to {records} unreadable until you repair or forget them"
        confirm(yes, risk, f"{risk}. Are the files gone, and not only unmounted?", "nothing was changed")
    # A mistyped URL, such as s3:/bucket, must not become a directory.
    if location.strip() and ":" not in location and not location.startswith("/"):
        location = str(Path(location).expanduser().resolve())
    found = with_client(
        endpoints,
        lambda bus: bus.set_archive(
            location, take_over=take_over, lost=lost, wait=timeout / 3, timeout=timeout
        ),
    )
    if as_json:
        print_json(asdict(found))
    elif found.unconfirmed:
        say(f"the archive is {found.location}, but {', '.join(found.unconfirmed)} cannot read it yet")
    elif found.warnings:
        say(f"the archive is {found.location}, but heed the warnings before you archive a topic")
    else:
        say(f"the archive is {found.location}, and every broker can use it")
    note("once records are archived, `holdfast backup` needs release 0.5 or later; upgrade your backup jobs")
    raise typer.Exit(1 if found.unconfirmed else 0)


@app.command("status")
def status(endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = 10.0, as_json: Json = False) -> None:
    """Show what is archived, what waits and what fails.

    The exit code is 1 if something needs a person.
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.operations.archive import of_archive

    found = with_client(endpoints, lambda bus: bus.archive_status(timeout=timeout))
    findings = list(of_archive(found))
    if as_json:
        print_json(asdict(found))
    elif not found.location:
        note("no archive yet; set one: holdfast archive set LOCATION")
    else:
        say(f"location: {found.location}")
        if found.topics:
            print_table(["TOPIC", "AFTER", "ARCHIVED", "SIZE", "WAITING"], map(_row, found.topics))
        else:
            note("no topic is archived; choose one: holdfast topic update TOPIC --archive-after 1d")
        for line in describe_ranges(gap for topic in found.topics for gap in topic.gaps):
            say(f"gap: {line} were lost and given up")
        if found.expired_objects:
            say(f"{counted(found.expired_objects, 'expired object')} will be deleted")
    if not as_json:
        for finding in findings:
            say(f"warning: {finding.title}. {finding.advice}")
    raise typer.Exit(1 if findings else 0)


def _row(topic: ArchivedTopic) -> list[object]:
    after = human_duration(topic.archive_after_ms) if topic.archive_after_ms else "off"
    waiting = "nothing"
    if topic.waiting_records:
        waiting = f"{counted(topic.waiting_records, 'record')} for {duration(topic.waiting_seconds)}"
    return [topic.name, after, topic.records, human_bytes(topic.stored_bytes), waiting]


@app.command("unknown")
def unknown(
    prefix: Annotated[
        str | None, typer.Argument(metavar="[NAME]", help="One folder or object. Default: the whole archive.")
    ] = None,
    delete: Annotated[bool, typer.Option("--delete", help="Delete the listed objects for good.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 120.0,
    as_json: Json = False,
) -> None:
    """List the objects that this cluster does not know, or delete them.

    They come from interrupted uploads, from a former site, or from a copy of the cluster.
    """
    from holdfast.cli.framework.session import with_client

    check_given(prefix, "NAME", "the whole archive")
    found = with_client(endpoints, lambda bus: bus.unknown_archive_objects(timeout=timeout))
    names = [name for name in found if prefix is None or f"{name}/".startswith(f"{prefix.rstrip('/')}/")]
    if found and not names:
        note(f"warning: {prefix} matches none of the unknown objects, which have names such as {found[0]}")
    objects = counted(len(names), "unknown object")
    if delete or not as_json:
        for name in names:
            (note if as_json else say)(name)
    if delete and names:
        risk = f"{objects} may hold the only copy of another cluster's records, or of records for export-lost"
        confirm(yes, risk, f"{risk}. Delete for good?", "nothing was deleted")
        with_client(endpoints, lambda bus: bus.delete_unknown_archive_objects(names, timeout=timeout))
    if as_json:
        print_json({"objects": names, "deleted": delete})
    else:
        note(f"{'deleted' if delete else 'found'} {objects}")


@app.command("verify")
def verify(
    topic: Annotated[
        str,
        typer.Argument(
            metavar="[TOPIC]", help="The topic to check. Default: all topics.", show_default=False
        ),
    ] = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Have a broker download and check all archived records.

    The exit code is 1 if an object is missing or damaged. The timeout applies to each step of a few MiB.
    """
    from holdfast.operations.archive import WAYS_OUT

    report = verified(endpoints, topic, timeout)
    if as_json:
        print_json({"ok": report.ok, **asdict(report)})
    else:
        rows = [
            [it.topic, it.partition, it.start_offset, it.end_offset - 1, it.object_name]
            for it in report.damage
        ]
        if rows:
            print_table(["TOPIC", "PARTITION", "FIRST", "LAST", "MISSING OR DAMAGED OBJECT"], rows)
        verdict = (
            "all are intact" if report.ok else f"{counted(report.damaged_offsets, 'offset')} cannot be read"
        )
        say(f"checked {counted(report.records, 'archived record')}: {verdict}")
        for each in report.objects:
            if not each.damage:
                say(f"{each.name} of {each.topic} is damaged where it holds no records")
        if not report.ok:
            note(NO_MARKER if report.marker_missing else WAYS_OUT)
    raise typer.Exit(0 if report.ok else 1)


app.command("repair")(repair)
app.command("forget")(forget)
