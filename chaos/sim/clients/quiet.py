"""Simulates long-lived handlers that mostly wait, so that new records reach them by the fast path."""

from __future__ import annotations

import random

from holdfast.chaos.sim.clients.crew import Crew


class Quiet(Crew):
    """Describes a group whose records come one or two at a time, and whose options permit the fast path."""

    group = "quiet"
    topic, dead = "quiet", "quiet.dead"
    topics = {topic: 2, dead: 1}
    rates = (8.0, 20.0)
    longest_burst = 2
    slow = 0.3
    is_steady = True

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.ordering = rng.choice(("key", "key", "none", "partition"))
        self.semantics = "at_least_once"
        self.concurrency, self.prefetch = rng.choice((3, 10)), None
        self.longest = rng.choice((0.1, 1.0))
        # Rare failures make a partition leave the fast path, and return to it.
        self.failing, self.rare = rng.choice((0.0, 0.03)), 100

    def draw_more(self, rng: random.Random) -> None:
        """Draw no rate limit, under which every delivery needs a search."""

    def draw_leases(self, rng: random.Random) -> None:
        """Draw no ``max_lease``, under which every delivery needs a search."""
