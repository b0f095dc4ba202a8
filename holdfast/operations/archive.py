"""Decides what about the archive needs a person."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast import ArchiveStatus
from holdfast.operations.findings import Finding
from holdfast.text.rounding import duration
from holdfast.text.shell import command
from holdfast.text.sizes import counted

WAYS_OUT = (
    "put objects back with `holdfast archive repair --from BACKUP`, or give their records up with "
    "`holdfast archive forget TOPIC`"
)
#: The archive counts as behind after this time. Waiting is normal for up to an hour, because the leader
#: collects records for that long.
_BEHIND_SECONDS = 2 * 3600


def of_archive(status: ArchiveStatus) -> Iterator[Finding]:
    """Yield the findings about brokers without access, failed requests and records that stay local."""
    for node_id, reason in status.unconfirmed.items():
        advice = f"Check its credentials and mounts. The cause: {reason}"
        yield _warning("archive_unconfirmed", f"Broker {node_id} cannot read the archive", advice)
    if status.only_deletions_fail:
        yield _warning(
            "archive_deletions", "Expired archive objects are not deleted yet", f"The cause: {status.problem}"
        )
    elif status.problem:
        yield _warning(
            "archive_uploads",
            "Archiving fails",
            f"Records stay on the brokers' disks. The cause: {status.problem}",
        )
    if status.read_problem:
        advice = f"The cause: {status.read_problem}"
        if status.damaged_objects:
            advice += f". The archive has lost {counted(status.damaged_objects, 'object')}; {WAYS_OUT}."
        yield _warning("archive_reads", "Readers cannot get archived records", advice)
    if status.erase_problem:
        yield _warning("erase_stuck", "An erase cannot finish", f"It waits because {status.erase_problem}")
    latest = max(status.topics, key=lambda topic: topic.waiting_seconds, default=None)
    if latest is not None and latest.waiting_seconds > _BEHIND_SECONDS:
        title = f"The archive of {latest.name} is {duration(latest.waiting_seconds)} behind"
        yield _warning(
            "archive_behind", title, "Unless it is catching up, check the store and archive.upload_mib_per_s."
        )
    for topic in status.topics:
        if topic.stays_local:
            yield _warning(
                "archive_local", f"Topic {topic.name} is not archived", f"The cause: {topic.stays_local}"
            )
    if status.inherited_objects:
        title = f"The archive keeps {counted(status.inherited_objects, 'expired object')} of a former cluster"
        yield _warning(
            "archive_inherited",
            title,
            "If that cluster is gone for good, set the archive again with --take-over.",
        )
    if status.twin:
        yield _warning(
            "archive_twin", "A twin of this cluster has used the archive", f"The cause: {status.twin}"
        )
    if status.unknown_objects:
        title = f"The archive holds {counted(status.unknown_objects, 'unknown object')}"
        advice = (
            "No broker deletes such objects. `holdfast archive unknown` lists them, and deletes them with "
            "--delete. Keep them while another version of this cluster runs, or has records to export."
        )
        yield _warning("archive_unknown", title, advice)


def _warning(kind: str, title: str, advice: str) -> Finding:
    return Finding(kind, "warn", title, advice, ("cluster", "archive"), command("archive status"))
