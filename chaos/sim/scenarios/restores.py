"""A scenario in which the cluster goes back to an earlier state, while its clients keep running."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from holdfast.chaos.restored_clients import RestoredClients
from holdfast.chaos.sim.cluster import Divergence
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.scenarios.scenario import Scenario
from holdfast.client.client import Client
from holdfast.client.options import ClientOptions
from holdfast.cluster.configuration import Member
from holdfast.cluster.recovery import recover
from holdfast.storage.port import Table

#: A publish outlasts the restore, and a connection that broke without notice.
CLIENT_OPTIONS = ClientOptions(trace_context=False, delivery_timeout=90.0)

Backup = dict[Table, list[tuple[bytes, bytes]]]


class Restores(Scenario):
    """Draws the circumstances of a restore from the seed, and has ``RestoredClients`` judge the result."""

    def execute(self) -> None:
        """Run clients, take a backup, restore it later, and judge."""
        cluster, rng = self.cluster, self.cluster.world.stream("restore")
        clients = RestoredClients(cluster.world.stream("restored-clients"), slow=6.0)
        self.found()
        self._operate(self.front.endpoints, clients.create_topics)
        for name in clients.publishers | clients.readers:
            process = self.front.process(name)
            process.loop.create_task(clients.run(name, process.client(CLIENT_OPTIONS)))
        cluster.run_until(lambda: clients.at_work, 20.0)
        node_id = rng.choice(cluster.ids)
        backup = self.back_up(node_id)
        cluster.run_for(rng.choice((0.0, 0.5, 2.0)))
        # Sometimes one old broker keeps running without a majority, at an address that clients were given.
        survivor = rng.choice((None, rng.choice(cluster.ids)))
        for each in cluster.ids:
            if each != survivor or each == node_id:
                cluster.crash(each)
        cluster.run_for(rng.choice((0.01, 1.0)))
        # Readers that return late find other records at their offsets.
        for name in clients.readers:
            if rng.random() < 0.5:
                self.timeline.note("late", name)
                self.front.clients.cut(name, address_of(node_id), "refused")
        clients.old_cluster_gone = True
        self.restore(node_id, backup)
        cluster.run_until(lambda: len(clients.acked) > 40, 60.0)
        if rng.random() < 0.5:
            cluster.restart(node_id)
        self.front.clients.heal_all()
        cluster.run_for(1.0)
        for promise, detail in self._operate([address_of(node_id)], clients.judge):
            self.violate(promise, detail)

    def found(self) -> None:
        """Start the brokers, and wait until they know their history."""
        for node_id in self.cluster.ids:
            self.cluster.start(node_id)
        self.cluster.elect(10.0)
        self.cluster.run_until(
            lambda: all(each.bridge.progress.history for each in self.front.processes.values())
        )

    def back_up(self, node_id: str) -> Backup:
        """Copy the rows of a broker."""
        self.timeline.note("backup", node_id)
        with self.cluster.nodes[node_id].store.read() as reader:
            return {table: list(reader.scan(table)) for table in Table}

    def restore(self, node_id: str, backup: Backup) -> None:
        """Give a broker its earlier rows, and start it as a cluster of one, as ``holdfast recover`` does."""
        self.timeline.note("restore", node_id)
        self.cluster.crash(node_id)
        store, rng = self.cluster.nodes[node_id].store, self.cluster.world.rng
        store.wipe()
        writer = store.writer()
        for table, rows in backup.items():
            for key, value in rows:
                writer.put(table, key, value)
        own = Member(node_id, address_of(node_id), peer_address_of(node_id), directory=rng.randbytes(16))
        recover(writer, own, rng.randbytes(16))
        store.commit()
        self.cluster.founders = [node_id]
        self.cluster.start(node_id)

    def _operate[T](self, endpoints: list[str], work: Callable[[Client], Awaitable[T]]) -> T:
        """Run an operator's program, and the cluster until that returns."""
        process = self.front.process("operator")

        async def program() -> T:
            async with process.client(CLIENT_OPTIONS, endpoints=endpoints) as bus:
                return await work(bus)

        task = process.loop.create_task(program())
        if not self.cluster.run_until(task.done, 200.0):
            raise Divergence(f"the operator's program does not return (seed {self.cluster.seed})")
        return task.result()
