"""Describes what is going to happen in a run, as data that can be shrunk and printed."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from holdfast.chaos.sim.plans.fault import Fault
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings

#: Kinds of faults, and how often each is drawn.
KINDS: dict[str, float] = {
    "crash": 3.0,  # kill -9, back after a while
    "crash_all": 0.7,
    "power": 3.0,  # power goes in the middle of the next commit
    "power_all": 1.5,  # of all nodes at once
    "pause": 2.0,  # SIGSTOP
    "isolate": 3.0,  # one node from all others
    "split": 1.0,  # a minority from a majority
    "cut": 1.5,  # one pair: a bridge
    "one_way": 2.0,  # one direction of one pair, or of all of one node
    "reconnect": 1.5,  # a link breaks and is made anew
    "loss": 1.0,
    "slow_net": 1.5,  # latency beyond election timeouts
    "duplicate": 1.0,  # frames arrive twice
    "ghosts": 1.0,  # frames of earlier terms and connections arrive again
    "slow_disk": 2.0,
    "failed_fsync": 1.0,
    "full_disk": 1.0,
    "rot": 1.0,  # a bit of a stored row flips
    "torn": 0.5,  # the end of a stored row is lost
    "wipe": 1.0,  # the node comes back with an empty disk
    "clock_jump": 1.0,
    "drift": 0.7,
    "transfer": 1.0,  # the leader hands over
    "client_cut": 1.5,  # clients do not reach a node
    "foreign": 0.5,  # entries of a kind nobody knows
    "bad_snapshot": 0.5,  # a snapshot that is damaged and has the right checksum
    "echo": 0.5,  # in elections requests get lost, and answers come again, old ones too
    "outrun": 0.5,  # a leader comes back that knows less of its own log than the others
    "lost_handover": 0.5,  # the leader hands over, and does not hear of it
    "lull": 0.3,  # nothing is asked, and a follower does not hear the leader
}

#: Clients that some runs have beside the usual ones, and how often.
GUESTS: dict[str, float] = {
    "keyed": 0.3,  # publish with idempotency keys, their own and each other's
    "workers": 0.25,  # members of a defined group, whose handlers fail and die
    "transactors": 0.12,  # members of a group whose records only transactions settle
    "poisoned": 0.1,  # members of a group some of whose records kill them
    "operator": 0.15,  # members of a group that is redefined, sought, restored and redriven meanwhile
    "once": 0.08,  # members of a group whose records are settled before they are delivered
    "crew": 0.08,  # members whose handlers the SDK runs, some with hooks
    "callers": 0.12,  # programs without a stream, which call Receive and Settle
    "gatekeepers": 0.25,  # programs that give and take grants and tokens
    "tenants": 0.12,  # members of a group whose keys are tenants with limits
    "floods": 0.04,  # publishers that send more than brokers may hold, and a consumer that is too slow
    "filtered": 0.15,  # members of a group with a filter
    "routes": 0.25,  # routes that copy the main topic, and a program that changes them
    "timers": 0.25,  # programs that delay and cancel records, and set schedules
    "cuts": 0.2,  # programs that take cuts, and replay several topics between them
    "replays": 0.15,  # handlers with and without on_replay, and an operator who replays the main topic
    "erasers": 0.2,  # a program that erases keys, and an operator who vacuums brokers that are down
    "compaction": 0.25,  # a program that rewrites, compacts, replays and consumes a compacted topic
    "refusals": 0.1,  # no client: brokers refuse publishes at random, and publishers reserve capacity
    "archive": 0.25,  # a program that archives the topics of all other clients
    "rush": 0.2,  # quick handlers that work off a backlog
    "machines": 0.15,  # members that die together with the leader
    "deadly": 0.15,  # handlers that some records kill or block
    "repairs": 0.25,  # operators who repair a route
    "withdrawals": 0.25,  # an operator who withdraws records
    "cold": 0.3,  # no client: page caches forget their pages
    "pauses": 0.3,  # an operator who pauses the groups of other guests
    "recalls": 0.3,  # an operator who stops the work of healthy handlers
    "quiet": 0.4,  # handlers that wait for single records
    "backlog": 0.15,  # handlers that hold a stock, and collect their acks
}

#: Scenarios, and the kinds of faults in their plans; none: the scenario draws its own.
SCENARIOS: dict[str, tuple[str, ...]] = {
    "lost_disks": ("lose_majority", "lose_majority", "lose_all"),
    "restores": (),
    "site_loss": (),
    "site_switch": ("power", "power", "crash", "crash_all", "cut", "split"),
    "rollbacks": (),
    "copies": (),
    "cold_data": (),
    "slow_leader": (),
    "slow_disks": (),
    "diverged": (),
    "interruptions": (),
}

#: Clients draw more choices in each edition. A saved plan keeps its edition, and so repeats its run.
FIRST_EDITION, LEASES_EDITION, TIMED_KEYS_EDITION, LOADS_EDITION, LATEST_EDITION = 1, 3, 4, 5, 5

#: A leader loads so many retries in one step, and then pauses for so many seconds. None means the default.
_LOAD_STEPS = (None, None, (1, 0.002), (2, 0.1), (1, 0.3), (1, 0.3))

#: No run is longer, seconds.
LONGEST = 300.0

#: The seconds between two batches, in runs in which followers are fed in batches.
_BATCH_INTERVAL = 0.01

#: Half as many heartbeats as a broker sends by itself: a simulated second costs less.
_CALM = EngineSettings(
    heartbeat=0.1,
    election_min=0.5,
    election_max=1.0,
    leader_fallback=1.5,
    # What is published here is small: some of it has to go the way that large records do.
    apart_bytes=150,
)

#: Bounds drawn tight, each in its own way, so that their edges are met.
SETTINGS: tuple[EngineSettings, ...] = (
    EngineSettings(),
    _CALM,
    replace(_CALM, window_messages=2, message_entries=1),
    replace(_CALM, entry_ops=1, message_entries=3, window_bytes=600, message_bytes=300),
    replace(_CALM, early_results=False),
    replace(_CALM, apply_entries=1),
    replace(_CALM, cache_bytes=200),
    replace(
        _CALM,
        keep_entries=5,
        keep_entries_for_laggards=8,
        entry_ops=1,
        snapshot_chunk_bytes=400,
        snapshot_window_bytes=2000,
        snapshot_retry=0.1,
    ),
    replace(
        _CALM,
        keep_entries=3,
        keep_entries_for_laggards=20,
        trim_rows_per_turn=2,
        early_results=False,
        snapshot_chunk_bytes=2000,
        snapshot_stall=1.0,
    ),
)


@dataclass(frozen=True, slots=True)
class Order:
    """Where what is due at one moment runs in an order drawn from the seed; see ``order.py``.

    Attributes:
        share: of the moments, above 0 and up to 1.
        begin, end: from when to when, seconds of the run.
        rounds: times that a few records more are published when all is at rest: nothing
            follows that would hide an acknowledgement that was overlooked.
    """

    share: float
    begin: float = 0.0
    end: float = LONGEST
    rounds: int = 3

    def __str__(self) -> str:
        return f"order drawn from {self.begin:.4f} s to {self.end:.4f} s ({self.share:.2f} of the moments)"


@dataclass(frozen=True, slots=True)
class Plan:
    """A run.

    Attributes:
        storm: seconds during which faults begin; calm follows.
        settings: index into ``SETTINGS``.
        order: of what is due at one moment; None: as scheduled, then the engines, then the loops.
        guests: clients beside the usual ones, of ``GUESTS``; they draw from streams of their own.
        level: the highest feature level that the founders know at first. An older one needs ``spares``.
        spares: brokers that wait to be added, in a run whose members and releases change; None: all stay.
        scenario: of ``SCENARIOS``, for a run with clients and checks of its own (``scenario.py``).
        batched: leaders feed followers without readers in batches, as brokers do by default.
        edition: says which choices the clients draw; see ``LATEST_EDITION``.
    """

    seed: int
    nodes: int
    settings: int
    storm: float
    faults: tuple[Fault, ...]
    order: Order | None = None
    guests: tuple[str, ...] = ()
    level: int = LATEST
    spares: int | None = None
    scenario: str = ""
    batched: bool = False
    edition: int = FIRST_EDITION

    @property
    def engine_settings(self) -> EngineSettings:
        return replace(
            SETTINGS[self.settings], max_level=self.level, batch_interval=_BATCH_INTERVAL * self.batched
        )

    @property
    def load_steps(self) -> tuple[int, float] | None:
        """Return the tiny ``retries_per_step`` and the ``step_pause`` of this run, if it has drawn them."""
        drawn = random.Random(f"steps/{self.seed}").choice(_LOAD_STEPS)
        return drawn if self.edition >= LOADS_EDITION else None

    @property
    def clock_gain_s(self) -> float:
        """Return the most that a broker's monotonic clock can gain on the true time."""
        return sum(max(0.0, fault.clock_rate - 1) * fault.span for fault in self.faults)

    def without(self, drop: set[int]) -> Plan:
        """The same without the faults at these places."""
        return replace(self, faults=tuple(f for i, f in enumerate(self.faults) if i not in drop))

    def __str__(self) -> str:
        lines = [
            f"seed {self.seed}: {self.nodes} nodes, settings {self.settings}, level {self.level}, "
            f"{self.storm:.1f} s of storm"
        ]
        if self.batched:
            lines.append("  followers are fed in batches")
        if self.load_steps is not None:
            lines.append("  leaders load {} retries in a step, and pause for {} s".format(*self.load_steps))
        if self.scenario:
            lines.append(f"  scenario {self.scenario}")
        if self.order is not None:
            lines.append(f"  {self.order}")
        if self.guests:
            lines.append(f"  with {', '.join(self.guests)}")
        if self.spares is not None:
            lines.append(f"  members change, and {self.spares} more wait to be added")
        return "\n".join(lines + [f"  {fault}" for fault in self.faults])
