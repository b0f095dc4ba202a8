"""Pauses Python's garbage collector while many objects are made."""

from __future__ import annotations

import gc


class CollectorPause:
    """Collects no garbage within a ``with`` block, which must not await anything.

    The collector would stop for every few hundred new objects, and find them all in use.
    """

    __slots__ = ("_was_enabled",)

    def __enter__(self) -> None:
        self._was_enabled = gc.isenabled()
        gc.disable()

    def __exit__(self, *_: object) -> None:
        if self._was_enabled:
            gc.enable()
