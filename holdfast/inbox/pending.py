"""Keeps ``if inbox.begin(...)`` without ``await`` from passing every record, which mypy does not report."""

from __future__ import annotations

from collections.abc import Coroutine, Generator
from typing import Any


class Pending(Coroutine[Any, Any, bool]):
    """Wraps the coroutine of ``begin``, and has no truth value."""

    def __init__(self, coroutine: Coroutine[Any, Any, bool]) -> None:
        self._coroutine = coroutine

    def __bool__(self) -> bool:
        self.close()
        raise TypeError("with an asynchronous connection, write `if await inbox.begin(...)`")

    def __await__(self) -> Generator[Any, None, bool]:
        return self._coroutine.__await__()

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()
