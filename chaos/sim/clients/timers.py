"""Simulates programs that delay records and set schedules, and reads what has become of their timers."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from holdfast.chaos.checker.outcome import Outcome
from holdfast.chaos.checker.timer_events import DelayCancelled, DelaySet, Fired, ScheduleSet, TimersAtRest
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.environment.world import EPOCH_US
from holdfast.client.client import Client
from holdfast.client.model.times import to_us
from holdfast.cluster.timers.timetable import SECOND_US
from holdfast.errors import HoldfastError
from holdfast.records import decode_batch
from holdfast.storage import delayed, partitions, ticks, topics
from holdfast.storage.damage import DamagedRowError
from holdfast.v1 import records_pb2

#: Only timers write to this topic.
TOPIC = "later"
_PARTITIONS = 2
_DELAYS = (0.0, 0.05, 0.3, 1.0, 2.0)
#: A cancellation or a replacement comes within so many seconds of the due time, to race with the delivery.
_RACE_S = 0.01


class Delayer(Actor):
    """Sets its schedule at every start, delays records, and cancels or replaces some as they come due."""

    lifetime = (4.0, 15.0)
    _count = 0

    async def live(self) -> None:
        async with self.client() as bus, asyncio.TaskGroup() as calls:
            while not self.stopping and not await self._prepare(bus):
                await self.pause(0.05, 0.3)
            while not self.stopping:
                self._count += 1
                calls.create_task(self._remind(bus, f"{self.name}-{self._count}"))
                await self.pause(0.02, 0.3)

    async def _prepare(self, bus: Client) -> bool:
        try:
            await bus.create_topic(TOPIC, partitions=_PARTITIONS, if_not_exists=True)
            info = await bus.set_schedule(self.name, TOPIC, self.name, every=1, missed="all")
        except HoldfastError:
            return False
        self.history.add(ScheduleSet(self.name, SECOND_US, to_us(info.next_at)))
        return True

    async def _remind(self, bus: Client, name: str) -> None:
        began, delay, then = self.now, self.rng.choice(_DELAYS), self.rng.random()
        # A call that fails has an unknown outcome. It may still take effect, so no other call follows it.
        with suppress(HoldfastError):
            await self._delay(bus, name, f"{name}/first", delay)
            if then < 0.4:
                return
            await asyncio.sleep(began + delay + self.rng.uniform(-_RACE_S, _RACE_S) - self.now)
            if then < 0.6:
                await self._delay(bus, name, f"{name}/second", self.rng.choice(_DELAYS))
            else:
                note = DelayCancelled(name)
                self.history.add(note)
                note.answer = await bus.cancel_delayed(TOPIC, name)

    async def _delay(self, bus: Client, name: str, value: str, delay: float) -> None:
        note = DelaySet(name, value, EPOCH_US + int((self.now + delay) * SECOND_US))
        self.history.add(note)
        await bus.publish_later(TOPIC, value, self.rng.choice((None, name)), delay=delay, name=name)
        note.outcome = Outcome.OK


def caught_up(cluster: SimCluster) -> bool:
    """Tell whether the leader has delivered all delayed records and has no tick that is due."""
    leader = cluster.leader()
    if leader is None:
        return False
    try:
        with leader.store.read() as reader:
            now_us = leader.clock.wall_us()
            return not delayed.totals(reader).records and all(at > now_us for _, at in ticks.earliest(reader))
    except DamagedRowError:
        return False


def read_timers(cluster: SimCluster, skew_s: float | None) -> TimersAtRest:
    """Read the timers and their records from one member; the others must hold the same rows.

    Raises:
        StorageError: a row is damaged.
    """
    rest = TimersAtRest([], [], {}, None if skew_s is None else int(skew_s * SECOND_US))
    with cluster.read(cluster.members[0]) as reader:
        topic = topics.find(reader, TOPIC)
        if topic is None:
            return rest
        for partition in range(topic.partitions):
            for row in partitions.index_scan(reader, topic.id, partition, 0):
                batch = decode_batch(partitions.read_batch(reader, row, verify=True))
                for value, due_us in zip(batch.values, batch.timestamps_us, strict=True):
                    rest.fired.append(Fired(value.decode(), due_us, row.append_time_us))
        for waiting in delayed.scan(reader, topic.id):
            rest.waiting.append(records_pb2.Record.FromString(waiting.record).value.decode())
        rest.next_ticks = {name: next_us for next_us, name in ticks.scan(reader, topic.id)}
    return rest
