"""Takes backups."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from holdfast.client.calls.base import Calls

if TYPE_CHECKING:
    from holdfast.backup_format.catalog import Point
    from holdfast.client.calls.backup_taking import Report


class BackupCalls(Calls):
    """Gives ``Client`` the call that takes backups. ``holdfast.backup`` does the rest, without a cluster."""

    async def backup(
        self, place: str | os.PathLike[str], *, full: bool = False, report: Report | None = None
    ) -> Point:
        """Back up the cluster at one log index, copying only what earlier backups lack.

        The backup has everything that was acknowledged before the call: topics, records, groups with their
        positions and retries, and idempotency keys. The cluster keeps serving meanwhile.

        Args:
            place: a directory, or the URL of an object store such as ``s3://bucket/folder``.
            full: also copy the complete state, so that a restore need not apply the log since the last
                backup. Also check the backup's copies of archive objects, and replace damaged copies.
            report: called with the bytes received so far.

        Raises:
            FailedPreconditionError: ``place`` holds other files, or another backup into it is running.
            StorageFullError: ``place`` is full; the next backup resumes where this one stopped.
            StorageError: ``place`` is not writable.
            HoldfastError: no broker could serve the copy.
        """
        # These imports are local, because most programs take no backups.
        from holdfast.client.calls.backup_taking import Taking  # noqa: PLC0415
        from holdfast.file_stores.targets import open_target  # noqa: PLC0415

        return await Taking(self._connected, open_target(place), full=full, report=report).run()
