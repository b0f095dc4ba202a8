"""``holdfast schema``: which values a topic takes, and whether a type can read the stored ones."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

import holdfast
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.loading import load_object
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_position
from holdfast.cli.output.printing import note, print_json, print_result, print_table, say
from holdfast.errors import FailedPreconditionError

app = typer.Typer(no_args_is_help=True, help="Keep invalid records out of a topic.")

Topic = Annotated[str, typer.Argument(metavar="TOPIC", help="The topic's name.")]
_SCHEMA_HELP = "A Python type as module:attribute, or a JSON Schema in a JSON or YAML file."
_TIMEOUT = 10.0


@app.command("set")
def set_schema(
    topic: Topic,
    schema: Annotated[str, typer.Argument(metavar="SCHEMA", help=_SCHEMA_HELP)],
    mode: Annotated[
        Literal["enforce", "warn"],
        typer.Option("--mode", case_sensitive=False, help="Refuse invalid records, or store and count them."),
    ] = "enforce",
    force: Annotated[bool, typer.Option("--force", help="Accept a change that may break readers.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check the change, but store nothing.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Set or change a topic's schema. The brokers then check each new record.

    Example: holdfast schema set orders app:Event
    """
    from holdfast.cli.framework.session import with_client

    loaded = _load(schema)
    info = with_client(
        endpoints,
        lambda bus: bus.set_schema(topic, loaded, mode=mode, force=force, dry_run=dry_run, timeout=timeout),
    )
    prefix = "nothing was changed; this would be the " if dry_run else ""
    print_result(prefix + _summary(info), _as_dict(info) | {"dry_run": dry_run}, as_json=as_json)


@app.command("show")
def show(
    topic: Topic,
    version: Annotated[
        int | None,
        typer.Option("--version", min=1, metavar="N", help="The version to show. Default: the latest."),
    ] = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Print a topic's JSON Schema. Its version and violations go to standard error."""
    from holdfast.cli.framework.session import with_client

    info = with_client(endpoints, lambda bus: bus.schema(topic, version, timeout=timeout))
    if info is None:
        raise FailedPreconditionError(
            f"topic {topic!r} has no schema" + (f" of version {version}" if version else "")
        )
    if as_json:
        print_json(_as_dict(info))
        return
    print(json.dumps(info.document, indent=2), flush=True)
    for line in (_summary(info), *info.warnings):
        note(line)
    if info.violations:
        note(
            f"violations: {info.violations:,}"
            + (info.last_violation and f"; the last: {info.last_violation}")
        )


@app.command("check")
def check(
    topic: Topic,
    schema: Annotated[
        str | None,
        typer.Argument(
            metavar="SCHEMA",
            help=f"{_SCHEMA_HELP} A function decodes the values. Default: the topic's schema.",
        ),
    ] = None,
    start: Annotated[
        str, typer.Option("--from", metavar="POSITION", help="Where to start: an offset, a cut or a time.")
    ] = "earliest",
    where: Annotated[
        str | None, typer.Option("--where", metavar="CONDITION", help="Check only matching records.")
    ] = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Decode the stored records as a handler would. The exit status is 1 if any fails.

    Example: holdfast schema check orders app:Event
    """
    from holdfast.cli.actions.reading import to_place
    from holdfast.cli.framework.session import with_client

    place = to_place(parse_position(start, "--from"))
    loaded = None if schema is None else _load(schema)
    report = with_client(
        endpoints, lambda bus: bus.check_schema(topic, loaded, start=place, where=where, timeout=timeout)
    )
    if as_json:
        print_json(asdict(report) | {"ok": report.ok})
    else:
        deletions = f"; deletions skipped: {report.deletions:,}" if report.deletions else ""
        say(f"records of {topic}: {report.checked:,} checked, {report.failed:,} failed{deletions}")
        if rows := [(each.records, each.partition, each.offset, each.error) for each in report.problems]:
            print_table(["RECORDS", "PARTITION", "FIRST OFFSET", "ERROR"], rows)
        if unlisted := report.failed - sum(each.records for each in report.problems):
            say(f"records with other errors: {unlisted:,}")
        if report.ignored:
            print_table(["RECORDS", "IGNORED FIELD"], [(count, path) for path, count in report.ignored])
    if not report.ok:
        raise typer.Exit(1)


@app.command("delete")
def delete(
    topic: Topic,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Delete all versions of a topic's schema. The records are kept."""
    from holdfast.cli.framework.session import with_client

    what = f"all versions of the schema of {topic}"
    confirm(yes, f"this deletes {what}", f"Delete {what}?", "nothing was deleted")
    with_client(endpoints, lambda bus: bus.delete_schema(topic, timeout=timeout))
    print_result(f"{topic} now takes any value", {"deleted": topic}, as_json=as_json)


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
    effect = "refused" if info.mode == "enforce" else "stored and counted"
    return f"schema of {info.topic}, version {info.version}: invalid records are {effect}"


def _as_dict(info: holdfast.SchemaInfo) -> dict[str, Any]:
    return asdict(info) | {"defined_at": info.defined_at.isoformat()}
