"""What is going to happen in a run, as data: drawn from a seed, shrunk, printed.

Each seed draws the kinds of faults it uses before it draws the faults (swarm
testing: Groce et al. 2012), so that one run is all about partitions and the
next about disks; a run of everything at once finds less.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from holdfast.chaos.sim.changes import draw_fault, with_changes
from holdfast.chaos.sim.fault import Fault
from holdfast.chaos.sim.losses import with_losses
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.common.feature_levels import COMPACTION, CUTS, DELAYS, ERASE, FILTERS, REPLAYS, ROUTES, TENANTS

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

#: Kinds that are made of several steps: no shorter than this, seconds.
_LONG: dict[str, float] = {"echo": 1.0, "outrun": 2.5, "lost_handover": 1.6, "lull": 2.6}


@dataclass(frozen=True, slots=True)
class Theme:
    """Kinds that are dangerous together, and where.

    Attributes:
        settings: indexes into ``SETTINGS``; none: any.
        pace: seconds between two faults, where each needs time; 0: as drawn.
    """

    kinds: tuple[str, ...]
    settings: tuple[int, ...] = ()
    nodes: int = 3
    pace: float = 0.0


#: Some runs are about one of these: chance alone rarely brings the parts together.
THEMES: tuple[Theme, ...] = (
    Theme(("duplicate", "crash", "transfer", "isolate"), nodes=5),  # votes counted twice
    Theme(("wipe", "ghosts", "crash"), (1, 3)),  # answers of a run before this one
    Theme(("ghosts", "isolate", "transfer", "slow_net"), nodes=5),  # answers of an older term
    Theme(("bad_snapshot",), (7, 8), pace=2.0),
    Theme(("wipe", "crash", "isolate", "power"), (7, 8)),
    Theme(("outrun",), (7, 8), pace=2.0),  # a leader that comes back below the log's base
    Theme(("outrun", "transfer"), (2, 3), pace=2.0),  # ...and above it, to short appends
    Theme(("duplicate", "ghosts", "reconnect", "wipe"), (7, 8)),  # snapshots spliced
    Theme(("rot", "torn", "crash")),
    Theme(("cut", "one_way", "transfer")),  # bridges
    Theme(("lost_handover",), pace=2.0),
    Theme(("lull",), pace=2.5),
    Theme(("echo", "transfer", "crash", "isolate")),  # votes of older terms
    Theme(("echo", "transfer", "isolate"), nodes=5),  # votes counted twice
    Theme(("power_all", "slow_disk", "power")),
)
_THEMED = 0.4

#: Clients that some runs have beside the usual ones, and how often.
GUESTS: dict[str, float] = {
    "keyed": 0.3,  # publish with idempotency keys, their own and each other's
    "workers": 0.25,  # members of a defined group, whose handlers fail and die
    "transactors": 0.12,  # members of a group whose records only transactions settle
    "poisoned": 0.1,  # members of a group some of whose records kill them
    "operator": 0.15,  # members of a group that is redefined, sought, restored and redriven meanwhile
    "once": 0.08,  # members of a group whose records are settled before they are delivered
    "crew": 0.08,  # members whose handlers the SDK runs, some with hooks
}
#: Guests that are drawn after all else, so that what seeds drew before there were any stays what it was.
_LATER: dict[str, float] = {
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
}
GUESTS |= _LATER
#: These guests come only to runs that begin at the latest feature level; see also ``with_guests``.
LATEST_GUESTS: dict[str, float] = {"archive": 0.25, "rush": 0.2, "machines": 0.15, "deadly": 0.15}
#: The feature level that a guest needs. In a run with an upgrade, the guest begins when the level has risen.
GUEST_LEVELS: dict[str, int] = {
    "filtered": FILTERS.level,
    "cuts": CUTS.level,
    "routes": ROUTES.level,
    "replays": REPLAYS.level,
    "erasers": ERASE.level,
    "compaction": COMPACTION.level,
    "timers": DELAYS.level,
    "tenants": TENANTS.level,
}

#: Scenarios, and the kinds of faults in their plans; none: the scenario draws its own.
SCENARIOS: dict[str, tuple[str, ...]] = {
    "lost_disks": ("lose_majority", "lose_majority", "lose_all"),
    "restores": (),
    "site_loss": (),
    "site_switch": ("power", "power", "crash", "crash_all", "cut", "split"),
    "rollbacks": (),
    "copies": (),
}
#: The share of seeds that draw each scenario.
_SCENARIO_SHARE = 0.03

#: No run is longer, seconds.
LONGEST = 300.0
#: How often a run has moments in an order of their own, and which share of them.
_ORDERED = 0.2
_SHARES = (0.2, 0.5, 1.0)

#: The share of runs in which followers are fed in batches, and the interval of those batches.
_BATCHED = 0.7
_BATCH_INTERVAL = 0.01

#: Kinds that make sense where there is one node only.
_ALONE = (
    "crash",
    "power",
    "pause",
    "slow_disk",
    "failed_fsync",
    "full_disk",
    "clock_jump",
    "drift",
    "client_cut",
)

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
        level: the highest feature level that the founders know at first: 1 for the first release.
        spares: brokers that wait to be added, in a run whose members and releases change; None: all stay.
        scenario: of ``SCENARIOS``, for a run with clients and checks of its own (``scenario.py``).
        batched: leaders feed followers without readers in batches, as brokers do by default.
    """

    seed: int
    nodes: int
    settings: int
    storm: float
    faults: tuple[Fault, ...]
    order: Order | None = None
    guests: tuple[str, ...] = ()
    level: int = FIRST
    spares: int | None = None
    scenario: str = ""
    batched: bool = False

    @property
    def engine_settings(self) -> EngineSettings:
        return replace(
            SETTINGS[self.settings], max_level=self.level, batch_interval=_BATCH_INTERVAL * self.batched
        )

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
        if self.scenario:
            lines.append(f"  scenario {self.scenario}")
        if self.order is not None:
            lines.append(f"  {self.order}")
        if self.guests:
            lines.append(f"  with {', '.join(self.guests)}")
        if self.spares is not None:
            lines.append(f"  members change, and {self.spares} more wait to be added")
        return "\n".join(lines + [f"  {fault}" for fault in self.faults])


def make_plan(
    seed: int,
    *,
    kinds: tuple[str, ...] = (),
    nodes: int = 0,
    settings: int = -1,
    changes: bool = True,
    scenario: str = "",
) -> Plan:
    """Draw a plan.

    Args:
        changes: False: members and releases stay, and the plan has none of ``LOSSES``.
        kinds: draw from these only, and no changes of members.
        nodes, settings: instead of drawing them; with ``nodes`` members stay, too.
        scenario: play this one of ``SCENARIOS``, whatever the seed.
    """
    if changes and not kinds and not nodes and (drawn := _scenario_plan(seed, settings, scenario)):
        return drawn
    rng = random.Random(f"plan/{seed}")
    count = nodes or rng.choices((1, 3, 5), (0.05, 0.77, 0.18))[0]
    choice = rng.randrange(len(SETTINGS))
    pool = list(kinds or (KINDS if count > 1 else _ALONE))
    swarm = rng.sample(pool, min(len(pool), rng.randrange(2, 9)))
    theme = None
    if not kinds and not nodes and rng.random() < _THEMED:
        theme = rng.choice(THEMES)
        count, swarm = theme.nodes, list(theme.kinds)
        choice = rng.choice(theme.settings or range(len(SETTINGS)))
    ids = [f"n{number}" for number in range(1, count + 1)]
    weights = [KINDS[kind] for kind in swarm]
    storm = 4.0 + 5.0 * rng.random()
    pace = rng.choice((0.15, 0.3, 0.3, 0.6, 1.0))
    if theme is not None and theme.pace:
        pace = theme.pace
    at = 0.2
    faults: list[Fault] = []
    while True:
        at += rng.expovariate(1 / pace)
        if at >= storm:
            break
        kind = rng.choices(swarm, weights)[0]
        target = "leader" if rng.random() < 0.55 else rng.choice(ids)
        span = rng.choice((0.003, 0.05, 0.3, 1.0, 2.5)) * (0.3 + rng.random())
        span = max(span, _LONG.get(kind, 0.0))
        faults.append(
            Fault(round(at, 4), kind, target, rng.choice(ids), round(span, 4), round(rng.random(), 3))
        )
    # Last, so that what seeds drew before there was an order stays what it was.
    order = Order(rng.choice(_SHARES)) if rng.random() < _ORDERED else None
    guests = [name for name, chance in GUESTS.items() if name not in _LATER and rng.random() < chance]
    level = rng.choice((FIRST, LATEST))
    guests += [name for name, chance in _LATER.items() if rng.random() < chance]
    choice = choice if settings < 0 else settings
    batched = random.Random(f"batches/{seed}").random() < _BATCHED
    plan = Plan(seed, count, choice, storm, tuple(faults), order, tuple(guests), level, batched=batched)
    if changes and not kinds and not nodes:
        plan = with_losses(with_changes(plan))
        if plan.level == LATEST:
            guests += [name for name, chance in LATEST_GUESTS.items() if rng.random() < chance]
    final_level = plan.level if plan.spares is None else LATEST
    return replace(
        plan, guests=tuple(name for name in guests if GUEST_LEVELS.get(name, FIRST) <= final_level)
    )


def with_guests(plan: Plan, guests: Sequence[str]) -> Plan:
    """Add guests to a plan, which then begins at the latest feature level. A scenario takes no guests."""
    if plan.scenario or not guests:
        return plan
    return replace(plan, guests=tuple(dict.fromkeys((*plan.guests, *guests))), level=LATEST)


def _scenario_plan(seed: int, settings: int, name: str) -> Plan | None:
    """Draw the plan of a scenario from a stream of its own. Without a name, most seeds give None."""
    rng = random.Random(f"scenarios/{seed}")
    place = int(rng.random() / _SCENARIO_SHARE)
    if not name and place >= len(SCENARIOS):
        return None
    name = name or list(SCENARIOS)[place]
    if name == "site_switch":
        return _switch_plan(seed, rng)
    nodes = rng.choice((3, 3, 5))
    faults = []
    for number in range(rng.randint(1, 3) if SCENARIOS[name] else 0):
        target, other = rng.sample([f"n{each + 1}" for each in range(nodes)], 2)
        # Empty brokers wait a second for the missing ones, and found their cluster just after that.
        span = rng.choice((3 * rng.random(), 1 + 0.3 * rng.random()))
        kind = rng.choice(SCENARIOS[name])
        faults.append(Fault(number, kind, target, other, round(span, 4), round(rng.random(), 3)))
    choice = rng.randrange(len(SETTINGS)) if settings < 0 else settings
    spares = rng.randint(1, 3) if name == "site_loss" else None
    return Plan(seed, nodes, choice, len(faults), tuple(faults), level=LATEST, spares=spares, scenario=name)


def _switch_plan(seed: int, rng: random.Random) -> Plan:
    """Draw the sizes of two sites, and a fault at some step of each of three switches."""
    east, west = rng.choices((1, 3, 3), k=2)
    ids = [f"n{each + 1}" for each in range(east + west)]
    kinds = rng.choices(SCENARIOS["site_switch"], k=3)
    faults = tuple(draw_fault(rng, rng.randrange(len(ids) + 2), kind, rng.choice(ids), ids) for kind in kinds)
    plan = Plan(seed, east, rng.randrange(len(SETTINGS)), len(faults), faults, level=LATEST, spares=west)
    return replace(plan, scenario="site_switch", batched=rng.random() < _BATCHED)
