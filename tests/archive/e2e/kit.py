"""Reads the records of a restored backup."""

from __future__ import annotations

from holdfast import backup
from tests.support.archiving_broker import running


async def restored_records(folder, name, **options):
    """Restore ``folder / "backup"`` below ``folder / name``, and read topic ``t`` from a broker there."""
    backup.restore(folder / "backup", folder / name / "data", archive=folder / name / "archive", **options)
    async with running(folder / name / "data") as site:
        assert not (await site.bus.verify_archive()).damage
        return await site.records()
