"""Wakes readers when partitions change. Each replay that follows a topic has one ``Watch``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Protocol, Self

from holdfast.errors import HoldfastError

#: This holds a topic's id and a partition's number.
PartitionKey = tuple[int, int]


class Audience(Protocol):
    """Describes a set of readers that wait for changes of partitions."""

    def reads(self, keys: Iterable[PartitionKey], /) -> bool:
        """Tell whether any reader reads one of these partitions. Any thread may call this."""
        ...

    def touch(self, keys: Iterable[PartitionKey], /) -> None:
        """Notify the readers that these partitions have changed, on the event loop."""
        ...


class Watches:
    """Holds all watches of a bridge, and implements ``Audience``."""

    def __init__(self) -> None:
        # Dicts keep their order, unlike sets, so a simulation can be repeated.
        self._of_key: dict[PartitionKey, dict[Watch, None]] = {}
        self._open: dict[Watch, None] = {}
        self._closed: HoldfastError | None = None

    def __len__(self) -> int:
        return len(self._open)

    def open(self, keys: Iterable[PartitionKey]) -> Watch:
        """Open a watch of these partitions, which the caller must close."""
        watch = Watch(self)
        self._open[watch] = None
        watch.add(keys)
        return watch

    def reads_any(self) -> bool:
        return bool(self._of_key)

    def reads(self, keys: Iterable[PartitionKey]) -> bool:
        of_key = self._of_key
        return any(key in of_key for key in keys)

    def touch(self, keys: Iterable[PartitionKey]) -> None:
        if self._of_key:
            for key in keys:
                for watch in self._of_key.get(key, ()):
                    watch._notify(key)

    def wake(self) -> None:
        """Make every waiter look again."""
        for watch in self._open:
            watch.wake()

    def close(self, error: HoldfastError) -> None:
        """Fail all current and future waits with this error."""
        self._closed = error
        for watch in self._open:
            watch._fail(error.copy())

    def _check(self) -> None:
        if self._closed is not None:
            raise self._closed.copy()

    def _add(self, key: PartitionKey, watch: Watch) -> None:
        self._of_key.setdefault(key, {})[watch] = None

    def _discard(self, key: PartitionKey, watch: Watch) -> None:
        watching = self._of_key[key]
        watching.pop(watch, None)
        if not watching:
            del self._of_key[key]

    def _forget(self, watch: Watch) -> None:
        self._open.pop(watch, None)


class Watch:
    """Wakes one waiter when any of a set of partitions changes.

    Use as a context manager, or call ``close``. A wake-up says "look again":
    several changes may come as one, and one may come without a change.
    """

    __slots__ = ("_all", "_keys", "_touched", "_waiter", "on_touch")

    def __init__(self, all_: Watches) -> None:
        self._all = all_
        self._keys: set[PartitionKey] = set()
        self._touched: set[PartitionKey] = set()
        self._waiter: asyncio.Future[None] | None = None
        #: This callback runs for each touched partition, for code that polls with ``take`` instead of
        #: ``wait``.
        self.on_touch: Callable[[], None] | None = None

    def add(self, keys: Iterable[PartitionKey]) -> None:
        """Watch further partitions."""
        for key in keys:
            if key not in self._keys:
                self._keys.add(key)
                self._all._add(key, self)

    def discard(self, keys: Iterable[PartitionKey]) -> None:
        """Stop watching these partitions."""
        for key in keys:
            if key in self._keys:
                self._keys.discard(key)
                self._touched.discard(key)
                self._all._discard(key, self)

    def wake(self) -> None:
        """Make ``wait`` return, with or without a touched partition."""
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def _notify(self, key: PartitionKey) -> None:
        self._touched.add(key)
        (self.on_touch or self.wake)()

    def _fail(self, error: HoldfastError) -> None:
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_exception(error)

    async def wait(self, timeout: float | None = None) -> set[PartitionKey]:
        """Wait until a partition has changed, and return all that changed since the last call.

        Returns an empty set after ``timeout`` seconds or ``wake``.

        Raises:
            UnavailableError: the broker is stopping.
            InternalError: the engine has failed.
        """
        self._all._check()
        if not self._touched:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            timer = None if timeout is None else loop.call_later(timeout, self.wake)
            try:
                await self._waiter
            finally:
                self._waiter = None
                if timer is not None:
                    timer.cancel()
        return self.take()

    def take(self) -> set[PartitionKey]:
        """Return the partitions that were touched since the last call, without waiting."""
        touched, self._touched = self._touched, set()
        return touched

    def close(self) -> None:
        self.discard(list(self._keys))
        self._all._forget(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
