"""A cluster of real engines in virtual time, with checks that run at every step."""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol

from holdfast.chaos.sim.environment.bucket import FaultyBucket
from holdfast.chaos.sim.environment.cold_disk import ColdDisk
from holdfast.chaos.sim.environment.disk import PowerCut, SimStore
from holdfast.chaos.sim.environment.network import SimNetwork, SimTransport, address_of, peer_address_of
from holdfast.chaos.sim.environment.world import NodeClock, World
from holdfast.chaos.sim.machine import LedgerMachine, record_op
from holdfast.cluster import events as engine_events
from holdfast.cluster.configuration import Configuration, Member, founding
from holdfast.cluster.engine import Engine, EngineSettings
from holdfast.cluster.ports import NO_LOAD, Load
from holdfast.cluster.raft.cures import ALL, Cures
from holdfast.cluster.raft.host import AppliedLike, MachineLike
from holdfast.cluster.raft.membership.changes import Change
from holdfast.cluster.results import Completed, Progress, ResultSink, Role
from holdfast.errors import HoldfastError, StorageError
from holdfast.storage import configuration, incarnation, views
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader, Writer


class Divergence(AssertionError):
    """A safety property does not hold; the message carries the seed."""


@dataclass
class SimCall:
    """One proposal or barrier, and its end."""

    value: bytes
    node_id: str
    started: float
    ended: float = 0.0
    done: Completed | None = None
    #: Of a barrier: the highest log index acknowledged to anybody when it began.
    must_see: int | None = None

    @property
    def ok(self) -> bool:
        return self.done is not None and self.done.error is None

    @property
    def error(self) -> HoldfastError | None:
        return None if self.done is None else self.done.error


@dataclass(frozen=True, slots=True)
class Alarm:
    """Holds a node's report that the brokers' states differ, or its start with a stored verdict."""

    node_id: str
    at: float
    has_diverged: bool
    text: str

    def __str__(self) -> str:
        return f"{self.node_id} says: {self.text}"


class Asked:
    """A token that hears of its own end, though the node has services."""

    __slots__ = ()

    def ended(self, done: Completed) -> None:
        raise NotImplementedError


class Watch(Protocol):
    """Told of everything that happens to nodes."""

    def applying(self, node: SimNode, index: int, entry: bytes) -> None: ...

    def event(self, node: SimNode, event: object) -> None: ...

    def turned(self, node: SimNode) -> None:
        """A turn is over; the node may have died in it."""
        ...

    def started(self, node: SimNode) -> None: ...

    def crashed(self, node: SimNode) -> None: ...


class _Checked:
    """A state machine whose every step is compared with what other replicas did."""

    def __init__(self, inner: MachineLike, node: SimNode) -> None:
        self.inner = inner
        self._node = node

    def apply(self, w: Writer, index: int, entry: bytes) -> AppliedLike:
        cluster = self._node.cluster
        if cluster.watch is not None:
            cluster.watch.applying(self._node, index, entry)
        else:
            cluster.check_applied(self._node.node_id, index, entry)
        return self.inner.apply(w, index, entry)

    def reset(self) -> None:
        self.inner.reset()


#: What a damaged row says of a data directory.
_ZEROED = incarnation.Incarnation(bytes(16), 0)


@dataclass
class SimNode:
    """One node: a store that survives crashes, and an engine while it is up."""

    cluster: SimCluster
    node_id: str
    clock: NodeClock
    store: SimStore
    engine: Engine | None = None
    transport: SimTransport | None = None
    busy_until: float = 0.0
    progress: Progress | None = None
    events: list[object] = field(default_factory=list)
    failure: BaseException | None = None
    paused: bool = False
    #: Where the engine's results go besides; None: every token is a SimCall.
    sink: ResultSink | None = None
    #: Tells whether a client of the node's services waits for new entries.
    watched: Callable[[], bool] | None = None
    #: Told when the node's process dies, after its engine is gone.
    on_crash: Callable[[], None] | None = None

    #: It has come back with an empty disk and is not known to be a voter again.
    wiped: bool = False
    #: The disks that were taken out, by the name of their data directory.
    old_disks: dict[bytes, SimStore] = field(default_factory=dict)
    #: Its machine is broken, so attempts to start it do nothing.
    dead: bool = False
    #: The highest feature level that its release knows; 0: as the settings of the cluster have it.
    max_level: int = 0
    #: Its setting ``site``, which takes effect at its next start.
    site: str = ""
    #: Its setting ``members`` with addresses, which takes effect at its next start. None: the founders.
    named: Configuration | None = None
    #: What its engine learns of its processor and its reads, from its next start on.
    load: Load = NO_LOAD
    #: Its next turn is to be computed anew: it has turned, or was asked something.
    touched: bool = True
    #: When it has something to do though nothing arrives, in the world's time.
    wake: float = 0.0

    @property
    def up(self) -> bool:
        return self.engine is not None

    @property
    def configuration(self) -> Configuration | None:
        """The newest one in its log, whatever the engine makes of it; None: there is none."""
        return None if self.engine is None else self.engine.core.journal.configuration

    @property
    def directory(self) -> bytes:
        """The name of its data directory; empty: it has none."""
        try:
            found = incarnation.read(self.store.durable_view())
        except StorageError:
            found = _ZEROED
        if found is None:
            return b""
        # The row may be damaged on purpose, also in part: it is the same directory, as its broker knows.
        return found.directory if self.engine is None else self.engine.core.directory.name

    def plan(self) -> None:
        """Find out when the engine has something to do next, though nothing arrives."""
        assert self.engine is not None
        self.touched = False
        clock = self.clock
        self.wake = clock.world_time(self.engine.next_wakeup(clock.monotonic()))

    def due(self, now: float) -> bool:
        """Whether it is up, and its engine has something to do."""
        if self.busy_until > now or self.engine is None or self.paused:
            return False
        if self.touched:
            self.plan()
        return self.wake <= now or bool(self.transport.inbox)  # type: ignore[union-attr]

    def deliver(self, completed: Sequence[Completed], progress: Progress) -> None:
        """The engine's result sink."""
        self.progress = progress
        if self.sink is not None:
            theirs = []
            for done in completed:
                if isinstance(done.token, Asked):
                    done.token.ended(done)
                else:
                    theirs.append(done)
            self.sink.deliver(theirs, progress)
            return
        for done in completed:
            call = done.token
            assert isinstance(call, SimCall)
            if call.done is not None:
                raise Divergence(f"{call.value!r} was answered twice (seed {self.cluster.seed})")
            call.done = done
            call.ended = self.clock.monotonic()
            if done.error is None:
                self.cluster.check_answer(call, done, progress)

    def values(self) -> list[bytes]:
        """What this node has applied, shown to readers or not yet."""
        return LedgerMachine.values(self.store.writer())

    def digest(self) -> bytes:
        with self.store.read() as reader:
            return LedgerMachine.digest(reader)


class SimCluster:
    """``nodes`` engines named n1, n2, ...; nothing runs until ``run_for`` or ``run_until``.

    ``spares`` more are named after them, and wait to be added to the cluster once they are started.
    ``sites`` maps node ids to their setting ``site``.

    Checked at every step: no two nodes apply different entries at one index, no
    term has two leaders, nothing is answered twice, no barrier misses what was
    acknowledged before it.
    """

    def __init__(
        self,
        nodes: int = 3,
        *,
        seed: int = 1,
        settings: EngineSettings | None = None,
        cures: Cures = ALL,
        machine: Callable[[], MachineLike] = LedgerMachine,
        start: bool = True,
        spares: int = 0,
        sites: Mapping[str, str] | None = None,
    ) -> None:
        self.seed = seed
        self.world = World(seed)
        self.bucket = FaultyBucket(self.world)
        self.settings = settings or EngineSettings()
        self.cures = cures
        self.ids = [f"n{number}" for number in range(1, nodes + spares + 1)]
        #: Who founds the cluster.
        self.founders = self.ids[:nodes]
        #: Who waits to be added when it starts on an empty disk.
        self.spares = set(self.ids[nodes:])
        self.network = SimNetwork(self.world, self.ids)
        self.calls: list[SimCall] = []
        self.steps = 0
        #: Runs what is ready on an event loop in virtual time, after each moment's turns.
        self.run_ready: Callable[[], int] | None = None
        #: Runs a moment in an order of its own; says whether it has.
        self.run_moment: Callable[[], bool] | None = None
        #: Judges instead of the checks built in here.
        self.watch: Watch | None = None
        #: Nodes that have crashed at least once.
        self.crashed: set[str] = set()
        #: A cluster on copies of the disks shares this list with its original.
        self.alarms: list[Alarm] = []
        self.barriers: list[SimCall] = []
        self._acked_index = 0
        self._still = 0
        self._make_machine = machine
        self._applied: dict[int, bytes] = {}
        self._leaders: dict[int, str] = {}
        self.nodes: dict[str, SimNode] = {}
        self._running: list[SimNode] = []
        for node_id in self.ids:
            clock = NodeClock(self.world)
            store = SimStore(clock, self.world.rng)
            self.nodes[node_id] = SimNode(self, node_id, clock, store, site=(sites or {}).get(node_id, ""))
        if start:
            for node_id in self.founders:
                self.start(node_id)

    # -- nodes --------------------------------------------------------------------

    def charge_reads(self, keep_s: float, stalled: Callable[[str], None]) -> None:
        """Give each node a ``ColdDisk`` with these arguments, before it starts."""
        for node in self.nodes.values():
            disk = ColdDisk(self.world, node.clock, keep_s, stalled)
            disk.wake = partial(setattr, node, "touched", True)
            node.store.charge_reads(disk)

    def start(self, node_id: str) -> SimNode:
        """Start a node's process on what its store holds."""
        node = self.nodes[node_id]
        if node.engine is not None or node.dead:
            return node
        node.store.power = "on"
        founders = () if node_id in self.spares else self.founders
        settings = replace(self.settings, site=node.site) if node.site else self.settings
        if node.max_level:
            settings = replace(settings, max_level=node.max_level)
        members = node.named or founding(founders)
        own = node.named.member(node_id) if node.named else None
        own = own or Member(node_id, address_of(node_id), peer_address_of(node_id))
        peers = {member.node_id: member.peer for member in members.members}
        node.transport = SimTransport(node_id, self.network, node.clock, peers, own)
        try:
            node.engine = Engine(
                settings=settings,
                node_id=node_id,
                members=members,
                own=own,
                store=node.store,
                transport=node.transport,
                clock=node.clock,
                rng=random.Random(self.world.rng.getrandbits(64)),
                machine=_Checked(self._make_machine(), node),
                sink=node,
                watched=lambda: node.watched is not None and node.watched(),
                events=lambda event: self._on_event(node, event),
                cures=self.cures,
                threads=node.store.cold,
                load=node.load,
            )
        except HoldfastError as error:
            # What it needs to start is damaged.
            node.failure = error
            if self.watch is not None:
                self.watch.crashed(node)
            return node
        self._note_alarm(node)
        node.store.starting = True
        node.engine.start()
        node.store.starting = False
        node.touched = True
        node.busy_until = 0.0
        self._changed()
        if self.watch is not None:
            self.watch.started(node)
        return node

    def crash(self, node_id: str) -> None:
        """Kill -9 or power cut: what was not committed is gone, what was sent is not."""
        node = self.nodes[node_id]
        if node.engine is None:
            return
        node.engine = None
        node.transport = None
        node.paused = False
        self._changed()
        node.store.power_cut()
        self.crashed.add(node_id)
        self.network.detach(node_id)
        if node.on_crash is not None:
            node.on_crash()
        if self.watch is not None:
            self.watch.crashed(node)

    def restart(self, node_id: str) -> SimNode:
        self.crash(node_id)
        return self.start(node_id)

    def wipe(self, node_id: str) -> None:
        """The node dies, and its disk is replaced by an empty one; start it again."""
        node = self.nodes[node_id]
        directory = node.directory
        self.crash(node_id)
        disk = node.store.wipe()
        if directory:
            node.old_disks[directory] = disk
        node.wiped = True
        if 2 * len({node_id, *self.spares}.intersection(self.founders)) > len(self.founders):
            # A majority of the founders may be empty now, and would found another cluster without --join.
            self.spares.add(node_id)

    def mount(self, node_id: str, directory: bytes) -> None:
        """Stop a node, and replace its disk by one of its ``old_disks``."""
        self.wipe(node_id)
        node = self.nodes[node_id]
        node.store.exchange(node.old_disks.pop(directory))

    def renew(self, node_id: str) -> SimNode:
        """Start a node that is no member on an empty disk, so that it can be added."""
        self.crash(node_id)
        node = self.nodes[node_id]
        node.store.wipe()
        node.wiped = False
        self.spares.add(node_id)
        return self.start(node_id)

    def install(self, node_id: str, max_level: int) -> SimNode:
        """Start a node again with the release that knows feature levels up to this one.

        A release takes no data that belongs to a later level: then the node stays at its own.
        """
        self.crash(node_id)
        node = self.nodes[node_id]
        try:
            with node.store.read() as reader:
                stored = [*configuration.read_notes(reader), configuration.read_applied(reader)]
                needed = max((Configuration.decode(each.content).level for each in stored if each), default=0)
        except DamagedRowError:
            # The level of the data is unknown, but the present release and all later ones take it.
            needed = node.max_level or self.settings.max_level
        if needed <= max_level:
            node.max_level = max_level
        return self.start(node_id)

    def pause(self, node_id: str) -> None:
        """SIGSTOP: the process does nothing; its links stay up."""
        self.nodes[node_id].paused = True
        self._changed()

    def resume(self, node_id: str) -> None:
        self.nodes[node_id].paused = False
        self._changed()

    @contextmanager
    def read(self, node: SimNode) -> Iterator[Reader]:
        """Read a node's store for a check. Archived records come straight from the bucket."""
        with node.store.read() as reader:
            yield views.with_chunks(reader, partial(self.bucket.rows, reader))

    def leader(self) -> SimNode | None:
        """The leader of the highest term among the nodes that are up."""
        leading = [
            node
            for node in self.nodes.values()
            if node.engine is not None and node.engine.core.leading and not node.paused
        ]
        return max(leading, key=lambda node: node.engine.core.term if node.engine else 0, default=None)

    @property
    def configuration(self) -> Configuration:
        """The newest members, as the leader's log has them, or else that of the highest term."""
        known = [node for node in self.nodes.values() if node.configuration is not None]
        leader = self.leader()
        if leader is None and known:
            leader = max(known, key=lambda node: node.engine.core.journal.last_term if node.engine else 0)
        return leader.configuration if leader and leader.configuration else founding(self.founders)

    @property
    def members(self) -> list[SimNode]:
        """The nodes that are members by now."""
        present = self.configuration
        return [node for node in self.nodes.values() if node.node_id in present]

    def followers(self) -> list[SimNode]:
        leader = self.leader()
        return [node for node in self.nodes.values() if node.up and node is not leader]

    # -- work ----------------------------------------------------------------------

    def propose(
        self, value: bytes, node_id: str | None = None, timeout: float = 5.0, term: int = 0
    ) -> SimCall:
        """Hand a value to a node (the leader unless named). Refusals end the call at once."""
        node = self.nodes[node_id] if node_id is not None else self.leader()
        if node is None or node.engine is None:
            raise ValueError("no such node is up")
        call = SimCall(value, node.node_id, self.world.now)
        self.calls.append(call)
        try:
            node.engine.propose(record_op(value), call, self.world.now + timeout, term)
        except HoldfastError as error:
            call.done = Completed(call, None, error, 0)
        return call

    def publish(self, value: bytes, node_id: str | None = None, timeout: float = 5.0) -> SimCall:
        """``propose``, and run until it is answered."""
        call = self.propose(value, node_id, timeout)
        self.run_until(lambda: call.done is not None, timeout + 1.0)
        return call

    def reconfigure(self, change: Change, node_id: str | None = None, timeout: float = 5.0) -> SimCall:
        """Change members or feature level, and run until it is answered."""
        node = self.nodes[node_id] if node_id is not None else self.leader()
        if node is None or node.engine is None:
            raise ValueError("no such node is up")
        call = SimCall(b"", node.node_id, self.world.now)
        node.engine.reconfigure(change, call, self.world.now + timeout)
        self.run_until(lambda: call.done is not None, timeout + 1.0)
        return call

    def barrier(self, node_id: str, timeout: float = 5.0) -> SimCall:
        node = self.nodes[node_id]
        if node.engine is None:
            raise ValueError("the node is down")
        call = SimCall(b"", node_id, self.world.now, must_see=self._acked_index)
        self.barriers.append(call)
        node.engine.read_barrier(call, self.world.now + timeout)
        return call

    # -- time ------------------------------------------------------------------------

    def step(self, limit: float) -> bool:
        """Go to the next moment at which something happens; False when that is past ``limit``."""
        world = self.world
        now = world.now
        soonest = world.next_time()
        for node in self._running:
            if node.touched:
                node.plan()
            wake = now if node.transport.inbox else node.wake  # type: ignore[union-attr]
            wake = max(wake, node.busy_until)
            if wake < soonest:  # noqa: PLR1730  (min() is a call, and this is the innermost loop)
                soonest = wake
        if soonest > limit:
            world.now = max(now, limit)
            return False
        if soonest > now:
            world.now = now = soonest
            self._still = 0
        else:
            self._still += 1
            if self._still > 10_000:
                raise Divergence(f"time stands still at {world.now} (seed {self.seed})")
        self.steps += 1
        if self.run_moment is not None and self.run_moment():
            return True
        world.run_due()
        for node in self._running:
            # As ``node.due`` says; this is the innermost loop.
            if node.touched:
                node.plan()
            if node.busy_until <= now and (
                node.wake <= now or node.transport.inbox  # type: ignore[union-attr]
            ):
                self.turn(node)
        if self.run_ready is not None:
            self.run_ready()
        return True

    @property
    def running(self) -> Sequence[SimNode]:
        """Nodes whose processes are up and do not stand still."""
        return self._running

    def _changed(self) -> None:
        """A node has come, gone, or stands still."""
        self._running = [node for node in self.nodes.values() if node.engine is not None and not node.paused]

    def turn(self, node: SimNode) -> None:
        """Let a node's engine turn, and die if that is what comes of it."""
        engine = node.engine
        if engine is None or node.paused:
            return
        node.clock.lag = 0.0
        node.touched = True
        try:
            if node.store.cold is None:
                engine.turn(0.0)
            else:
                with node.store.cold.step("engine"):
                    engine.turn(0.0)
        except PowerCut:
            self.crash(node.node_id)
        except HoldfastError as error:
            node.failure = error
            self.crash(node.node_id)
        node.busy_until = self.world.now + node.clock.lag
        node.clock.lag = 0.0
        if self.watch is not None:
            self.watch.turned(node)

    def _touch(self) -> None:
        """Somebody may have asked an engine something since it last turned."""
        for node in self.nodes.values():
            node.touched = True

    def run_for(self, seconds: float) -> None:
        self._touch()
        limit = self.world.now + seconds
        while self.step(limit):
            pass

    def run_until(self, condition: Callable[[], bool], limit: float = 10.0) -> bool:
        """Run until ``condition`` holds; False when it did not within ``limit`` seconds."""
        end = self.world.now + limit
        while not condition():
            self._touch()
            if not self.step(end):
                return condition()
        return True

    def elect(self, limit: float = 5.0) -> SimNode:
        """Run until there is a leader that everybody up and connected follows."""
        if not self.run_until(self._settled, limit):
            raise Divergence(f"no leader within {limit} s (seed {self.seed})")
        leader = self.leader()
        assert leader is not None
        return leader

    def _settled(self) -> bool:
        leader = self.leader()
        return leader is not None and leader.engine is not None and leader.engine.core.ready_to_read

    def settle(self, limit: float = 10.0) -> None:
        """Run until every node that is up has applied and committed the same, to the end."""

        def same() -> bool:
            leader = self.leader()
            if leader is None or leader.engine is None:
                return False
            last = leader.engine.core.journal.last_index
            return all(
                node.engine is None
                or (node.engine.status().visible_index == last and node.engine.core.commit_index == last)
                for node in self.nodes.values()
            )

        if not self.run_until(same, limit):
            state = {n.node_id: n.engine.status() for n in self.nodes.values() if n.engine}
            raise Divergence(f"replicas did not come together (seed {self.seed}): {state}")

    # -- checks -------------------------------------------------------------------------

    def check_applied(self, node_id: str, index: int, entry: bytes) -> None:
        digest = hashlib.sha256(entry).digest()
        known = self._applied.setdefault(index, digest)
        if known != digest:
            raise Divergence(f"{node_id} applies another entry at {index} (seed {self.seed})")

    def check_answer(self, call: SimCall, done: Completed, progress: Progress) -> None:
        if call.must_see is None:
            self._acked_index = max(self._acked_index, done.index)
        elif done.index < call.must_see or progress.visible_index < done.index:
            raise Divergence(
                f"a read on {call.node_id} sees {min(done.index, progress.visible_index)}, "
                f"and {call.must_see} was acknowledged before it (seed {self.seed})"
            )

    def _note_alarm(self, node: SimNode) -> None:
        """Note it if a node's status says that states differ."""
        assert node.engine is not None
        core = node.engine.core
        if text := core.divergence or core.agreement.difference:
            self.alarms.append(Alarm(node.node_id, self.world.now, bool(core.divergence), text))

    def _on_event(self, node: SimNode, event: object) -> None:
        if isinstance(event, engine_events.StatesDiffer):
            self._note_alarm(node)
        if self.watch is not None:
            self.watch.event(node, event)
            return
        node.events.append(event)
        if isinstance(event, engine_events.RoleChanged) and event.role is Role.LEADER:
            known = self._leaders.setdefault(event.term, node.node_id)
            if known != node.node_id:
                raise Divergence(f"{known} and {node.node_id} lead in term {event.term} (seed {self.seed})")

    def check_nothing_lost(self) -> None:
        """Everything acknowledged is applied once on every node that is up; replicas are identical."""
        acked = [call.value for call in self.calls if call.ok]
        digests = set()
        for node in self.nodes.values():
            if not node.up:
                continue
            values = node.values()
            counts: dict[bytes, int] = {}
            for value in values:
                counts[value] = counts.get(value, 0) + 1
            for value in acked:
                if counts.get(value) != 1:
                    raise Divergence(
                        f"{node.node_id} has acknowledged {value!r} {counts.get(value, 0)} times "
                        f"(seed {self.seed})"
                    )
            digests.add(node.digest())
        if len(digests) > 1:
            raise Divergence(f"replicas differ (seed {self.seed})")
