"""Tracks a group's operations of unknown outcome, until a fence in the log has decided them."""

from __future__ import annotations

from holdfast.cluster.delivery.group.shared.context import Kind


class UnknownOutcomes:
    """Numbers the operations of unknown outcome, and knows which of them are decided.

    A fence decides them: an operation that does nothing. Once the log has answered it, everything that was
    proposed before has been applied, or never will be.
    """

    def __init__(self) -> None:
        self._count = 0
        #: Operations up to this number are decided.
        self._decided = 0
        #: The fence in flight will decide the operations up to this number. It is 0 without a fence.
        self._fencing = 0
        self._kinds: dict[Kind, int] = {}

    def add(self, kind: Kind | None = None) -> int:
        """Record an operation of unknown outcome, and return its number.

        Args:
            kind: the operation's kind if it blocks the group until it is decided, or else None.
        """
        self._count += 1
        if kind is not None:
            self._kinds[kind] = self._count
        return self._count

    def __bool__(self) -> bool:
        """Tell whether an operation holds up the group."""
        return bool(self._kinds)

    def __contains__(self, kind: Kind) -> bool:
        return kind in self._kinds

    def clear(self) -> None:
        """Forget the operations that hold up the group: reloaded rows have shown their outcomes."""
        self._kinds.clear()

    @property
    def all_decided(self) -> bool:
        return all(map(self.is_decided, self._kinds.values()))

    def is_decided(self, number: int) -> bool:
        return number <= self._decided

    # -- the fence ----------------------------------------------------------

    @property
    def fencing(self) -> bool:
        """Tell whether a fence is in flight."""
        return bool(self._fencing)

    @property
    def wants_fence(self) -> bool:
        return self._decided < self._count and not self._fencing

    def fence_proposed(self) -> None:
        self._fencing = self._count

    def fence_answered(self) -> None:
        self._decided, self._fencing = self._fencing, 0

    def fence_failed(self) -> None:
        self._fencing = 0
