"""Takes backups."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from holdfast.client.calls.base import Calls

if TYPE_CHECKING:
    from holdfast.backup.catalog import Point
    from holdfast.backup.taking import Report


class BackupCalls(Calls):
    """The part of ``Client`` that takes backups; ``holdfast.backup`` does the rest, without a cluster."""

    async def backup(
        self, place: str | os.PathLike[str], *, full: bool = False, report: Report | None = None
    ) -> Point:
        """Copy the cluster as it is at one log index; what was copied before is not copied again.

        Everything that was acknowledged before the call is in the copy: topics, records, groups with
        their positions and retries, idempotence. The cluster serves meanwhile.

        Args:
            place: a directory, or the URL of an object store such as ``s3://bucket/folder``.
            full: copy the tables too, although the log leads here from the last backup: a restore then
                need not apply that log.
            report: called with the bytes received so far.

        Raises:
            FailedPreconditionError: the place holds something else, or another backup into it is running.
            StorageFullError: the place is full; the next backup goes on from there.
            StorageError: the place cannot be written.
            HoldfastError: no broker could serve the copy.
        """
        # Imported here: most programs take no backups.
        from holdfast.backup.taking import Taking  # noqa: PLC0415
        from holdfast.backup.targets import open_target  # noqa: PLC0415

        return await Taking(self._connected, open_target(place), full=full, report=report).run()
