"""Draws the plan of a run from a seed.

Each seed draws the kinds of faults it uses before it draws the faults (swarm
testing: Groce et al. 2012), so that one run is all about partitions and the
next about disks; a run of everything at once finds less.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

from holdfast.chaos.sim.plans.changes import draw_fault, with_changes
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.losses import with_losses
from holdfast.chaos.sim.plans.plan import (
    GUESTS,
    KINDS,
    LATEST_EDITION,
    SCENARIOS,
    SETTINGS,
    Order,
    Plan,
)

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

#: The share of seeds that draw each scenario.
_SCENARIO_SHARE = 0.03
#: How often a run has moments in an order of their own, and which share of them.
_ORDERED = 0.2
_SHARES = (0.2, 0.5, 1.0)
#: The share of runs in which followers are fed in batches.
_BATCHED = 0.7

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


def make_plan(
    seed: int,
    *,
    kinds: tuple[str, ...] = (),
    nodes: int = 0,
    settings: int = -1,
    changes: bool = True,
    scenario: str = "",
) -> Plan:
    """Draw a plan. With ``kinds``, ``nodes`` or ``changes=False``, it is of the first edition.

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
    order = Order(rng.choice(_SHARES)) if rng.random() < _ORDERED else None
    guests = tuple(name for name, chance in GUESTS.items() if rng.random() < chance)
    choice = choice if settings < 0 else settings
    batched = random.Random(f"batches/{seed}").random() < _BATCHED
    plan = Plan(seed, count, choice, storm, tuple(faults), order, guests, batched=batched)
    if changes and not kinds and not nodes:
        return replace(with_losses(with_changes(plan)), edition=LATEST_EDITION)
    return plan


def with_guests(plan: Plan, guests: Sequence[str]) -> Plan:
    """Add guests to a plan. A scenario takes no guests."""
    if plan.scenario or not guests:
        return plan
    return replace(plan, guests=tuple(dict.fromkeys((*plan.guests, *guests))))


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
    spares = rng.randint(1, 3) if name in ("site_loss", "diverged") else None
    return Plan(seed, nodes, choice, len(faults), tuple(faults), spares=spares, scenario=name)


def _switch_plan(seed: int, rng: random.Random) -> Plan:
    """Draw the sizes of two sites, and a fault at some step of each of three switches."""
    east, west = rng.choices((1, 3, 3), k=2)
    ids = [f"n{each + 1}" for each in range(east + west)]
    kinds = rng.choices(SCENARIOS["site_switch"], k=3)
    faults = tuple(draw_fault(rng, rng.randrange(len(ids) + 2), kind, rng.choice(ids), ids) for kind in kinds)
    plan = Plan(seed, east, rng.randrange(len(SETTINGS)), len(faults), faults, spares=west)
    return replace(plan, scenario="site_switch", batched=rng.random() < _BATCHED)
