"""Shares one member's time between suspects, which take the whole member, and all other records."""

from __future__ import annotations

from dataclasses import dataclass

#: These bound the seconds for which other records go first. Quicker suspects follow each other at once.
_MIN_REST, _MAX_REST = 10.0, 600.0


@dataclass(slots=True)
class SuspectTurns:
    """Lets other records go first for as long as the last suspects have taken."""

    #: The member has yet to make up for the time since a suspect killed its predecessor.
    is_new: bool = True
    #: When the member was sent its last suspect.
    began: float | None = None
    _spent: float = 0.0
    _until: float = 0.0

    def rest(self, seconds: float, now: float) -> None:
        """Make up for the seconds that suspects have taken."""
        self._until, self._spent = now + min(max(seconds, _MIN_REST), _MAX_REST), 0.0

    def rests(self, now: float) -> bool:
        """Tell whether the member, which holds no suspect, takes one only if it has nothing else to do."""
        if self.began is not None:
            self._spent, self.began = self._spent + now - self.began, None
            if self._spent >= _MIN_REST:
                self.rest(self._spent, now)
        return now < self._until
