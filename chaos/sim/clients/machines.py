"""Members with busy keys, which may run on the machine of the broker that leads."""

from __future__ import annotations

import random
from functools import partial

from holdfast.chaos.sim.clients.workers import Work, Worker
from holdfast.client.model.events import Disconnected, SubscriptionEvent


class Busy(Work):
    """Describes an ordered group whose keys and partitions often move between members."""

    group = "machines"
    topic, dead = "busy", "busy.dead"
    topics = {topic: 2, dead: 1}
    rates = (30.0, 60.0)

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        self.semantics = "at_least_once"
        self.ordering = rng.choice(("key", "key", "partition"))
        self.members = rng.choice((2, 3))
        self.failing, self.longest, self.kept, self.max_unacked = 0.0, rng.choice((0.1, 1.0)), 0, 50_000


class Colocated(Worker):
    """Often dies when its stream breaks, as if its machine had died with the leader.

    Sometimes its machine loses the network instead, and it returns with acks that no leader has heard.
    """

    lifetime = (1.0, 6.0)
    _offline_until = 0.0

    def begin(self) -> None:
        super().begin()
        if self.rng.random() < 0.4:
            self.world.at(self.now + 2.0 * self.rng.random(), self._go_offline)

    def _go_offline(self) -> None:
        if self.settling or self.stopping or self.now < self._offline_until:
            return
        self._offline_until = self.now + 1.5 + self.rng.random()
        for address in self.front.endpoints:
            self.front.clients.cut(self.name, address, "refused")
            self.world.at(self._offline_until, partial(self.front.clients.heal, self.name, address))

    def _on_event(self, event: SubscriptionEvent) -> None:
        super()._on_event(event)
        has_lost_leader = isinstance(event, Disconnected) and self.now > self._offline_until
        if has_lost_leader and self.mortal and self.rng.random() < 0.5:
            self.kill_soon()
