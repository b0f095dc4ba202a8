"""What the publishers and members of a drill need from the load that runs them."""

from __future__ import annotations

from typing import Protocol

from holdfast.chaos.checker.history import History


class Recorder(Protocol):
    """Keeps the history of a drill, and its clock."""

    history: History

    @property
    def topic(self) -> str:
        """Return the topic of the drill's load."""

    def now(self) -> float:
        """Return the seconds since the history began."""

    def on_ack(self, begun: float, ended: float) -> None:
        """Note that a publish was acknowledged."""
