"""Simulates quick handlers that get large bursts, so that they hold a stock and collect their acks."""

from __future__ import annotations

import random

from holdfast.chaos.sim.clients.crew import Crew


class Backlog(Crew):
    """Describes a group whose records come by the hundred, and whose options permit a stock."""

    group = "backlog"
    topic, dead = "backlog", "backlog.dead"
    topics = {topic: 2, dead: 1}
    rates = (60.0, 90.0)
    longest_burst = 200
    slow = 0.005
    quick_seconds = 0.015

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.ordering = rng.choice(("key", "key", "none", "partition"))
        self.semantics = "at_least_once"
        self.concurrency, self.prefetch = rng.choice((1, 1, 3)), None
        self.batch, self.max_wait = rng.choice((None, None, None, 3)), 0.0
        self.longest = 1.0
        # A new worker that meets a retry asks for no stock, so failures are rare.
        self.failing, self.rare = rng.choice((0.0, 0.0, 0.003)), 300
        self.max_unacked, self.hooked = 50_000, self.hooked and self.ordering == "partition"

    def draw_more(self, rng: random.Random) -> None:
        """Draw no rate limit, under which no acks are collected."""

    def draw_leases(self, rng: random.Random) -> None:
        """Draw no ``max_lease``, under which no acks are collected."""
