"""Draws the changes of members and of releases in a plan, from a random stream of their own."""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import replace

from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.common.feature_levels import LOWEST_SERVED

#: Kinds of changes, and how often each is drawn. They stand among the faults of a plan.
CHANGES: dict[str, float] = {
    "add": 3.0,  # a broker that waits is added
    "remove": 2.0,  # a member is removed, the leader too
    "replace": 1.5,  # a broker that waits takes the place of a member, dead or alive
    "lead": 0.7,  # an operator asks for another leader
    "grow_apart": 1.0,  # two are added, and the leader is with them and not with the others
    "upgrade": 3.0,  # a broker of an earlier release is started again with today's
    "step_back": 1.0,  # ...and again with the earlier one, as long as the level allows it
}
_GROWING = ("add", "remove", "replace", "lead", "grow_apart")
_UPGRADING = ("upgrade", "step_back")

#: The share of the plans that have changes.
_SHARE = 0.5
#: The shares of those that upgrade from the level before the newest, and from an older level.
_FROM_PREVIOUS, _FROM_OLDER = 0.21, 0.07


def with_changes(plan: Plan) -> Plan:
    """The plan as it is, or with members that change; the seed says which."""
    rng = random.Random(f"changes/{plan.seed}")
    if rng.random() >= _SHARE:
        return plan
    level = _draw_level(rng)
    spares = rng.choice((0, 1, 2, 2, 3))
    nodes = plan.nodes
    if nodes == 3 and spares > 1:
        nodes = rng.choice((1, 2, 3, 3, 3, 3))
    if nodes < 3:
        # Whom the faults of the plan name has to be there.
        spares = max(spares, plan.nodes - nodes)
    ids = [f"n{number}" for number in range(1, nodes + spares + 1)]
    # A change needs a majority for a moment: under all the faults of a plan few would come about.
    kept = rng.choice((0.1, 0.3, 0.6, 1.0))
    faults = [_anywhere(fault, ids, rng) for fault in plan.faults if rng.random() < kept]
    faults += _draw(rng, level, spares, ids, plan.storm)
    faults.sort(key=lambda fault: fault.at)
    # This guest writes the old data.
    guests = plan.guests if level >= LOWEST_SERVED else tuple(dict.fromkeys(("keyed", *plan.guests)))
    return replace(plan, nodes=nodes, faults=tuple(faults), guests=guests, level=level, spares=spares)


def _draw_level(rng: random.Random) -> int:
    """Draw the level at which a run begins."""
    drawn = rng.random()
    if drawn < _FROM_OLDER:
        # The first level has rules of its own for the members' directories.
        return FIRST if rng.random() < 0.3 else rng.randrange(FIRST + 1, LATEST - 1)
    return LATEST - 1 if drawn < _FROM_OLDER + _FROM_PREVIOUS else LATEST


def _anywhere(fault: Fault, ids: list[str], rng: random.Random) -> Fault:
    """Brokers that wait, or came later, have faults as the founders do."""
    target = fault.target if fault.target == "leader" or rng.random() < 0.5 else rng.choice(ids)
    return replace(fault, target=target, other=fault.other if rng.random() < 0.5 else rng.choice(ids))


def _draw(rng: random.Random, level: int, spares: int, ids: list[str], storm: float) -> Iterable[Fault]:
    kinds = [*(_GROWING if spares else ("remove", "lead"))]
    if level < LATEST:
        yield from _upgrades(rng, level, ids, storm)
        kinds += _UPGRADING
    drawn = rng.sample(kinds, rng.randint(1, len(kinds)))
    if level > FIRST and spares and "grow_apart" not in drawn:
        drawn.append("add")
    pace = rng.choice((0.4, 0.8, 1.5))
    at = 0.3 if level > FIRST else 0.3 * storm
    while (at := at + rng.expovariate(1 / pace)) < storm:
        kind = rng.choices(drawn, [CHANGES[kind] for kind in drawn])[0]
        yield draw_fault(rng, at, kind, "leader" if rng.random() < 0.3 else rng.choice(ids), ids)


def _upgrades(rng: random.Random, level: int, ids: list[str], storm: float) -> Iterable[Fault]:
    """Draw an upgrade for each broker. A level that serves no clients first gets time to store old data."""
    begin = 0.0 if level >= LOWEST_SERVED else 0.25
    for node_id in rng.sample(ids, len(ids)):
        yield draw_fault(rng, rng.uniform(begin, begin + 0.5) * storm, "upgrade", node_id, ids)


def draw_fault(rng: random.Random, at: float, kind: str, target: str, ids: list[str]) -> Fault:
    """Draw the second broker, the span and the amount of a fault."""
    span = rng.choice((0.05, 0.5, 1.5, 2.5)) * (0.5 + rng.random())
    return Fault(round(at, 4), kind, target, rng.choice(ids), round(span, 4), round(rng.random(), 3))
