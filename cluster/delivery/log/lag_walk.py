"""Reads the lags of many groups on a thread, without holding one snapshot for long."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

from holdfast.cluster.delivery.log.lag import FlowLag, Key, LagReader
from holdfast.errors import UnknownGroupError
from holdfast.storage.port import Store

#: A walk takes a new snapshot once it has read this many rows.
_STEP_ROWS = 10_000


class LagWalk(ExitStack):
    """Holds a snapshot for a ``with`` block, and replaces it whenever it has served enough rows.

    A million retries that are not cached yet take seconds to read, and LMDB reuses no page while a snapshot
    can see it.

    Attributes:
        reader, lags: the snapshot behind the lag that ``group`` has yielded last.
    """

    def __init__(self, store: Store) -> None:
        super().__init__()
        self._store, self._looked = store, 0
        self._renew()

    def group(self, name: str, after: Key | None = None) -> Iterator[FlowLag]:
        """Yield what ``LagReader.group`` yields. A group that does not exist, or no longer, has no lags."""
        while True:
            try:
                for lag in self.lags.group(name, after):
                    yield lag
                    self._looked, after = self._looked + lag.looked, lag.key
                    if self._looked >= _STEP_ROWS:
                        break
                else:
                    return
            except UnknownGroupError:
                return
            self._renew()

    def _renew(self) -> None:
        self.close()
        self.reader = self.enter_context(self._store.read())
        self.lags, self._looked = LagReader(self.reader), 0
