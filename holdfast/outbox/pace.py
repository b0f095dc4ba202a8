"""Decides when the active relay reads an outbox again, and lets commits in the same process wake it.

PostgreSQL's NOTIFY would reach other processes too. It is not used, because it saves only some milliseconds,
needs code for each driver, and slows the commits of the program itself.
"""

from __future__ import annotations

import asyncio
import math
import os
from contextlib import suppress
from typing import NamedTuple

#: After a row, the next one is likely to come soon. So the pause is this share of the time since the last
#: row, within the bounds below: 10 ms at first, 30 ms after a quiet second, and 90 ms from three seconds on.
_SHARE = 0.03
_SHORTEST_SECONDS, _LONGEST_SECONDS = 0.01, 0.09


class Location(NamedTuple):
    """Names an outbox without a query. If two outboxes share a location, that costs only needless reads."""

    table: str
    database: str


_listening: dict[Pace, Location] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_listening.clear)  # The relays stay in the parent.


def has_relays() -> bool:
    """Tell whether this process has a relay that ``wake`` could reach."""
    return bool(_listening)


def wake(location: Location) -> None:
    """Make this process's relay of an outbox read at once, and often afterwards. Any thread may call this."""
    for pace, its in _listening.copy().items():
        if its == location:
            with suppress(RuntimeError):  # The relay's event loop may have ended meanwhile.
                pace.loop.call_soon_threadsafe(pace.note_rows)


class Pace:
    """Times the reads of a relay that has the lock, until ``close``. Create it on the relay's event loop.

    Attributes:
        woken: is done if there has been news of rows since the latest read began.
    """

    def __init__(self, location: Location) -> None:
        self.loop = asyncio.get_running_loop()
        self.woken: asyncio.Future[None] = self.loop.create_future()
        self._rows_at = -math.inf
        _listening[self] = location

    @property
    def pause(self) -> float:
        """Return the seconds to wait after an empty read."""
        return min(max(_SHORTEST_SECONDS, _SHARE * (self.loop.time() - self._rows_at)), _LONGEST_SECONDS)

    def begin_read(self) -> None:
        """Forget the news so far, because this read will find those rows."""
        if self.woken.done():
            self.woken = self.loop.create_future()

    def note_rows(self) -> None:
        """Note that rows have been put or found."""
        self._rows_at = self.loop.time()
        if not self.woken.done():
            self.woken.set_result(None)

    def close(self) -> None:
        """Stop listening for commits."""
        _listening.pop(self, None)
