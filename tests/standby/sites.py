"""Runs two simulated sites, and clients of both."""

from __future__ import annotations

from dataclasses import replace

from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import NONE
from holdfast.chaos.sim.scenarios.site_loss import SiteLoss
from holdfast.client.options import ClientOptions
from holdfast.cluster import promotion
from holdfast.cluster.levels import LATEST
from holdfast.cluster.lost_records import LostRecords
from holdfast.storage import topics
from holdfast.v1 import peer_pb2


class Sites(SiteLoss):
    """Runs n1 in site east and standbys from n2 on, with the record `a` in topic `t`.

    The standbys are in site west, except those in ``north``.
    """

    def __init__(self, standbys, voters=1, north=(), **settings):
        super().__init__(
            Plan(1, nodes=voters, settings=1, storm=0.0, faults=(), level=LATEST, spares=standbys), NONE
        )
        self.cluster.settings = replace(self.cluster.settings, **settings)
        for node_id in north:
            self.cluster.nodes[node_id].site = "north"
        self.found()
        self.process = self.front.process("client")
        # The garbage collector must not take an open client, whose tasks are still pending.
        self._clients = []
        self.bus = self.client("n1")
        self.run(self.bus.create_topic("t", partitions=1))
        self.publish(b"a")

    def applying(self, node, index, entry):
        """Allow different entries within a site, because the tests promote the wrong standby, too."""

    def client(self, *node_ids, **options):
        options = ClientOptions(trace_context=False, **options)
        self._clients.append(self.process.client(options, endpoints=list(map(address_of, node_ids))))
        return self.run(self._clients[-1].start())

    def run(self, work):
        task = self.process.loop.create_task(work)
        assert self.cluster.run_until(task.done, 90)
        return task.result()

    def publish(self, *values, bus=None):
        self.run((bus or self.bus).publish_many("t", values))
        self.cluster.run_for(0.2)

    def values(self, node_id, **options):
        bus = self.client(node_id, discover=False)

        async def read():
            return [record.value async for record in bus.replay("t", **options)]

        return self.run(read())

    def follow(self, topics, bus=None, **options):
        """Start a replay that follows, and return its task and the list of its records."""
        records = []

        async def read():
            async for record in (bus or self.bus).replay(topics, follow=True, **options):
                records.append(record)

        task = self.process.loop.create_task(read())
        self.cluster.run_for(0.5)
        return task, records

    def core(self, node_id):
        return self.cluster.nodes[node_id].engine.core

    def receive_uncommitted(self, node_id):
        """Give a standby that is cut off the newest entries of n1, but not the news of their commit."""
        log, leader = self.core(node_id).journal, self.core("n1").journal
        for index in range(log.last_index + 1, leader.last_index + 1):
            log.add(leader.command(index), index, log.last_term)

    def lose_east(self):
        self.cluster.crash("n1")
        self.promote("n2")
        self.cluster.run_for(2)

    def lost(self, node_id):
        self.cluster.crash(node_id)
        writer = self.cluster.nodes[node_id].store.writer()
        return [record.value for record in LostRecords(writer, node_id).appended(topics.find(writer, "t"))]

    def hello_of_copy(self, node_id="n2"):
        """Return the handshake that a promoted copy of a standby's directory would send."""
        with self.cluster.nodes[node_id].store.read() as reader:
            parents = [promotion.plan(reader, node_id).parent.to_proto()]
        return peer_pb2.Hello(
            node_id=node_id, software_version="2.0.0", max_level=LATEST, history=b"copy", parents=parents
        )

    def knock(self, node_id, hello):
        """Let a broker hear the handshake of a process that is not simulated."""
        assert self.core(node_id).greeting.refusal(hello, 1)
