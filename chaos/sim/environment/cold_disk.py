"""A simulated page cache: a row that nobody has used lately costs a read of the disk.

The tables that grow with the records are divided into pages. Each step of a broker, which is a turn of its
engine or a callback of its event loop, pays for the cold pages that it reads, writes or deletes. A step that
pays more than ``LONGEST_WAIT_S`` is a violation. A thread may pay any amount, and ends that much later.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from functools import partial
from itertools import islice, takewhile
from typing import Any

from holdfast.chaos.sim.environment.world import NodeClock, World
from holdfast.storage.memory_store import _MemoryWriter, _View
from holdfast.storage.port import WHOLE, Place, Table

#: One read takes this many seconds, and a load makes this many reads side by side, as on a cloud volume.
_READ_S, _READS_AT_ONCE = 0.001, 16
_IOPS = 3_000
_SCANNED_S = 0.1 / _IOPS
LONGEST_WAIT_S = 0.05
#: Rows share a page if their keys differ only in this many of their last bits.
_PAGE_BITS = {Table.JOURNAL: 0, Table.INDEX: 4, Table.REFS: 1, Table.MARKS: 119, Table.MARK_AGES: 160}

_NEVER, _ALWAYS = (0.0, 0.0), (0.0, float("inf"))

_Page = tuple[Table, int]


class ColdDisk(Executor):
    """Holds the cache of one machine, and runs its engine's threads.

    Args:
        keep_s: a page stays cached for this many seconds after its last use.
        stalled: is told of each step that has waited too long.

    Attributes:
        reads: the number of pages that were read from the disk.
        wake: is called when a thread of the engine has ended.
    """

    def __init__(self, world: World, clock: NodeClock, keep_s: float, stalled: Callable[[str], None]) -> None:
        self.reads = 0
        self.wake: Callable[[], None] = lambda: None
        self._world, self._clock, self._keep_s, self._stalled = world, clock, keep_s, stalled
        #: Each page is cached from the first of these times to the second.
        self._cached: dict[_Page, tuple[float, float]] = {}
        #: This names who runs now. Without a name, a checker is reading, which leaves no trace.
        self._payer = ""
        self._waited = 0.0

    def evict(self) -> None:
        """Forget all pages."""
        self._cached = dict.fromkeys(self._cached, _NEVER)

    @contextmanager
    def step(self, payer: str, what: object = "a turn") -> Iterator[None]:
        """Judge the reads of the block as one step of the "engine" or the "event loop"."""
        with self._paying(payer):
            yield
            if self._waited > LONGEST_WAIT_S:
                self._stalled(f"the {payer} waited {1000 * self._waited:.0f} ms for the disk in {what}")

    def _in_thread(self, work: Callable[[], object]) -> float:
        """Run a function as if no event loop ran, and return the seconds for which it has waited."""
        loop = asyncio._get_running_loop()
        asyncio._set_running_loop(None)
        try:
            with self._paying("thread"):
                work()
                return self._waited
        finally:
            asyncio._set_running_loop(loop)

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Run a function now, and complete its future once the disk would have answered."""
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()
        ends: list[Callable[[], None]] = []

        def work() -> None:
            try:
                ends.append(partial(future.set_result, fn(*args, **kwargs)))
            except Exception as error:  # noqa: BLE001  (handed on by the future)
                ends.append(partial(future.set_exception, error))

        def end() -> None:
            ends[0]()
            self.wake()

        self._world.at(self._world.now + self._in_thread(work), end)
        return future

    def holds(self, table: Table, key: bytes) -> bool:
        """Tell whether a row can be read at no cost."""
        if table not in _PAGE_BITS or not self._payer:
            return True
        since, until = self._times(_page_of(table, key))
        return since <= self._now <= until

    def use(self, table: Table, key: bytes, cost_s: float = _READ_S) -> None:
        """Pay for a row unless it is cached, and keep it in the cache."""
        if table not in _PAGE_BITS or not self._payer:
            return
        page = _page_of(table, key)
        if self.holds(table, key):
            since = self._times(page)[0]
        else:
            self.reads += bool(cost_s)
            self._waited += cost_s
            if self._payer == "engine":
                self._clock.lag += cost_s
            since = self._now
        self._cached[page] = since, self._now + self._keep_s

    def _times(self, page: _Page) -> tuple[float, float]:
        # A real table of few idempotency keys has few pages, so a page exists only from its first use on.
        return self._cached.get(page, _ALWAYS if page[0] in (Table.MARKS, Table.MARK_AGES) else _NEVER)

    @property
    def _now(self) -> float:
        return self._world.now + (self._waited if self._payer == "thread" else 0.0)

    @contextmanager
    def _paying(self, payer: str) -> Iterator[None]:
        outer = self._payer, self._waited
        self._payer, self._waited = payer, 0.0
        try:
            yield
        finally:
            self._payer, self._waited = outer


def _page_of(table: Table, key: bytes) -> _Page:
    return table, int.from_bytes(key) >> _PAGE_BITS[table]


class ColdView(_View):
    """Reads from a store, and pays for it."""

    disk: ColdDisk

    def get(self, table: Table, key: bytes) -> bytes | None:
        # A table's last page is in use, and tells that no later key exists.
        self.disk.use(table, key, _READ_S if key <= (self.last_key(table) or b"") else 0.0)
        return super().get(table, key)

    def floor(self, table: Table, key: bytes) -> tuple[bytes, bytes] | None:
        self.disk.use(table, key)
        return super().floor(table, key)

    def scan_keys(
        self, table: Table, start: bytes = b"", stop: bytes | None = None, *, reverse: bool = False
    ) -> Iterator[bytes]:
        for key in super().scan_keys(table, start, stop, reverse=reverse):
            # Neighbouring small rows share real pages, which a scan reads ahead.
            self.disk.use(table, key, _READ_S if table is Table.JOURNAL else _SCANNED_S)
            yield key

    def is_cached(self, table: Table, key: bytes, start: int = 0, length: int = WHOLE) -> bool:
        return self.disk.holds(table, key)

    def cached_rows(self, table: Table, start: bytes, rows: int) -> int:
        keys = list(islice(_View.scan_keys(self, table, start, start[:8] + b"\xff"), rows))
        cached = len(list(takewhile(lambda key: self.disk.holds(table, key), keys)))
        return rows if cached == len(keys) else cached

    def load(self, table: Table, places: Iterable[Place]) -> int:
        done, enough = 0, self.disk.reads + _READS_AT_ONCE
        for key, _, _ in places:
            self.disk.use(table, key, 1 / _IOPS if done else _READ_S)
            done += 1
            if self.disk.reads >= enough:
                break
        return done


class ColdWriter(_MemoryWriter, ColdView):
    """Writes to a store. Only a row at the end of its table needs no read."""

    #: This is the next log index in a run of references that are only read.
    _swept = 0

    def get(self, table: Table, key: bytes) -> bytes | None:
        # The pages of references are tiny here, to stand for a partition's scattered entries. But the sweep
        # of the log asks for each entry in turn, and a real page holds about a hundred of those rows.
        if table is Table.REFS:
            if (index := int.from_bytes(key)) == self._swept:
                self.disk.use(table, key, _SCANNED_S)
            self._swept = index + 1
        return super().get(table, key)

    def put(self, table: Table, key: bytes, value: bytes) -> None:
        # A new index row follows the last one of its partition.
        self.disk.use(table, key, 0.0 if table is Table.INDEX else _READ_S)
        super().put(table, key, value)

    def append(self, table: Table, key: bytes, value: bytes) -> None:
        self.disk.use(table, key, 0.0)
        super().append(table, key, value)

    def delete(self, table: Table, key: bytes) -> bool:
        self.disk.use(table, key)
        if table is Table.REFS:
            self._swept = 0
        return super().delete(table, key)
