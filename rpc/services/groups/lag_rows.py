"""Loads the rows behind a group's lag, for calls that need the live group and so run on the event loop."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice

from holdfast.cluster.delivery.log.lag import LagReader
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Store

#: One step of the event loop may wait for the old index rows of this many partitions.
FEW_PARTITIONS = 32
#: No diagnosis and no search for stuck records reads more partitions.
_MAX_PARTITIONS = 20_000


async def load_lag_rows(store: Store, group: str) -> None:
    """Read the lag of a group with many partitions in a thread, so that the next reading finds it cached.

    Raises:
        UnknownGroupError: there is none of this name.
    """

    def read(limit: int) -> int:
        with store.read() as reader:
            return sum(1 for _ in islice(LagReader(reader).group(group), limit))

    # The caller meets the damage too, and has the row repaired.
    with suppress(DamagedRowError):
        if read(FEW_PARTITIONS) == FEW_PARTITIONS:
            await asyncio.to_thread(read, _MAX_PARTITIONS)
