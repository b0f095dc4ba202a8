"""``pytest --cold``: each call to a broker in the test's process finds all index rows and log entries cold.

The tests stay as they are. A row is cached again once the broker has read or loaded it. A test fails if a
read restarts more than ``MAX_RESTARTS`` times, or if the refusal of a cold read reaches a client or a log.
"""

import asyncio
import sys
import traceback
from concurrent.futures import Executor, Future
from contextlib import aclosing, contextmanager
from functools import partial
from inspect import isasyncgenfunction, iscoroutinefunction
from itertools import islice, takewhile
from weakref import WeakKeyDictionary

import pytest

from holdfast.chaos.sim.environment.loop import SimLoop
from holdfast.rpc.runtime import loading
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.runtime.service import Service
from holdfast.storage import lmdb_store, memory_store
from holdfast.storage.archive import NotLoadedError
from holdfast.storage.port import WHOLE, Reader, Table
from holdfast.testing.services import LocalEngine

MAX_RESTARTS = 20
#: An attempt is a restart if it reads more than this many rows again. One that continues where the last has
#: stopped, as a ``LogCursor`` does, reads only a few again, such as the partition's state.
_REREAD_ROWS = 10
_COLD_TABLES = (Table.INDEX, Table.JOURNAL)
#: An index row's key begins with this many bytes for its topic and its partition.
_PARTITION_BYTES = 8
#: These wait to be woken after a load. A TestBus, whose rows are never cold, settles without such a wait.
_IN_VIRTUAL_TIME = ("holdfast.cluster.delivery.group.", "holdfast.rpc.features.routes.job")


class ColdReader(Reader):
    """Reads from a snapshot, and takes only the pages in a ``_Cache`` for cached."""

    def __init__(self, base, cache):
        self._base, self._cache = base, cache
        self.chunks, self.on_cold = base.chunks, base.on_cold

    def get(self, table, key):
        self._use(table, key)
        return self._base.get(table, key)

    def get_slice(self, table, key, start, length):
        self._use(table, key)
        return self._base.get_slice(table, key, start, length)

    def floor(self, table, key):
        self._use(table, key)
        return self._base.floor(table, key)

    def scan(self, table, start=b"", stop=None, *, reverse=False):
        for key, value in self._base.scan(table, start, stop, reverse=reverse):
            self._use(table, key)
            yield key, value

    def scan_keys(self, table, start=b"", stop=None, *, reverse=False):
        for key in self._base.scan_keys(table, start, stop, reverse=reverse):
            self._use(table, key)
            yield key

    def count(self, table):
        return self._base.count(table)

    def last_key(self, table):
        return self._base.last_key(table)

    def is_cached(self, table, key, start=0, length=WHOLE):
        return table not in _COLD_TABLES or self._page(table, key) in self._cache.pages

    def cached_rows(self, table, start, rows):
        keys = list(islice(self._base.scan_keys(table, start, start[:_PARTITION_BYTES] + b"\xff"), rows))
        cached = len(list(takewhile(partial(self.is_cached, table), keys)))
        return rows if cached == len(keys) else cached

    def load(self, table, places):
        return len([self._use(table, key) for key, _, _ in places])

    def _use(self, table, key):
        if asyncio._get_running_loop():
            self._cache.rows_of_attempt.add((table, key))
        self._cache.pages.add(self._page(table, key))

    @staticmethod
    def _page(table, key):
        """Give each log entry a page of its own, and let the index rows of 256 offsets share a page."""
        return table, key[:-1] if table is Table.INDEX else key


class _AtOnce(Executor):
    """Does a thread's work at once, as if no event loop ran, so that virtual time cannot overtake it."""

    def __init__(self, *args, **options):
        pass

    def submit(self, work, /, *args):
        future = Future()
        future.set_result(_off_the_loop(work, *args))
        return future


def _off_the_loop(work, *args):
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        return work(*args)
    finally:
        asyncio._set_running_loop(loop)


class _Cache:
    """Holds the cached pages of one broker."""

    def __init__(self):
        self.pages = set()
        self.rows_of_attempt = set()
        self.running_reads = 0


def _guard_services(guard, is_test_bus, cold):
    """Refuse a cold read unless a test or a checker makes it, or a part of a TestBus that cannot load."""
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_stack(sys._getframe(1))]
    if is_test_bus and any(it.startswith(_IN_VIRTUAL_TIME) for it in modules):
        return
    if any(it.startswith("holdfast.rpc.") for it in modules):
        guard(cold)


class ColdMode:
    """Makes the rows of new brokers cold, and watches their reads.

    Attributes:
        faults: describes each wrong read.
        services: the names of the services that were called.
        refusals: the number of reads that have met a cold row.
    """

    def __init__(self, patch):
        self.faults, self.services, self.refusals = [], set(), 0
        self._caches = WeakKeyDictionary()

        def around(owner, name, wrapper):
            plain = getattr(owner, name)
            patch.setattr(owner, name, lambda *args, **options: wrapper(plain, *args, **options))

        around(Node, "__init__", self._make_node)
        around(Service, "_handler", self._make_handler)
        around(lmdb_store._Snapshot, "__enter__", self._open)
        around(memory_store._Snapshot, "__enter__", self._open)
        around(loading.Loading, "read", self._read)
        around(SimLoop, "run_in_executor", self._run_in_executor)
        patch.setattr(loading, "ThreadPoolExecutor", _AtOnce)
        message = property(self._show, self._refuse)
        patch.setattr(NotLoadedError, "message", message, raising=False)

    def check(self):
        """Fail the test if a read was wrong."""
        if self.faults:
            pytest.fail("\n".join(dict.fromkeys(self.faults)), pytrace=False)

    def _make_node(self, plain, node, *args, **options):
        plain(node, *args, **options)
        self._caches[node.store] = _Cache()
        node.store.on_cold = partial(
            _guard_services, node.store.on_cold, isinstance(node.engine, LocalEngine)
        )

    def _make_handler(self, plain, service, declared, serve):
        def begin(*args):
            self.services.add(type(service).__name__)
            cache = self._caches[service._store]
            # An eviction must not be the reason why another call restarts.
            if not cache.running_reads:
                cache.pages.clear()
                service._node.loading._loaded_at.clear()
            return serve(*args)

        # gRPC tells by a handler's type whether it is a coroutine or a stream.
        async def answer(*args):
            return await begin(*args)

        async def stream(*args):
            async with aclosing(begin(*args)) as messages:
                async for message in messages:
                    yield message

        if isasyncgenfunction(serve):
            return plain(service, declared, stream)
        return plain(service, declared, answer if iscoroutinefunction(serve) else begin)

    def _open(self, plain, snapshot):
        reader, cache = plain(snapshot), self._caches.get(snapshot._store)
        return ColdReader(reader, cache) if cache else reader

    async def _read(self, plain, loader, read):
        cache, earlier_rows, restarts = self._caches.get(loader._store) or _Cache(), set(), 0

        def attempt():
            nonlocal restarts
            cache.rows_of_attempt = rows = set()
            try:
                return read()
            except NotLoadedError as miss:
                if miss.is_local and len(rows & earlier_rows) > _REREAD_ROWS:
                    restarts += 1
                    if restarts == MAX_RESTARTS + 1:
                        self._note(f"a read has restarted more than {MAX_RESTARTS} times", miss)
                earlier_rows.update(rows)
                raise

        cache.running_reads += 1
        try:
            return await plain(loader, attempt)
        finally:
            cache.running_reads -= 1

    @staticmethod
    def _run_in_executor(plain, loop, executor, work, *args):
        return plain(loop, executor, partial(_off_the_loop, work), *args)

    def _refuse(self, error, message):
        vars(error)["message"] = message
        self.refusals += 1

    def _show(self, error):
        """Return a refusal's message. Code that loads the rows and reads again never asks for it."""
        if error.is_local:
            self._note("the refusal of a cold read has reached a client or a log", error)
        return vars(error)["message"]

    def _note(self, fault, error):
        frames = traceback.format_tb(error.__traceback__) or traceback.format_stack(limit=12)
        self.faults.append(f"{fault}:\n{''.join(frames)}")


@contextmanager
def all_cold():
    """Make the rows of the brokers that the block starts cold, and give their ``ColdMode``."""
    with pytest.MonkeyPatch.context() as patch:
        yield ColdMode(patch)


class Plugin:
    """Runs each test with all rows cold, and lists the services that the tests have called."""

    def __init__(self):
        self._services, self._refusals = set(), 0

    @pytest.fixture(autouse=True)
    def _all_cold(self, request):
        with all_cold() as mode:
            yield
        request.node.user_properties.append(("cold", (sorted(mode.services), mode.refusals)))
        mode.check()

    def pytest_runtest_logreport(self, report):
        services, refusals = dict(report.user_properties).get("cold", ((), 0))
        self._services.update(services)
        self._refusals += refusals

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.line(f"refused reads: {self._refusals}")
        terminalreporter.line(f"called services: {' '.join(sorted(self._services))}")
