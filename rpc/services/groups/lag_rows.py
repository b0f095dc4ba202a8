"""Loads the rows behind groups' lags, for calls that need live state and so run on the event loop."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, islice
from typing import TypeVar

from holdfast.cluster.delivery.log.lag import LagReader
from holdfast.errors import UnknownGroupError
from holdfast.rpc.runtime.node import Node
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader

_T = TypeVar("_T")

#: No call reads the lag of more partitions.
_MAX_PARTITIONS = 20_000


async def read_with_lags(
    node: Node, read: Callable[[], _T], groups: Callable[[Reader], Iterable[str]], timeout: float
) -> _T:
    """Call a function that reads the lags of some groups, as ``read_repaired`` does.

    At its first cold row, all rows of those lags are loaded. It would otherwise begin anew for each of them.
    """

    def load(reader: Reader) -> None:
        lags = chain.from_iterable(map(LagReader(reader).group, groups(reader)))
        deque(islice(lags, _MAX_PARTITIONS), maxlen=0)

    # The last attempt meets these errors too, and has a damaged row repaired.
    with suppress(DamagedRowError, UnknownGroupError):
        with suppress(NotLoadedError):
            return read()
        await node.loading.look_up(load)
    return await node.bridge.read_repaired(read, timeout)
