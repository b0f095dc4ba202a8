"""Plants bugs in the archive."""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager

import msgspec

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.archive import ownership
from holdfast.cluster.state import archive_ops
from holdfast.rpc.features.archive.cleaning import Cleaner
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.archive.jobs import ArchiveCleaning
from holdfast.storage.archive import SALT_BYTES, ObjectRow


def _evicts_before_upload() -> AbstractContextManager[None]:
    stock, uploads = Archive.write_checked, []

    async def write_checked(self: Archive, name: str, data: bytes) -> None:
        uploads.append(asyncio.gather(stock(self, name, data), return_exceptions=True))

    return replaced(Archive, "write_checked", write_checked)


def _sweeps_unknown() -> AbstractContextManager[None]:
    stock = ArchiveCleaning.work

    async def work(self: ArchiveCleaning) -> float:
        archive = self.node[Archive]
        if self.node.clock.monotonic() >= archive.cleaner.listing_at:
            for name in await archive.cleaner.find_unknown():
                await archive.bucket().delete(name)
        return await stock(self)

    return replaced(ArchiveCleaning, "work", work)


def _upload_overwrites() -> AbstractContextManager[None]:
    """Name every object with the same salt, so that twins choose the same names."""
    stock = vars(ObjectRow)["name"].fget
    return replaced(
        ObjectRow, "name", property(lambda row: stock(msgspec.structs.replace(row, salt=bytes(SALT_BYTES))))
    )


PLANTED = (
    Planted("sweeps_unknown", "the leader deletes the objects that its log does not know", _sweeps_unknown),
    Planted("upload_overwrites", "an upload replaces the object of a twin", _upload_overwrites),
    Planted(
        "twin_unnoticed",
        "a cluster deletes objects in spite of a twin's traces",
        lambda: replaced(ownership, "twin_traces", lambda configuration, location, names: []),
    ),
    Planted("evicts_before_upload", "records leave the disks while their upload runs", _evicts_before_upload),
    Planted(
        "upload_not_read_back",
        "the store's answer to an upload is believed",
        lambda: replaced(Archive, "write_checked", lambda self, name, data: self.bucket().write(name, data)),
    ),
    Planted(
        "upload_races_erase",
        "an upload is committed although its records were erased meanwhile",
        lambda: replaced(archive_ops, "same_records", lambda rows, chunk: True),
    ),
    Planted(
        "late_upload_stays",
        "an upload that arrives after it was given up is never deleted",
        lambda: replaced(Cleaner, "files_of", lambda self, row: [row.name] if row.size else []),
    ),
)
