"""Implements the pre-vote, which keeps a returning node from deposing a healthy leader (fault 21).

PySyncObj runs the election, but may start it only after a majority has granted a pre-vote. A voter grants one
only if it hears no live leader.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from holdfast.cluster.ports import Randomness
from holdfast.cluster.raft.settings import EngineSettings


@dataclass(slots=True)
class PreVote:
    """Tracks a pre-vote. ``attempt`` is the proposed term, or 0 if no pre-vote is running."""

    settings: EngineSettings
    rng: Randomness
    attempt: int = 0
    started_at: float = 0.0
    retry_at: float = 0.0
    granted: set[str] = field(default_factory=set)

    def start(self, term: int, now: float, hurry: bool) -> None:
        """Begin a pre-vote for ``term``. With ``hurry`` the leader is gone, so retries come sooner."""
        self.attempt = term
        self.started_at = now
        self.granted.clear()
        shortest = self.settings.election_min
        low, high = (0.02, 0.06) if hurry else (shortest / 4, shortest / 2)
        self.retry_at = now + low + (high - low) * self.rng.random()

    def grant(self, voter: str, term: int) -> None:
        if term == self.attempt:
            self.granted.add(voter)

    def won(self, term: int, majority: int) -> bool:
        """Tell whether ``majority`` voters, including this node, would vote for it in ``term``."""
        return term == self.attempt and len(self.granted) + 1 >= majority

    def clear(self) -> None:
        self.attempt = 0
        self.retry_at = 0.0
        self.granted.clear()

    def outranks(self, now: float, ours: tuple[int, int, str], theirs: tuple[int, int, str]) -> bool:
        """Tell whether this node's recent pre-vote takes precedence over another candidate's.

        Two nodes that ask at the same time would otherwise grant each other, both
        stand, and split the vote. Ranks are (last term, last index, node id):
        the longer log first, then the lower id. An attempt counts for a short
        time only, so that one that cannot win blocks nobody.
        """
        if not self.attempt or now - self.started_at > 0.03:
            return False
        if ours[:2] != theirs[:2]:
            return ours[:2] > theirs[:2]
        return ours[2] < theirs[2]
