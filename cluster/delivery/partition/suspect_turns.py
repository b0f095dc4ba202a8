"""Shares a member's time between suspects (records that may crash it, and run alone) and other records."""

from __future__ import annotations

from dataclasses import dataclass

#: These bound the seconds for which other records go first. Quicker suspects follow each other at once.
_MIN_REST, _MAX_REST = 10.0, 600.0


@dataclass(slots=True)
class SuspectTurns:
    """Lets other records go first for as long as the last suspects have taken."""

    #: Other records have not yet had priority for the downtime that a suspect may have caused.
    is_new: bool = True
    #: When the member was sent its last suspect.
    began: float | None = None
    _spent: float = 0.0
    _until: float = 0.0

    def rest(self, seconds: float, now: float) -> None:
        """Give other records priority for as many seconds as suspects have taken, within the bounds."""
        self._until, self._spent = now + min(max(seconds, _MIN_REST), _MAX_REST), 0.0

    def rests(self, now: float) -> bool:
        """Tell whether other records have priority over suspects now. The member must hold no suspect."""
        if self.began is not None:
            self._spent, self.began = self._spent + now - self.began, None
            if self._spent >= _MIN_REST:
                self.rest(self._spent, now)
        return now < self._until
