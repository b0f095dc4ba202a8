"""Defines ``holdfast archive repair`` and ``forget``, for objects that are missing or damaged."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import Yes
from holdfast.cli.output.gaps import describe_ranges
from holdfast.cli.output.printing import note
from holdfast.cli.output.progress import ProgressBar
from holdfast.cli.output.results import Result
from holdfast.errors import FailedPreconditionError
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import ArchiveReport

NO_MARKER = (
    "the archive lacks its marker too; check that it is mounted. If its files are gone for good, run "
    "`holdfast archive repair --from BACKUP`, or `holdfast archive set LOCATION --lost`"
)


def verified(session: Session, topic: str) -> ArchiveReport:
    """Verify the archive, and show the progress."""

    with ProgressBar("verifying") as bar:
        return session.call(
            lambda bus: bus.verify_archive(topic, on_progress=bar.update, timeout=session.timeout)
        )


@command(timeout=30.0)
def repair(
    session: Session,
    backup: Annotated[
        str, typer.Option("--from", metavar="BACKUP", help="The directory or URL of a backup.")
    ],
    topic: Annotated[
        str, typer.Argument(metavar="[TOPIC]", help="The topic to repair. Default: all topics.")
    ] = "",
    yes: Yes = False,
) -> None:
    """Verify the archive, and restore missing and damaged objects from a backup.

    The exit code is 1 if the backup lacks an intact copy of an object. The timeout applies to each object.
    """
    from holdfast.backup import points

    points(backup)  # A mistyped location should fail before the long verification.
    report = verified(session, topic)
    if report.marker_missing:
        risk = "the archive lacks its marker too, as a directory does that is not mounted"
        if topic:
            raise typer.BadParameter(f"{risk}; omit TOPIC to fill the whole location again.")
        confirm(yes, risk, f"{risk}. Fill this location again?", "nothing was changed")
    left = session.call(lambda bus: bus.repair_archive(report, backup, timeout=session.timeout))
    repaired = len(report.objects) - len(left)
    intact = f"found no damage in the {counted(report.records, 'archived record')} that you may see"
    unreadable = describe_ranges(found for each in left for found in each.damage)
    Result(
        {"repaired": repaired, "left": left},
        intact if report.ok else f"put back {counted(repaired, 'object')}",
        (f"still unreadable: {line}" for line in unreadable),
    ).print()
    if left:
        first = "`holdfast archive set LOCATION --lost` and " if report.marker_missing else ""
        note(
            f"the backup has no intact copy of {counted(len(left), 'object')}; try another backup, or give "
            f"the records up with {first}`holdfast archive forget {left[0].topic}`"
        )
    raise typer.Exit(1 if left else 0)


@command(timeout=30.0)
def forget(
    session: Session,
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="The topic whose records are lost.")],
    yes: Yes = False,
) -> Result:
    """Give up a topic's archived records that are missing or damaged.

    The command verifies the topic, lists the lost offsets, and asks for confirmation. Groups and routes count
    these offsets as missed, and a replay across them fails. This cannot be undone, so try `archive repair`
    first.
    """
    if not topic.strip():
        raise typer.BadParameter("it is empty.", param_hint="'TOPIC'")
    report = verified(session, topic)
    if report.marker_missing:
        raise FailedPreconditionError(f"nothing was given up, because {NO_MARKER}")
    if report.damage:
        for line in describe_ranges(found for each in report.objects for found in each.damage):
            note(f"missing or damaged: {line}")
        effect = f"gives up {counted(report.damaged_offsets, 'offset')} of {topic} for good"
        confirm(yes, f"this {effect}", "Give them up?", "nothing was given up", count=lambda: effect)
    gaps = session.call(lambda bus: bus.forget_archived(report, timeout=session.timeout))
    lines = describe_ranges(gaps) or ["nothing, because all records can be read"]
    return Result({"gaps": gaps}, (f"gave up {line}" for line in lines))
