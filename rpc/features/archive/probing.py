"""Finds what makes a location unfit for an archive, although the brokers can write to it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from holdfast.cluster.archive.ownership import MARKER
from holdfast.errors import HoldfastError
from holdfast.file_stores import layout
from holdfast.rpc.features.archive.bucket import Bucket

_PROBE = "holdfast-probe"
KEEPS_VERSIONS = (
    "the archive's bucket keeps old versions of objects, so erased and expired records stay in it; "
    "delete the old versions, or let a lifecycle rule expire them"
)


async def probe(url: str, open_bucket: Callable[[str], Bucket], timeout: float) -> list[str]:
    """Try to delete and to list at a location, and return the warnings for its operator."""
    bucket, warnings = open_bucket(url), []
    try:
        async with asyncio.timeout(timeout):
            # This read only shows whether the bucket keeps versions. Its errors are ignored, because each
            # broker reports them itself.
            with suppress(HoldfastError):
                await bucket.read(MARKER)
            if cause := await _try_deletion(bucket):
                warnings.append(
                    f"the leader cannot delete in {url}, which retention and erases need: {cause}"
                )
            if folder := await _find_backups(url, open_bucket):
                warnings.append(
                    f"{folder} holds backups, and overlaps with the archive. Whoever deletes these backups "
                    "may delete the only copy of the archived records; give each a folder of its own"
                )
    except HoldfastError as error:
        warnings.append(f"the leader cannot list {url}, which erases need: {error.message}")
    except TimeoutError:
        warnings.append(f"{url} was not checked completely; set it again with a longer timeout")
    return [*warnings, KEEPS_VERSIONS] if bucket.keeps_versions else warnings


async def _try_deletion(bucket: Bucket) -> str:
    """Return why the store refuses deletions, or else an empty text."""
    try:
        # A store checks the permission even for a name that does not exist, so this test needs no file.
        await bucket.delete(_PROBE)
    except HoldfastError as error:
        return error.message
    return ""


async def _find_backups(url: str, open_bucket: Callable[[str], Bucket]) -> str:
    """Return a folder of backups at, below or above a location, or else an empty text."""
    for name in await open_bucket(url).names():
        folder, _, file = f"{url}/{name}".rpartition("/")
        if file == layout.MARKER:
            return folder
    while (url := url.rpartition("/")[0]) and not url.endswith("/"):
        # Ignore errors, because the credentials may be valid only inside the archive's location.
        with suppress(HoldfastError):
            await open_bucket(url).read(layout.MARKER)
            return url
    return ""
