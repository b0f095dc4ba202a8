"""Evicts the brokers' data from the page cache, or keeps the cache's size constant during a flood.

A flood writes many gigabytes, so the cache keeps taking memory that was not used before. In a virtual
machine, the host has to supply each such page first. That slows the brokers by up to a third for seconds at a
time, whatever their load is.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from holdfast.chaos.drills.scene import Target

#: The end of each data file stays cached. It holds the part of the log that the broker has yet to trim.
KEPT_BYTES = 600 << 20
_INTERVAL_S = 0.5


@asynccontextmanager
async def bounded_page_cache(target: Target) -> AsyncIterator[None]:
    """Evict the brokers' older data from the page cache while the block runs."""
    files = _data_files(target)

    async def keep_evicting() -> None:
        while True:
            await asyncio.to_thread(evict_older_pages, files)
            await asyncio.sleep(_INTERVAL_S)

    task = asyncio.create_task(keep_evicting())
    try:
        yield
    finally:
        if task.done():
            task.result()
        task.cancel()


def evict_older_pages(files: Sequence[Path]) -> None:
    """Evict all but the last ``KEPT_BYTES`` of each file. Only Linux can do that."""
    if sys.platform == "linux":
        for file in files:
            with file.open("rb") as opened:
                older = os.fstat(opened.fileno()).st_size - KEPT_BYTES
                if older > 0:
                    os.posix_fadvise(opened.fileno(), 0, older, os.POSIX_FADV_DONTNEED)


def evict_data(target: Target) -> None:
    """Evict the brokers' data files, except for the pages that a running broker has mapped."""
    for node in target.nodes:
        evict(target.data_dir(node))


def evict(data_dir: Path) -> None:
    """Evict one broker's data files. Only Linux can do that."""
    if sys.platform == "linux":
        for file in data_dir.rglob("data.mdb"):
            with file.open("rb") as opened:
                os.fsync(opened.fileno())
                os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _data_files(target: Target) -> list[Path]:
    return [file for node in target.nodes for file in target.data_dir(node).rglob("data.mdb")]
