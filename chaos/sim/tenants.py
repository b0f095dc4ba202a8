"""A group whose keys are tenants: they take turns, and have limits."""

from __future__ import annotations

import random
from dataclasses import replace

import msgspec

from holdfast.chaos.checker.delivery_events import GroupDefined
from holdfast.chaos.sim.workers import Work
from holdfast.client.model.groups import GroupDefinition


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
        self.at_once = rng.choice((1, 2, 5))
        #: Records a second; so many are never published of one tenant for long.
        self.rate = rng.choice((None, 25, 100))

    def definition(self) -> GroupDefinition:
        """See ``Work``."""
        return replace(
            super().definition(), fair_by="key", tenant_concurrency=self.at_once, tenant_rate=self.rate
        )

    def defined(self, at: float) -> GroupDefined:
        """See ``Work``."""
        return msgspec.structs.replace(super().defined(at), fair_by="key", tenant_concurrency=self.at_once)
