"""Runs one drawn mix after another, and tracks the pairs of choices that have not taken effect together."""

from __future__ import annotations

from itertools import count

from .drawing import allowed_pairs, draw, name_of, pairs_of
from .run import run


class Rounds:
    """Draws mixes for missing pairs. An action without an object, or a limit that never bound, is in none."""

    def __init__(self, seed):
        self.missing = set(allowed_pairs())
        self._seeds = count(seed * 10_000)

    @property
    def share(self):
        """Return the share of the allowed pairs that has taken effect."""
        return 1 - len(self.missing) / len(allowed_pairs())

    async def next(self):
        """Run the next mix, and return its history."""
        history = await run(draw(next(self._seeds), self.missing))
        self.missing -= pairs_of(it for it in history.mix.choices if name_of(it) not in history.unused)
        return history
