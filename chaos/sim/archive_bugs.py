"""Plants bugs in the archive."""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager

from holdfast.chaos.sim.planting import Planted, replaced
from holdfast.cluster.state import archive_ops
from holdfast.rpc.archive.cleaning import Cleaner
from holdfast.rpc.archive.engine import Archive


def _evicts_before_upload() -> AbstractContextManager[None]:
    stock, uploads = Archive.write_checked, []

    async def write_checked(self: Archive, name: str, data: bytes) -> None:
        uploads.append(asyncio.gather(stock(self, name, data), return_exceptions=True))

    return replaced(Archive, "write_checked", write_checked)


PLANTED = (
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
