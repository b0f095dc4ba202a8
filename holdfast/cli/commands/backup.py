"""Defines ``holdfast backup``, which copies a running cluster, and ``holdfast restore``."""

from __future__ import annotations

import difflib
import sys
import time as clock
from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from typer.core import TyperGroup

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import Yes
from holdfast.cli.framework.times import parse_duration, parse_moment
from holdfast.cli.output.gaps import describe_ranges
from holdfast.cli.output.printing import attributes, note
from holdfast.cli.output.progress import ProgressLine
from holdfast.cli.output.results import Result, Table, Text
from holdfast.common.portability import require_broker_system
from holdfast.errors import FailedPreconditionError, HoldfastError
from holdfast.text import shell
from holdfast.text.sizes import counted, human_bytes
from holdfast.text.time_text import format_time

if TYPE_CHECKING:
    import holdfast
    from holdfast import ArchiveGap
    from holdfast.backup.pruning import Pruned
    from holdfast.backup.restoring import Restored
    from holdfast.backup_format.catalog import Catalog, Point

_TAKE = "take"
#: Pruning lists all files again, so frequent backups do not prune each time.
_PRUNE_EVERY_S = 3600.0
#: A broker with this setting first applies retention a day after its start.
_PAUSED_RETENTION = "maintenance.interval_ms=86400000"
#: These addresses keep a restored broker apart from a cluster on the same machine.
_SEPARATE = {"listen": "127.0.0.1:7550", "peer_listen": "127.0.0.1:7551"}
_NAMED_TOPICS = 5


class _TakeByDefault(TyperGroup):
    """Lets ``holdfast backup DIR`` take a backup without the name of a subcommand."""

    default_command = _TAKE

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if args and args[0] not in self.commands and args[0] not in ctx.help_option_names:
            self._warn_of_typo(args[0])
            args = [self.default_command, *args]
        return super().parse_args(ctx, args)

    def _warn_of_typo(self, word: str) -> None:
        """Warn if a new directory is named almost like a command. Such a name is valid, so it is accepted."""
        similar = difflib.get_close_matches(word.lower(), self.commands, 1, 0.75)
        if similar and word.isalpha() and not Path(word).exists():
            note(f"{word!r} is not a command, so it names a directory; did you mean `backup {similar[0]}`?")


app = typer.Typer(
    cls=_TakeByDefault,
    help="Take, check and prune backups of a running cluster.",
    no_args_is_help=True,
)

Location = Annotated[
    str,
    typer.Argument(metavar="DIR", help="A directory, or an object store such as s3://bucket/folder."),
]


@command(app, _TAKE, timeout=None)
def take(
    session: Session,
    location: Location,
    full: Annotated[
        bool,
        typer.Option(
            "--full",
            help="Also copy the complete state, so that a restore need not apply the log. "
            "Also replace the backup's damaged copies of archive objects.",
        ),
    ] = False,
    every: Annotated[
        str | None,
        typer.Option(
            "--every",
            metavar="DURATION",
            help="Keep running, and take a backup at this interval, such as 1h. After the first "
            "backup, no error ends the command.",
        ),
    ] = None,
    keep: Annotated[
        str | None,
        typer.Option(
            "--keep",
            metavar="DURATION",
            help="After the backup, prune backups that are older than this, such as 30d.",
        ),
    ] = None,
) -> None:
    """Take a backup of a running cluster.

    Later runs mostly copy only new data. `holdfast backup DIR` is short for this command.
    """
    import asyncio

    pause = None if every is None else _duration(every, "--every")
    kept = None if keep is None else _duration(keep, "--keep")

    async def work(bus: holdfast.Client) -> None:
        due = prune_at = clock.monotonic()
        has_succeeded = False
        while True:
            outcome = "this backup failed, and the next backup continues where it stopped"
            try:
                await _take(bus, location, full)
                has_succeeded = True
                if kept is not None and clock.monotonic() >= prune_at:
                    outcome = "the backup was stored, but its pruning failed, and is tried again later"
                    prune_at = clock.monotonic() + min(kept / 2, _PRUNE_EVERY_S)
                    if (await asyncio.to_thread(_prune, location, kept)).wants_tables:
                        await _take(bus, location, True)
            except HoldfastError as error:
                # A refusal of the first backup shows a mistake in the command, so its author must see it.
                if pause is None or not (has_succeeded or error.retriable):
                    raise
                note(f"{outcome}: {error}")
            if pause is None:
                return
            due = max(due + pause, clock.monotonic())
            await asyncio.sleep(due - clock.monotonic())

    session.call(work)


async def _take(bus: holdfast.Client, location: str, full: bool) -> None:
    with ProgressLine(lambda count: f"{human_bytes(count)} copied") as progress:
        point = await bus.backup(location, full=full, report=progress.update)
    text = f"log index {point.index}, {_time(point)}: {human_bytes(progress.count)} copied"
    Result(_as_dict(point) | {"received_bytes": progress.count}, text).print()
    sys.stdout.flush()


@command(app, "prune")
def prune(
    location: Location,
    keep: Annotated[
        str,
        typer.Option(
            "--keep",
            metavar="DURATION",
            help="How far back from the newest backup a restore stays possible, such as 30d.",
        ),
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be removed, and remove nothing.")
    ] = False,
) -> None:
    """Remove old backups, and the files that only they need."""
    if _prune(location, _duration(keep, "--keep"), dry_run=dry_run).wants_tables:
        note("pruning stops at the last copy of the tables, which is old: take the next backup with --full")


def _prune(location: str, keep: float, *, dry_run: bool = False) -> Pruned:
    import holdfast.backup

    done = holdfast.backup.prune(location, keep=keep, dry_run=dry_run)
    start = format_time(done.from_us)
    facts = {"pruned": attributes(done, "points files bytes"), "dry_run": dry_run, "restorable_from": start}
    Result(
        facts | attributes(done, "keeps_versions"),
        f"{'would remove' if dry_run else 'removed'} {done.points} points and {done.files} files, "
        f"{human_bytes(done.bytes)}; restorable from {start}",
    ).print()
    sys.stdout.flush()
    if done.keeps_versions and done.files:
        note("this bucket keeps versions, so pruning frees no space until the old versions expire")
    return done


@command(app, "status")
def status(
    location: Location,
    max_age: Annotated[
        str | None,
        typer.Option(
            "--max-age", metavar="DURATION", help="Fail if the last backup is older than this, such as 2h."
        ),
    ] = None,
) -> None:
    """Show the age of the last backup.

    This command fails if a file that its state needs is missing. It does not need a broker.
    """
    from holdfast.backup_format.needs import newest_restorable
    from holdfast.file_stores.targets import open_target

    limit = None if max_age is None else _duration(max_age, "--max-age")
    point = newest_restorable(open_target(location))
    age = max(0, round(clock.time() - point.time_us / 1e6))
    text = f"log index {point.index}, {_time(point)}: {timedelta(seconds=age)} ago"
    Result(_as_dict(point) | {"age_seconds": age}, text).print()
    if limit is not None and age > limit:
        raise FailedPreconditionError(
            f"the last backup at {location} is older than {max_age}; "
            "check the job that runs `holdfast backup`"
        )


@command(app, "list")
def list_points(location: Location) -> Result:
    """List the backups, and the log indexes and times that can be restored."""
    from holdfast.backup_format.catalog import Catalog
    from holdfast.file_stores.targets import open_target

    catalog = Catalog.existing(open_target(location))
    return Result([_as_dict(point) for point in catalog.points], _describe_catalog(catalog))


def _describe_catalog(catalog: Catalog) -> Iterator[Text]:
    yield Table(
        ["INDEX", "TIME", "ADDED", "TABLES", "PARTITIONS", "RECORDS"],
        [
            [
                str(point.index),
                _time(point),
                human_bytes(point.bytes),
                "yes" if point.tables else "",
                len(point.partitions),
                point.records,
            ]
            for point in catalog.points
        ],
    )
    for found in catalog.ranges():
        yield (
            f"restorable: every index from {found.first} to {found.last}, "
            f"every time from {format_time(found.from_us)} to {format_time(found.until_us)}"
        )
    for name in catalog.damaged:
        yield f"damaged: {name}"


@command(app, "verify")
def verify(location: Location) -> Result:
    """Read a whole backup and report damaged or missing files.

    The exit code is 1 if there are any.
    """
    from holdfast.backup import checking
    from holdfast.file_stores.targets import open_target

    with ProgressLine(lambda count: f"{human_bytes(count)} read") as progress:
        found = checking.verify(open_target(location), progress.update)
    verdict = f"{len(found.problems)} problems" if found.problems else "whole"
    return Result(
        attributes(found, "points files bytes problems"),
        found.problems,
        f"{counted(found.points, 'point')}, {counted(found.files, 'file')}, "
        f"{human_bytes(found.bytes)}: {verdict}",
        exit_code=1 if found.problems else 0,
    )


@command()
def restore(
    location: Location,
    data_dir: Annotated[
        Path, typer.Option("--data-dir", metavar="NEW", help="A new or empty directory for the data.")
    ],
    index: Annotated[
        int | None, typer.Option("--index", min=1, metavar="N", help="Restore the state at this log index.")
    ] = None,
    time: Annotated[
        str | None,
        typer.Option(
            "--time",
            metavar="TIME",
            help="Restore the state at this time, such as 2026-07-04T12:00:00Z or 15m (ago).",
        ),
    ] = None,
    node_id: Annotated[
        str, typer.Option("--node-id", metavar="ID", help="The broker that will use the data.")
    ] = "n1",
    cluster_id: Annotated[
        str | None,
        typer.Option(
            "--cluster-id", metavar="ID", help="The ID of the new cluster. Default: the ID in the backup."
        ),
    ] = None,
    archive: Annotated[
        str | None,
        typer.Option(
            "--archive",
            metavar="LOCATION",
            help="An empty directory or s3://bucket/folder for the archive of the new cluster. Required if a "
            "topic uses the archive.",
        ),
    ] = None,
    skip_damaged: Annotated[
        bool,
        typer.Option(
            "--skip-damaged",
            help="Leave out the archived records that are missing or damaged in the backup, and list them.",
        ),
    ] = False,
    yes: Yes = False,
    without_tokens: Annotated[
        bool,
        typer.Option(
            "--without-tokens",
            help="Revoke all tokens. Otherwise, tokens that were revoked after the backup work again.",
        ),
    ] = False,
) -> Result:
    """Create a data directory for a new cluster from a backup.

    The first broker of the new cluster uses the directory. Without --index or --time, the command restores
    the last backup.
    """
    require_broker_system("a restore")
    from holdfast.backup import restoring
    from holdfast.file_stores.targets import open_target

    time_us = None if time is None else parse_moment(time, "--time")
    if time_us is not None and index is not None:
        raise typer.BadParameter("give --index or --time, not both.", param_hint="'--index'")
    progress = ProgressLine(lambda count: f"log index {count:,}")

    def ask(gaps: Sequence[ArchiveGap]) -> None:
        progress.clear()
        for line in describe_ranges(gaps):
            note(f"missing or damaged in the backup: {line}")
        offsets = counted(sum(gap.end_offset - gap.start_offset for gap in gaps), "offset")
        confirm(
            yes,
            "",
            "Restore without these records?",
            "the restore was not finished",
            f"the new cluster at {data_dir}",
            count=lambda: f"gives up {offsets}",
            scripts_pass=True,  # A restore does not change the backup.
        )

    with progress:
        done = restoring.restore(
            open_target(location),
            data_dir,
            index=index,
            time=time_us,
            node_id=node_id,
            cluster_id=cluster_id,
            report=progress.update,
            keep_tokens=not without_tokens,
            archive=archive,
            skip_damaged=skip_damaged,
            on_gaps=ask,
        )
    if done.gaps:
        _audit_gaps(data_dir, done.gaps)
    facts = {
        "index": done.index,
        "time": format_time(done.time_us),
        "checked_index": done.checked,
        **attributes(done, "tokens delayed overdue erased needs_vacuum partitions records"),
        "data_dir": str(data_dir),
        **attributes(done, "archive gaps expiring"),
        "node_id": node_id,
        "cluster_id": done.cluster,
    }
    return Result(facts, _describe_restore(done, data_dir, node_id, archive))


def _describe_restore(done: Restored, data_dir: Path, node_id: str, archive: str | None) -> Iterator[str]:
    yield (
        f"{data_dir} holds log index {done.index}, {format_time(done.time_us)}: "
        f"{counted(done.records, 'record')} in {counted(done.partitions, 'partition')}"
    )
    yield f"the data up to log index {done.checked} matches the checksums that the cluster reported"
    for line in describe_ranges(done.gaps):
        yield f"gap: {line} were not restored, because they are missing or damaged in the backup"
    if done.archive:
        yield f"the archive of the new cluster is {done.archive}"
    elif archive is not None:
        yield f"{archive} was not used, because the cluster had no archive at that log index"
    if done.delayed:
        yield (
            f"{done.delayed:,} delayed records wait; {done.overdue:,} are overdue and will be delivered at "
            "once, even if the old cluster has delivered them"
        )
    if done.erased:
        yield f"{done.erased:,} records were erased again, because their keys were erased later"
    if done.needs_vacuum:
        yield f"remove the bytes of erased records: {shell.command('vacuum', data_dir=data_dir)}"
    if done.tokens:
        yield (
            f"{counted(done.tokens, 'token')} will work again, including any that were revoked after "
            "the backup; --without-tokens revokes them all"
        )
    yield from _describe_start(done, data_dir, node_id)


def _describe_start(done: Restored, data_dir: Path, node_id: str) -> Iterator[str]:
    serve = partial(shell.command, "serve", data_dir=data_dir, node_id=None if node_id == "n1" else node_id)
    settings = [] if done.cluster == "holdfast" else [f"cluster_id={done.cluster}"]
    yield f"start the broker: {serve(set=settings)}"
    yield (
        "a backup holds no settings, so that broker has no security; for a secure cluster, add --config with "
        "its former file, without `members`"
    )
    if done.expiring:
        names, more = done.expiring[:_NAMED_TOPICS], done.expiring[_NAMED_TOPICS:]
        topics = ", ".join(map(repr, names)) + (f" and {len(more):,} more" if more else "")
        yield (
            f"soon after the start, retention removes the expired records of {topics}; if you need those "
            "records, pause retention for a day instead, and export them from a second terminal:"
        )
        yield f"  {serve(**_SEPARATE, set=[*settings, _PAUSED_RETENTION])}"
        for name in names:
            yield f"  {shell.command('export', name, file=f'{name}.ndjson', endpoint=_SEPARATE['listen'])}"


def _duration(text: str, option: str) -> float:
    return parse_duration(text, option, minimum="1s").total_seconds()


def _time(point: Point) -> str:
    return format_time(point.time_us // 1_000_000 * 1_000_000)


def _as_dict(point: Point) -> dict[str, Any]:
    return {
        **attributes(point, "index term"),
        "time": format_time(point.time_us),
        **attributes(point, "cluster history release bytes"),
        "tables": bool(point.tables),
        "partitions": len(point.partitions),
        "records": point.records,
    }


def _audit_gaps(data_dir: Path, gaps: Sequence[ArchiveGap]) -> None:
    """Record in the restored cluster's audit trail, if it has one, that records were given up."""
    from holdfast.rpc.access.audit import AuditEvent, append_offline
    from holdfast.storage.identity import open_existing

    event = AuditEvent("restore with gaps", "cluster", {"gaps": list(describe_ranges(gaps))})
    with open_existing(data_dir) as (store, _, node_id):
        append_offline(store.writer(), event, node_id, clock.time_ns() // 1000)
        store.commit()
