"""Writes into several topics, takes cuts, and replays the topics between the cuts."""

from __future__ import annotations

from contextlib import suppress
from itertools import count

from holdfast.chaos.checker.cut_events import MergedRead, Seen, Step, TakenCut
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.errors import HoldfastError

#: Begins the names of the topics of this workload.
MERGED = "merged."
_KEPT = [MERGED + "a", MERGED + "b"]
#: This topic keeps only its last bytes, so that retention passes cuts.
_TRIMMED = MERGED + "short"


class Cutter(Actor):
    """Takes turns at writing, cutting and replaying.

    Args:
        cuts: the cuts of all such clients, oldest first.
    """

    def __init__(self, front: Front, history: History, name: str, cuts: list[TakenCut]) -> None:
        super().__init__(front, history, name)
        self._cuts = cuts
        self._numbers = count()

    async def live(self) -> None:
        async with self.client() as bus:
            for topic in (*_KEPT, _TRIMMED):
                kept = 150 if topic == _TRIMMED else 0
                await bus.create_topic(topic, partitions=2, retention_bytes=kept, if_not_exists=True)
            while not self.stopping:
                await self.pause(0.0, 0.15)
                (act,) = self.rng.choices((self._write, self._cut, self._replay), (6, 2, 1))
                with suppress(HoldfastError):
                    await act(bus)

    async def _write(self, bus: Client) -> None:
        topics = self.rng.choices((*_KEPT, _TRIMMED), k=self.rng.choice((1, 1, 3)))
        step = Step(f"{self.name}-{next(self._numbers)}", topics, self.now)
        self.history.add(step)
        if len(topics) == 1:
            await bus.publish(topics[0], step.value, self.rng.choice("abcd"))
        else:
            async with bus.transaction() as transaction:
                for topic in topics:
                    transaction.publish(topic, step.value, self.rng.choice("abcd"))
        step.acked = self.now

    async def _cut(self, bus: Client) -> TakenCut:
        started = self.now
        cut = TakenCut(str(await bus.cut()), started, self.now)
        self._cuts.append(cut)
        return cut

    async def _replay(self, bus: Client) -> None:
        """Replay one window twice, so that different brokers may serve it."""
        start = self.rng.choice([None, *self._cuts[-12:]])
        end = await self._cut(bus)
        topics = _KEPT if start is None or self.rng.random() < 0.5 else [*_KEPT, _TRIMMED]
        for endpoint in self.rng.choices(self.front.endpoints, k=2):
            async with self.client(endpoints=[endpoint]) as reader:
                records = reader.replay(
                    topics,
                    start=start.text if start else "earliest",
                    end=end.text,
                    linearizable=False,
                    timeout=2.0,
                )
                seen = [
                    Seen(each.topic, each.partition, each.offset, each.value.decode())
                    async for each in records
                ]
            self.history.add(MergedRead(topics, start, end, seen))
