"""``holdfast archive repair`` and ``forget``: the ways out when objects are missing or damaged."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.output.gaps import describe_ranges
from holdfast.cli.output.printing import note, print_json, say
from holdfast.cli.output.progress import ProgressBar
from holdfast.errors import FailedPreconditionError
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import ArchiveReport

Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
NO_MARKER = (
    "the archive lacks its marker too; check that it is mounted. If its files are gone for good, run "
    "`holdfast archive repair --from BACKUP`, or `holdfast archive set LOCATION --lost`"
)


def verified(endpoints: str, topic: str, timeout: float) -> ArchiveReport:
    """Verify the archive, and show the progress."""
    from holdfast.cli.framework.session import with_client

    with ProgressBar("verifying") as bar:
        return with_client(
            endpoints, lambda bus: bus.verify_archive(topic, on_progress=bar.update, timeout=timeout)
        )


def repair(
    backup: Annotated[
        str, typer.Option("--from", metavar="BACKUP", help="The directory or URL of a backup.")
    ],
    topic: Annotated[
        str,
        typer.Argument(
            metavar="[TOPIC]", help="The topic to repair. Default: all topics.", show_default=False
        ),
    ] = "",
    yes: Yes = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Verify the archive, and put missing and damaged objects back from a backup.

    The exit code is 1 if the backup has no intact copy of one. The timeout applies to each object.
    """
    from holdfast.backup import points
    from holdfast.cli.framework.session import with_client

    points(backup)  # A mistyped place should fail before the long verification.
    report = verified(endpoints, topic, timeout)
    if report.marker_missing:
        risk = "the archive lacks its marker too, as a directory does that is not mounted"
        if topic:
            raise typer.BadParameter(f"{risk}; omit TOPIC to fill the whole location again.")
        confirm(yes, risk, f"{risk}. Fill this location again?", "nothing was changed")
    left = with_client(endpoints, lambda bus: bus.repair_archive(report, backup, timeout=timeout))
    repaired = len(report.objects) - len(left)
    if as_json:
        print_json({"repaired": repaired, "left": left})
    else:
        intact = f"found no damage in the {counted(report.records, 'archived record')} that you may see"
        say(intact if report.ok else f"put back {counted(repaired, 'object')}")
        for line in describe_ranges(found for each in left for found in each.damage):
            say(f"still unreadable: {line}")
    if left:
        first = "`holdfast archive set LOCATION --lost` and " if report.marker_missing else ""
        note(
            f"the backup has no intact copy of {counted(len(left), 'object')}; try another backup, or give "
            f"the records up with {first}`holdfast archive forget {left[0].topic}`"
        )
    raise typer.Exit(1 if left else 0)


def forget(
    topic: Annotated[str, typer.Argument(metavar="TOPIC", help="The topic whose records are lost.")],
    yes: Yes = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 30.0,
    as_json: Json = False,
) -> None:
    """Give up a topic's archived records that are missing or damaged.

    The command verifies the topic, lists the lost offsets, and asks. Groups and routes count these offsets
    as missed, and a replay across them fails. This cannot be undone, so try `archive repair` first.
    """
    from holdfast.cli.framework.session import with_client

    if not topic.strip():
        raise typer.BadParameter("it is empty.", param_hint="'TOPIC'")
    report = verified(endpoints, topic, timeout)
    if report.marker_missing:
        raise FailedPreconditionError(f"nothing was given up, because {NO_MARKER}")
    if report.damage:
        for line in describe_ranges(found for each in report.objects for found in each.damage):
            note(f"missing or damaged: {line}")
        what = f"{counted(report.damaged_offsets, 'offset')} of {topic} for good"
        confirm(yes, f"this gives up {what}", f"Give up {what}?", "nothing was given up")
    gaps = with_client(endpoints, lambda bus: bus.forget_archived(report, timeout=timeout))
    if as_json:
        print_json({"gaps": gaps})
    else:
        for line in describe_ranges(gaps) or ["nothing, because all records can be read"]:
            say(f"gave up {line}")
