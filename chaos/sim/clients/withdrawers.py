"""Simulates an operator who withdraws garbage while routes, dead letters and redrives go on copying it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from holdfast import GroupDefinition, Nack
from holdfast.chaos.checker.erasure_events import MustStay, WithdrawalAsked, WithdrawalsAtRest
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.errors import HoldfastError, StorageError
from holdfast.records import decode_batch
from holdfast.storage import erasures, partitions, topics
from holdfast.storage.port import Reader

#: Begins the names of the withdrawer's topics, and is the name of its group.
WASTE = "waste"
_COPIES, _CHAINED, _DEAD = (f"{WASTE}.{name}" for name in ("copies", "chained", "dead"))


class Withdrawer(Actor):
    """Publishes good and bad records before, in and after a window, and withdraws the window's bad ones."""

    def __init__(self, front: Front, history: History, name: str) -> None:
        super().__init__(front, history, name)
        self._count = 0
        self._written: list[str] = []

    async def live(self) -> None:
        async with self.client() as bus:
            while not self.stopping and not await self._prepare(bus):
                await self.pause(0.05, 0.3)
            while not self.stopping:
                # A call that fails may still take effect, so each round has a number of its own.
                with suppress(HoldfastError):
                    await self._round(bus, self._count)
                self._count += 1
                await self.pause(0.02, 0.4)

    async def _prepare(self, bus: Client) -> bool:
        with suppress(HoldfastError):
            # A withdrawal searches topics by age, so it meets copies before their originals.
            for name in (_DEAD, _CHAINED, _COPIES, WASTE):
                await bus.create_topic(name, partitions=2, if_not_exists=True)
            await bus.set_route(_COPIES, WASTE, to=_COPIES, new_key="json.id", start="earliest")
            await bus.set_route(_CHAINED, _COPIES, to=_CHAINED, start="earliest")
            await bus.put_group(WASTE, GroupDefinition(topics=[_COPIES], ordering="none", dead_letter=_DEAD))
            return True
        return False

    async def _round(self, bus: Client, number: int) -> None:
        await self._write(bus, number)
        start, earlier = await bus.cut(), list(self._written)
        covers = await self._write(bus, number, is_window=True)
        end = await bus.cut()
        await self.pause(0.0, self.rng.choice((0.0, 0.0, 0.3)))
        where = f"json.round == {number} && json.bad"
        preview = await bus.withdraw(WASTE, start=start, end=end, where=where, dry_run=True)
        await self._write(bus, number)
        if self.rng.random() < 0.5 and self._are_copied(earlier):
            # Routes are fast, so only a seek makes them copy the window while the withdrawal begins.
            # The seek must go backwards, or the route would skip the earlier records.
            await bus.seek_route(_COPIES, start)
        await self.pause(0.0, self.rng.choice((0.0, 0.3)))
        cluster, note = self.front.cluster, WithdrawalAsked(covers, preview.records)
        engines = {node.node_id: node.engine for node in cluster.members}
        self.history.add(note)
        with TemporaryDirectory() as folder:
            done = await bus.apply_withdrawal(preview, save=Path(folder, "saved.ndjson"))
        note.returned = True
        for node in cluster.members:
            # A broker that has restarted applies the end of its log again before it has a leader's word.
            is_same = node.engine is not None and node.engine is engines.get(node.node_id)
            if is_same and node.node_id not in done.unconfirmed_brokers:
                with suppress(StorageError), cluster.read(node) as reader:
                    note.readable[node.node_id] = [name for _, name in _records(reader) if name in covers]

    def _are_copied(self, names: list[str]) -> bool:
        """Tell whether the first route has copied each named record that is stored."""
        cluster = self.front.cluster
        if (leader := cluster.leader()) is not None:
            with suppress(StorageError), cluster.read(leader) as reader:
                held = set(_records(reader))
                return all((_COPIES, name) in held for name in names if (WASTE, name) in held)
        return False

    async def _write(self, bus: Client, number: int, *, is_window: bool = False) -> list[str]:
        """Publish a few records in one transaction, and return the ids of those that are to be withdrawn."""
        records = {}
        for is_bad in self.rng.sample((True, True, True, False, False), 5)[: self.rng.randint(3, 5)]:
            self._count += 1
            records[f"{self.name}-{self._count}"] = is_bad
        self._written += records
        async with bus.transaction() as transaction:
            for name, is_bad in records.items():
                transaction.publish(
                    WASTE, {"id": name, "round": number, "bad": is_bad}, self.rng.choice("ab")
                )
        covers = [name for name, is_bad in records.items() if is_bad and is_window]
        self.history.add(
            MustStay([name for name in records if name not in covers], [WASTE, _COPIES, _CHAINED])
        )
        return covers


class Rejecter(Actor):
    """Turns the routed copies into dead letters, and redrives some of the letters."""

    async def live(self) -> None:
        async with self.client() as bus:
            while not self.stopping:
                with suppress(HoldfastError):
                    if found := await bus.receive(WASTE, 20, wait=0.2):
                        await self.pause(0.0, 0.1)
                        await bus.settle([], nacks=[Nack(each.token, kind="reject") for each in found])
                    if self.rng.random() < 0.3:
                        await bus.redrive_dead_letters(_DEAD, limit=5, force=True)
                await asyncio.sleep(0.05)


def read_withdrawals(cluster: SimCluster, history: History) -> None:
    """Note what the first member holds at rest."""
    with cluster.read(cluster.members[0]) as reader:
        history.add(WithdrawalsAtRest(list(_records(reader)), len(erasures.running(reader))))


def _records(reader: Reader) -> Iterator[tuple[str, str]]:
    for topic in (each for each in topics.scan(reader) if each.name.startswith(WASTE)):
        for number in range(topic.partitions):
            for row in partitions.index_scan(reader, topic.id, number, 0):
                if not row.is_hole:
                    values = decode_batch(partitions.read_batch(reader, row, verify=True)).values
                    yield from ((topic.name, json.loads(value)["id"]) for value in values if value)
