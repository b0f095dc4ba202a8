"""The real services on simulated nodes, and clients of the real library to use them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Literal

import grpc

from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.chaos.sim.environment.loop import Loops, SimLoop
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.rpc import ClientNetwork, SimServer, open_channel
from holdfast.client.client import Client
from holdfast.client.options import CHANNEL_OPTIONS, ClientOptions
from holdfast.client.transport.effects import Effects, Observer
from holdfast.cluster.archive.planning import Sizes
from holdfast.cluster.configuration import Configuration
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.engine import Engine
from holdfast.cluster.raft.membership.changes import Change
from holdfast.cluster.results import Completed, EngineStatus, Progress, Role
from holdfast.rpc.features.archive.engine import Archive as ArchiveEngine
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.topology import Topology
from holdfast.rpc.process.node_services import NodeServices
from holdfast.rpc.runtime.node import Node
from holdfast.rpc.settings import Archive, Limits, Maintenance, Member, Settings, Tls
from holdfast.storage.damage import DamagedRowError

_START = Progress(0, 0, 0, Role.FOLLOWER, None)
#: Retention is looked after more often than in life, so that trims happen within a run.
_MAINTENANCE = Maintenance(interval_ms=2_000)

Death = Literal["reset", "end", "silent"]


class _Asked:
    """The engine as its services see it; the simulation is told that it was asked something."""

    def __init__(self, node: SimNode, engine: Engine) -> None:
        self._node = node
        self._engine = engine

    def propose(self, op: bytes, token: object, deadline: float, term: int = 0) -> None:
        self._node.touched = True
        self._engine.propose(op, token, deadline, term)

    def read_barrier(self, token: object, deadline: float) -> None:
        self._node.touched = True
        self._engine.read_barrier(token, deadline)

    def reconfigure(self, change: Change, token: object, deadline: float) -> None:
        self._node.touched = True
        self._engine.reconfigure(change, token, deadline)

    def raise_level(self, without: Collection[str], token: object, deadline: float) -> None:
        self._node.touched = True
        self._engine.raise_level(without, token, deadline)

    def found(self, token: object, deadline: float) -> None:
        self._node.touched = True
        self._engine.found(token, deadline)

    def hand_over(self, node_id: str, timeout: float, *, urgent: bool = False) -> None:
        self._node.touched = True
        self._engine.hand_over(node_id, timeout, urgent=urgent)

    def hand_over_obstacle(self, node_id: str) -> str:
        return self._engine.hand_over_obstacle(node_id)

    def configuration(self) -> Configuration:
        return self._engine.configuration()

    def repair(
        self,
        damage: DamagedRowError,
        token: object | None = None,
        deadline: float = 0.0,
        *,
        needed: bool = False,
    ) -> None:
        self._node.touched = True
        self._engine.repair(damage, token, deadline, needed=needed)

    def stamp_us(self) -> int:
        return self._engine.stamp_us()

    def last_stamp_us(self) -> int:
        return self._engine.last_stamp_us()

    def rewind_clock(self) -> None:
        self._engine.rewind_clock()

    def keep_log_for_backup(self, index: int) -> None:
        self._node.touched = True
        self._engine.keep_log_for_backup(index)

    def status(self) -> EngineStatus:
        return self._engine.status()


class _Sink:
    """Reports reach the bridge without a detour over the loop: tasks run after the turn anyway.

    But where the order of a moment is drawn: then they are noted at once, and told behind what
    is due on the loop, as in a broker.
    """

    def __init__(self, bridge: EngineBridge, loop: SimLoop, front: Front) -> None:
        self._bridge = bridge
        self._loop = loop
        self._front = front
        #: Reports that wait to be told on the loop; none may pass them.
        self._waiting = 0

    def deliver(self, completed: Sequence[Completed], progress: Progress) -> None:
        if self._front.reports_wait or self._waiting:
            self._waiting += 1
            self._bridge.deliver(completed, progress)
            self._loop.call_soon(self._told)
        else:
            # A broker applies a report on its running loop, and the fast path reads that loop's clock.
            outer = asyncio._get_running_loop()
            asyncio._set_running_loop(self._loop)
            try:
                self._bridge.report(completed, progress)
            finally:
                asyncio._set_running_loop(outer)

    def _told(self) -> None:
        self._waiting -= 1


class NodeProcess:
    """The services of one node from its start to its end."""

    def __init__(self, front: Front, node: SimNode) -> None:
        assert node.engine is not None
        self.node = node
        self.address = address_of(node.node_id)
        self.loop = loop = front.loops.loop(node.node_id, node.clock)
        loop.disk = node.store.cold
        self.bridge = EngineBridge(loop, node.clock, node.progress or _START)
        node.sink = _Sink(self.bridge, loop, front)
        node.watched = self.bridge.watched
        engine = _Asked(node, node.engine)
        self.bridge.attach(engine)
        settings = front.settings(node.node_id)
        topology = Topology(settings)
        topology.follow(engine.configuration)
        shared = Node(
            settings,
            topology,
            node.store,
            self.bridge,
            engine,
            node.clock,
            "sim",
            connect=partial(open_channel, front.clients, node.node_id, loop),
            delivery=front.delivery,
        )
        self.services = NodeServices(
            shared, open_bucket=lambda url: front.cluster.bucket, random_bytes=front.salts.randbytes
        )
        self.archive = shared[ArchiveEngine]
        self.archive.sizes = front.archive_sizes
        # Some of the store's late uploads take longer, and become unknown objects.
        self.archive.cleaner.late_upload_s = 1.0
        shared.chunks.max_bytes = front.cache_bytes
        self._front = front
        loop.call_soon(self.services.leader_jobs.start)
        front.clients.serve(SimServer(self.address, loop, self.services.handlers))

    def die(self, how: Death) -> None:
        """The process is gone, and its connections with it."""
        self.node.sink = self.node.watched = None
        self._front.clients.server_died(self.address, how)
        self._front.clients.client_died(self.node.node_id)
        self.loop.bury()


class Front:
    """Services on every node of a cluster, and what stands between them and their clients.

    Args:
        cluster: its nodes may be running already.
        limits, maintenance: of every node.
        on_error: called with a loop's name and context for every error nobody handled.
    """

    def __init__(
        self,
        cluster: SimCluster,
        *,
        limits: Limits | None = None,
        maintenance: Maintenance = _MAINTENANCE,
        on_error: Callable[[str, dict[str, Any]], None] | None = None,
    ) -> None:
        self.cluster = cluster
        self.loops = Loops(cluster.world, on_error)
        self.clients = ClientNetwork(cluster.world)
        self.processes: dict[str, NodeProcess] = {}
        #: Of client programs.
        self.programs: list[ClientProcess] = []
        self.births = 0
        #: How the next node's death shows; None: as chance has it.
        self.death: Death | None = None
        #: What engines report waits its turn on the loops of their nodes.
        self.reports_wait = False
        #: Whether brokers write who changed what to the audit topic.
        self.audited = False
        #: Bounds of readers and consumers, for nodes that start from now on; None: as settings have them.
        self.delivery: DeliverySettings | None = None
        self.archive_sizes = Sizes()
        self.salts = cluster.world.stream("salts")
        self._archive = Archive()
        self.cache_bytes = self._archive.cache_mib << 20
        self._limits = limits or Limits()
        self._maintenance = maintenance
        self._rng = cluster.world.stream("front")
        cluster.run_ready = self.loops.run_ready
        for node in cluster.nodes.values():
            node.on_crash = partial(self.crashed, node)
            if node.up:
                self.started(node)

    @property
    def endpoints(self) -> list[str]:
        return [address_of(node_id) for node_id in self.cluster.ids]

    def settings(self, node_id: str) -> Settings:
        founders = () if node_id in self.cluster.spares else self.cluster.founders
        return Settings(
            node_id=node_id,
            cluster_id="sim",
            site=self.cluster.nodes[node_id].site,
            members={other: Member(address_of(other), peer_address_of(other)) for other in founders},
            join=not founders,
            advertise=address_of(node_id),
            peer_advertise=peer_address_of(node_id),
            limits=self._limits,
            maintenance=self._maintenance,
            archive=self._archive,
            # No file is read: links are made up.
            tls=Tls(cert="made up" if self.audited else ""),
        )

    def is_loading(self, group: str) -> bool:
        """Tell whether a leader is loading a group in steps."""
        found = (each.services.node.groups.live_group(group) for each in self.processes.values())
        return any(each.is_loading for each in filter(None, found))

    def hasten_archive(self) -> None:
        """Draw tiny sizes and short times, so that a run archives, fetches and deletes many objects."""
        rng = self.cluster.world.stream("archive")
        self.archive_sizes = Sizes(
            rng.choice((200, 5_000)), rng.choice((1, 3, 20)), rng.choice((2_000, 50_000))
        )
        self.cache_bytes = rng.choice((1, 30_000, 1 << 20))
        self._archive = Archive(delete_after_ms=rng.choice((0, 500)))
        self._maintenance = Maintenance(interval_ms=rng.choice((100, 300)))

    # -- nodes -------------------------------------------------------------------------------

    def started(self, node: SimNode) -> None:
        """To be called when a node's engine has been made."""
        self.processes[node.node_id] = NodeProcess(self, node)

    def crashed(self, node: SimNode) -> None:
        """Called when a node's engine is gone."""
        process = self.processes.pop(node.node_id, None)
        if process is not None:
            how: Death = self.death or ("reset" if self._rng.random() < 0.5 else "end")
            process.die(how)
            self.clients.thaw(process.address)

    def pause(self, node_id: str) -> None:
        """SIGSTOP, to be called with ``SimCluster.pause``."""
        process = self.processes.get(node_id)
        if process is not None:
            process.loop.stop_running()
            self.clients.freeze(process.address)

    def resume(self, node_id: str) -> None:
        process = self.processes.get(node_id)
        if process is not None:
            process.loop.resume()
            self.clients.thaw(process.address)

    # -- clients -------------------------------------------------------------------------------

    def process(self, name: str) -> ClientProcess:
        """A client process: a loop of its own, which may die."""
        process = ClientProcess(self, name)
        self.programs.append(process)
        return process

    def close(self) -> None:
        """The end of the simulation: unwind all that still runs."""
        for program in list(self.programs):
            program.kill()
        for process in list(self.processes.values()):
            process.die("reset")
        self.processes.clear()


class ClientProcess:
    """What a client program runs in. Made by ``Front.process``."""

    def __init__(self, front: Front, name: str) -> None:
        self.name = name
        self.loop: SimLoop = front.loops.loop(name)
        front.births += 1
        # Its own in each life: a producer's id must not come again.
        self.rng = front.cluster.world.stream(f"client/{name}/{front.births}")
        self._front = front

    def client(
        self,
        options: ClientOptions | None = None,
        observer: Observer | None = None,
        endpoints: Sequence[str] = (),
    ) -> Client:
        """Make a client of the real library, not started. Without ``endpoints`` it is given all brokers."""
        chance = random.Random(self.rng.getrandbits(64))
        world = self._front.cluster.world
        effects = Effects(
            channel=self.channel,
            jitter=chance.random,
            shuffle=chance.shuffle,
            producer_id=lambda: chance.randrange(1, 1 << 63),
            transaction_id=lambda: chance.randbytes(16),
            wall_us=lambda: 1_700_000_000_000_000 + int(world.now * 1_000_000),
            process_name=str,
            observer=observer,
            # Looks take part in the order of events, and simulated lives are shorter than a few of them.
            look_seconds=0.0,
        )
        return Client(endpoints or self._front.endpoints, options or ClientOptions(), effects)

    def channel(self, address: str, credentials: grpc.ChannelCredentials | None = None) -> grpc.aio.Channel:
        """Make a channel, for calls that the client library does not make."""
        return open_channel(self._front.clients, self.name, self.loop, address, CHANNEL_OPTIONS)

    def kill(self) -> None:
        """Die without a goodbye; not to be called from within the process itself."""
        if self in self._front.programs:
            self._front.programs.remove(self)
            self._front.clients.client_died(self.name)
            self.loop.bury()
