"""One fault of a plan, as data."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault.

    Attributes:
        at: when it begins, seconds from the start of the storm.
        span: how long it lasts, seconds.
        target: a node, or ``leader``, which is looked up when it begins.
        other: a second node, where it takes two.
        amount: between 0 and 1; what it means depends on the kind.
    """

    at: float
    kind: str
    target: str
    other: str
    span: float
    amount: float

    @property
    def clock_rate(self) -> float:
        """Return how many seconds pass on the target's clock in one true second."""
        return 0.9 + 0.2 * self.amount if self.kind == "drift" else 1.0

    def __str__(self) -> str:
        return (
            f"{self.at:7.3f}s {self.kind} {self.target}/{self.other} for {self.span:.3f}s ({self.amount:.2f})"
        )
