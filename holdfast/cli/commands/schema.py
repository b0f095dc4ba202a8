"""Defines ``holdfast schema``, which sets a topic's schema and checks the stored records."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

import holdfast
from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.loading import load_object
from holdfast.cli.framework.options import Yes
from holdfast.cli.framework.times import parse_position
from holdfast.cli.output.printing import note
from holdfast.cli.output.results import Note, Result, Table, Text
from holdfast.errors import FailedPreconditionError

app = typer.Typer(no_args_is_help=True, help="Keep invalid records out of a topic.")

Topic = Annotated[str, typer.Argument(metavar="TOPIC", help="The topic's name.")]
_SCHEMA_HELP = "A Python type as module:attribute, or a JSON Schema in a JSON or YAML file."


@command(app, "set")
def set_schema(
    session: Session,
    topic: Topic,
    schema: Annotated[str, typer.Argument(metavar="SCHEMA", help=_SCHEMA_HELP)],
    mode: Annotated[
        Literal["enforce", "warn"],
        typer.Option("--mode", case_sensitive=False, help="Refuse invalid records, or store and count them."),
    ] = "enforce",
    force: Annotated[bool, typer.Option("--force", help="Accept a change that may break readers.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check the change, but store nothing.")] = False,
) -> Result:
    """Set or change a topic's schema. The brokers then check each new record.

    Example: holdfast schema set orders app:Event
    """
    loaded = _load(schema)
    info = session.call(
        lambda bus: bus.set_schema(
            topic, loaded, mode=mode, force=force, dry_run=dry_run, timeout=session.timeout
        )
    )
    from holdfast.operations.undeclared_fields import after_schema

    for warning in (undeclared := session.call(lambda bus: after_schema(bus, topic, info.document))):
        note(f"warning: {warning}")
    prefix = "nothing was changed; this would be the " if dry_run else ""
    facts = {"dry_run": dry_run, "warnings": [*info.warnings, *undeclared]}
    return Result(_as_dict(info) | facts, prefix + _summary(info))


@command(app, "show")
def show(
    session: Session,
    topic: Topic,
    version: Annotated[
        int | None,
        typer.Option("--version", min=1, metavar="N", help="The version to show. Default: the latest."),
    ] = None,
) -> Result:
    """Print a topic's JSON Schema. Its version and violations go to standard error."""
    info = session.call(lambda bus: bus.schema(topic, version, timeout=session.timeout))
    if info is None:
        raise FailedPreconditionError(
            f"topic {topic!r} has no schema" + (f" of version {version}" if version else "")
        )
    notes = [_summary(info), *info.warnings]
    if info.violations:
        last = info.last_violation and f"; the last: {info.last_violation}"
        notes.append(f"violations: {info.violations:,}{last}")
    document = json.dumps(info.document, indent=2)
    return Result(_as_dict(info), lambda: print(document, flush=True), map(Note, notes))


@command(app, "check")
def check(
    session: Session,
    topic: Topic,
    schema: Annotated[
        str | None,
        typer.Argument(
            metavar="SCHEMA",
            help=f"{_SCHEMA_HELP} You may also name a decoding function. Default: the topic's schema.",
        ),
    ] = None,
    start: Annotated[
        str, typer.Option("--from", metavar="POSITION", help="Where to start: an offset, a cut or a time.")
    ] = "earliest",
    where: Annotated[
        str | None, typer.Option("--where", metavar="CONDITION", help="Check only matching records.")
    ] = None,
) -> Result:
    """Decode the stored records as a handler would. The exit status is 1 if any fails.

    Example: holdfast schema check orders app:Event
    """
    position = parse_position(start, "--from", quiet=True)
    loaded = None if schema is None else _load(schema)
    report = session.call(
        lambda bus: bus.check_schema(topic, loaded, start=position, where=where, timeout=session.timeout)
    )
    return Result(
        asdict(report) | {"ok": report.ok}, _describe_check(topic, report), exit_code=0 if report.ok else 1
    )


def _describe_check(topic: str, report: holdfast.SchemaReport) -> Iterator[Text]:
    deletions = f"; deletions skipped: {report.deletions:,}" if report.deletions else ""
    yield f"records of {topic}: {report.checked:,} checked, {report.failed:,} failed{deletions}"
    if rows := [(each.records, each.partition, each.offset, each.error) for each in report.problems]:
        yield Table(["RECORDS", "PARTITION", "FIRST OFFSET", "ERROR"], rows)
    if unlisted := report.failed - sum(each.records for each in report.problems):
        yield f"records with other errors: {unlisted:,}"
    if report.ignored:
        yield Table(["RECORDS", "IGNORED FIELD"], [(count, path) for path, count in report.ignored])


@command(app, "delete")
def delete(session: Session, topic: Topic, yes: Yes = False) -> Result:
    """Delete all versions of a topic's schema. The records are kept."""
    what = f"all versions of the schema of {topic}"
    confirm(yes, f"this deletes {what}", f"Delete {what}?", "nothing was deleted")
    session.call(lambda bus: bus.delete_schema(topic, timeout=session.timeout))
    return Result({"deleted": topic}, f"{topic} now takes any value")


def _load(argument: str) -> Any:
    """Return the Python object or the JSON document that an argument names."""
    from holdfast.schemas.files import SUFFIXES, read_schema

    if "://" in argument:
        raise typer.BadParameter("URLs are not fetched; save the schema in a file")
    if ":" in argument and not argument.lower().endswith(SUFFIXES):
        return load_object(argument)
    try:
        return read_schema(Path(argument))
    except OSError as error:
        raise typer.BadParameter(
            f"cannot read {argument}: {error.strerror}; name a file or module:attribute"
        ) from None
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def _summary(info: holdfast.SchemaInfo) -> str:
    from holdfast.schemas.versions import NO_RULES

    effect = "refused" if info.mode == "enforce" else "stored and counted"
    which = "only records that are not JSON" if NO_RULES in info.warnings else "invalid records"
    return f"schema of {info.topic}, version {info.version}: {which} are {effect}"


def _as_dict(info: holdfast.SchemaInfo) -> dict[str, Any]:
    return asdict(info) | {"defined_at": info.defined_at.isoformat()}
