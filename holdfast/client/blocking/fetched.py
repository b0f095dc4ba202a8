"""Passes records from the event loop's thread to the threads that iterate over them."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence

from holdfast.client.consuming.record_states import UNCONFIRMED, Obstacle
from holdfast.client.model.types import Record


class Fetched:
    """Holds the records that were fetched and are not begun.

    The loop's thread adds records, and removes those that the member loses. Any thread may take a record.
    """

    def __init__(self) -> None:
        self._records: deque[Record] = deque()
        self._lock = threading.Lock()

    def add(self, records: Sequence[Record]) -> None:
        """Append records that have arrived."""
        with self._lock:
            self._records.extend(records)

    def next(self, ask: Callable[[Record], Obstacle | None]) -> tuple[Record | None, Obstacle | None]:
        """Take the next record, if any, with its obstacle. A record whose lease is unconfirmed stays here."""
        with self._lock:
            if not self._records:
                return None, None
            obstacle = ask(self._records[0])
            return None if obstacle is UNCONFIRMED else self._records.popleft(), obstacle

    def withdraw(self, meant: Callable[[Record], bool]) -> list[Record]:
        """Take out such records."""
        with self._lock:
            gone = [record for record in self._records if meant(record)]
            if gone:
                kept = [record for record in self._records if not meant(record)]
                self._records.clear()
                self._records.extend(kept)
        return gone
