"""Lists, checks and restores backups.

::

    async with holdfast.connect("127.0.0.1:7450") as bus:
        await bus.backup("/backups/bus")

    for point in holdfast.backup.points("/backups/bus"):
        print(point.index, point.time_us)
    holdfast.backup.restore("/backups/bus", "/var/lib/holdfast")

No call here needs a broker. A place is a directory, or the URL of an object store (``s3://bucket/folder``).
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from holdfast.client.model.times import Duration, Time
from holdfast.common.portability import require_broker_system
from holdfast.errors import InvalidArgumentError

if TYPE_CHECKING:
    from holdfast.backup.checking import Checked
    from holdfast.backup.pruning import Pruned
    from holdfast.backup.restoring import Restored
    from holdfast.backup_format.catalog import Point

__all__ = ["points", "prune", "restore", "verify"]

Location = str | os.PathLike[str]


def points(place: Location) -> list[Point]:
    """List the restorable points of a backup, oldest first.

    Raises:
        StorageError: there is no backup, or it is damaged or incomplete.
    """
    from holdfast.backup_format.catalog import Catalog  # noqa: PLC0415  (programs that take backups need no more)
    from holdfast.file_stores.targets import open_target  # noqa: PLC0415

    return Catalog.existing(open_target(place)).points


def verify(place: Location) -> Checked:
    """Read the whole backup. The result's ``problems`` lists what is damaged or missing.

    Raises:
        StorageError: there is no backup, or it cannot be read.
    """
    from holdfast.backup import checking  # noqa: PLC0415
    from holdfast.file_stores.targets import open_target  # noqa: PLC0415

    return checking.verify(open_target(place))


def prune(place: Location, *, keep: Duration, dry_run: bool = False) -> Pruned:
    """Remove old backup points, and the files that only they need.

    Args:
        place: the backup's location. This call locks a directory against backups, but cannot lock an object
            store. Do not back up to the store until the call returns.
        keep: how far back from the newest point a restore must stay possible.
        dry_run: only return what would be removed.

    Raises:
        FailedPreconditionError: a backup into the directory is running.
        StorageError: there is no backup, it is damaged, or a deletion was refused.
    """
    from holdfast.backup import pruning  # noqa: PLC0415
    from holdfast.client.model.times import duration_us  # noqa: PLC0415
    from holdfast.file_stores.targets import open_target  # noqa: PLC0415

    keep_us = duration_us(keep, "keep")
    if keep_us < 0:
        raise InvalidArgumentError(f"keep must not be negative, but is {keep}", metadata={"field": "keep"})
    return pruning.prune(open_target(place), keep_us, dry_run=dry_run)


def restore(
    place: Location,
    data_dir: str | os.PathLike[str],
    *,
    index: int | None = None,
    time: Time | None = None,
    node_id: str = "n1",
    cluster_id: str | None = None,
    keep_tokens: bool = True,
    archive: Location | None = None,
    skip_damaged: bool = False,
) -> Restored:
    """Fill a new data directory for one broker, the first of a new cluster.

    Args:
        place: the backup's location.
        data_dir: a directory that is empty or does not exist yet.
        index: the log index to restore. The default is the newest in the backup.
        time: the time to go back to, with a time zone, or in microseconds since the Unix epoch.
        node_id: the id of the broker that will use the directory.
        cluster_id: the id of the new cluster. The default is that of the backup.
        keep_tokens: whether the backup's tokens work again, even those that were revoked since.
        archive: an empty directory or folder of an object store, which becomes the new cluster's archive.
            It is required if a topic uses the archive.
        skip_damaged: give up the archived records that are missing or damaged in the backup. The result's
            ``gaps`` lists them.

    Raises:
        StorageError: the backup is damaged or incomplete, or lacks the index or the time.
        StorageFullError: the disk has no space for the data.
        DataDirectoryError: the directory holds other files.
        ConfigurationError: ``archive`` is required but missing.
        FailedPreconditionError: ``archive`` is not empty.
    """
    require_broker_system("a restore")
    from holdfast.backup import restoring  # noqa: PLC0415
    from holdfast.file_stores.targets import open_target  # noqa: PLC0415

    return restoring.restore(
        open_target(place),
        Path(data_dir),
        index=index,
        time=time,
        node_id=node_id,
        cluster_id=cluster_id,
        keep_tokens=keep_tokens,
        archive=archive,
        skip_damaged=skip_damaged,
    )
