"""Describes the work that the leader does in bounded steps, and whose operations a driver proposes."""

from __future__ import annotations

from typing import Protocol

from holdfast.storage.port import Reader


class Work(Protocol):
    """Plans operations step by step. ``stored`` or ``refused`` answers each before the next step."""

    @property
    def done(self) -> bool:
        """Tell whether nothing is left to do."""
        ...

    def step(self, reader: Reader) -> bytes | None:
        """Do a bounded amount of work, and return a framed operation if one is ready.

        Raises:
            DamagedRowError: a row or a batch is damaged on this node; the next step begins with it.
        """
        ...

    def stored(self) -> None:
        """Note that the operation was applied, and that the next snapshot shows it."""
        ...

    def refused(self, *, no_room: bool = False) -> None:
        """Note that the operation was not applied, or that nobody knows. Its rows are read again.

        Args:
            no_room: the disks are full.
        """
        ...
