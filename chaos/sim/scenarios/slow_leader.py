"""A scenario in which healthy workers run long jobs, and their leader needs seconds to hear them."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from dataclasses import dataclass
from functools import partial

from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS, Restores
from holdfast.chaos.sim.services import ClientProcess
from holdfast.client.client import Client
from holdfast.client.model.groups import GroupDefinition, Ordering
from holdfast.client.model.types import Record
from holdfast.cluster.delivery.settings import DeliverySettings

_ORDERINGS: tuple[Ordering, ...] = ("partition", "key", "none")
#: The leader is killed, hands over or is frozen; all its connections break; or only its event loop stalls.
_BLOWS = ("kill", "transfer", "freeze", "reconnect", "stall")
#: Each callback of a broker's event loop takes one of these times, in seconds.
_CALLBACK_S = (0.0, 0.01, 0.02, 0.04)
#: The brokers are slow for so many seconds, as during the return of a large fleet.
_SLOW_S = 12.0
_ACK_TIMEOUT_S = 5.0
_REJOIN_S = DeliverySettings().rejoin
#: An election, a handover and a delivery take at most this many seconds if no broker is slow.
_MOVE_S = 1.5
_JOB_S = 3_600.0


@dataclass(frozen=True)
class _Call:
    worker: str
    at: float


class SlowLeader(Restores):
    """Draws the groups, the brokers' speed and one blow. Workers may die, flap or leave a follower."""

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self._rng = rng = self.cluster.world.stream("slow-leader")
        self._size = rng.choice((3, 8, 12))
        self._groups = rng.sample(_ORDERINGS, rng.randint(1, 3))
        self._blow = rng.choice(_BLOWS)
        self._callback_s = rng.choice(_CALLBACK_S)
        self._workers: dict[str, ClientProcess] = {}
        #: Maps each job, by its group, partition and offset, to its calls.
        self._calls: dict[tuple[str, int, int], list[_Call]] = defaultdict(list)

    def summary(self) -> str:
        """Return a line about the run, for people."""
        return f"{super().summary()} blow={self._blow} callback={self._callback_s} size={self._size}"

    def execute(self) -> None:
        """Give the workers their jobs, slow the brokers down, strike, and judge."""
        cluster, rng = self.cluster, self._rng
        self.found()
        self._operate(self.front.endpoints, self._create)
        # This worker joins through a follower, and moves to the leader at about the time of the blow.
        detour = cluster.world.stream("slow-leader-detour")
        if has_detour := detour.random() < 0.5:
            self.front.clients.cut("worker0", address_of(cluster.elect().node_id), "refused")
        for number in range(self._size):
            process = self._workers[f"worker{number}"] = self.front.process(f"worker{number}")
            process.loop.create_task(self._work(process))
        cluster.run_for(detour.uniform(3.0, 5.5) if has_detour else 1.0)
        self.front.clients.heal_all()
        self._operate(self.front.endpoints, self._publish)
        cluster.run_for(0.5 + rng.random())
        self.front.reports_wait = True
        self._slow_down(self._callback_s)
        cluster.world.at(cluster.world.now + _SLOW_S, partial(self._slow_down, 0.0))
        dead, flapping, *_ = rng.sample(sorted(self._workers), 3)
        if rng.random() < 0.5:
            self._workers[dead].kill()
        else:
            dead = ""
        struck_at = cluster.world.now
        self._strike()
        is_quick = not self._callback_s and self._blow != "stall"
        patience = _REJOIN_S + _MOVE_S + (0 if is_quick else _SLOW_S)
        if is_quick and rng.random() < 0.5:
            cluster.world.at(struck_at + 1.0, partial(self._flap, flapping, struck_at + patience))
        cluster.run_for(patience)
        for job, calls in self._calls.items():
            if calls[-1].worker == dead:
                self.violate("dead-member-holds", f"no member has taken {job} over from {dead}")
            if len(calls) > 1 + (calls[0].worker == dead):
                self.violate("job-repeated", f"{job} has begun again beside a healthy worker: {calls}")

    async def _create(self, bus: Client) -> None:
        await bus.create_topic("jobs", partitions=self._size)
        for name in self._groups:
            definition = GroupDefinition(topics="jobs", ordering=name, ack_timeout=_ACK_TIMEOUT_S)
            await bus.create_group(name, definition)

    async def _publish(self, bus: Client) -> None:
        """Publish a job for each worker. Workers have slots for all, so a repeated job begins at once."""
        for number in range(self._size):
            await bus.publish("jobs", b"job", key=str(number))

    async def _work(self, process: ClientProcess) -> None:
        async with process.client(CLIENT_OPTIONS) as bus:
            for name in self._groups:

                async def handle(record: Record, group: str = name) -> None:
                    call = _Call(process.name, self.cluster.world.now)
                    self._calls[group, record.partition, record.offset].append(call)
                    await asyncio.sleep(_JOB_S)

                bus.subscriber("jobs", group=name, ordering=name, concurrency=self._size)(handle)
            await bus.run(signals=False)

    def _slow_down(self, callback_s: float) -> None:
        for broker in self.front.processes.values():
            broker.loop.callback_s = callback_s

    def _strike(self) -> None:
        cluster, leader = self.cluster, self.cluster.elect()
        self.timeline.note(self._blow, leader.node_id)
        loop = self.front.processes[leader.node_id].loop
        match self._blow:
            case "kill":
                cluster.crash(leader.node_id)
            case "transfer":
                assert leader.engine is not None
                leader.engine.hand_over("", 2.0)
            case "freeze":
                cluster.pause(leader.node_id)
                self.front.pause(leader.node_id)
            case "reconnect":
                for name in self._workers:
                    self._cut(name)
            case "stall":
                loop.stop_running()
                cluster.world.at(cluster.world.now + _ACK_TIMEOUT_S * (1 + self._rng.random()), loop.resume)

    def _cut(self, worker: str) -> None:
        for node_id in self.cluster.ids:
            self.front.clients.cut(worker, address_of(node_id), "refused")
            self.front.clients.heal(worker, address_of(node_id))

    def _flap(self, worker: str, until: float) -> None:
        """Break a worker's connections again and again, which must not prolong the wait for a dead one."""
        self._cut(worker)
        if (at := self.cluster.world.now + 0.3) < until:
            self.cluster.world.at(at, partial(self._flap, worker, until))
