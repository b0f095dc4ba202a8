"""A group whose keys are tenants: they take turns, and have limits."""

from __future__ import annotations

import random

from holdfast.chaos.sim.clients.workers import Work


class Shared(Work):
    """What the members of such a group do is what others do."""

    group = "tenants"
    topic, dead = "shared", "shared.dead"
    topics = {topic: 2, dead: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.semantics = "at_least_once"
        self.ordering = rng.choice(("key", "none"))
        self.members = rng.choice((2, 3))
        self.draw_tenants(rng)
