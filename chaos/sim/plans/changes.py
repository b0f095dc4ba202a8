"""Changes of members and of releases, as part of a plan: drawn from a stream of their own.

So whatever a seed drew before there were any stays what it was, and only some seeds have them.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import replace

from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.cluster.levels import FIRST, LATEST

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

#: How many seeds have changes, how many of those begin with the first release, and how many of the rest
#: with a later one that is not today's.
_SHARE = 0.5
_OLD = 0.3


def with_changes(plan: Plan) -> Plan:
    """The plan as it is, or with members that change; the seed says which."""
    rng = random.Random(f"changes/{plan.seed}")
    if rng.random() >= _SHARE:
        return plan
    level = FIRST if rng.random() < _OLD else LATEST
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
    # Last, so that what seeds drew before there was a third level stays what it was.
    if level == LATEST and rng.random() < _OLD:
        # Most users upgrade from the last release.
        level = rng.choice((*range(FIRST + 1, LATEST), LATEST - 1))
        faults += _upgrades(rng, ids[:nodes], plan.storm)
    faults.sort(key=lambda fault: fault.at)
    return replace(plan, nodes=nodes, faults=tuple(faults), level=level, spares=spares)


def _anywhere(fault: Fault, ids: list[str], rng: random.Random) -> Fault:
    """Brokers that wait, or came later, have faults as the founders do."""
    target = fault.target if fault.target == "leader" or rng.random() < 0.5 else rng.choice(ids)
    return replace(fault, target=target, other=fault.other if rng.random() < 0.5 else rng.choice(ids))


def _draw(rng: random.Random, level: int, spares: int, ids: list[str], storm: float) -> Iterable[Fault]:
    kinds = [*(_GROWING if spares else ("remove", "lead"))]
    if level == FIRST:
        yield from _upgrades(rng, ids, storm)
        kinds += _UPGRADING
    drawn = rng.sample(kinds, rng.randint(1, len(kinds)))
    if level > FIRST and spares and "grow_apart" not in drawn:
        drawn.append("add")
    pace = rng.choice((0.4, 0.8, 1.5))
    at = 0.3 if level > FIRST else 0.3 * storm
    while (at := at + rng.expovariate(1 / pace)) < storm:
        kind = rng.choices(drawn, [CHANGES[kind] for kind in drawn])[0]
        yield draw_fault(rng, at, kind, "leader" if rng.random() < 0.3 else rng.choice(ids), ids)


def _upgrades(rng: random.Random, ids: list[str], storm: float) -> Iterable[Fault]:
    """One after the other, as operators do. At the first level members change once all are upgraded."""
    for node_id in rng.sample(ids, len(ids)):
        yield draw_fault(rng, rng.random() * 0.5 * storm, "upgrade", node_id, ids)


def draw_fault(rng: random.Random, at: float, kind: str, target: str, ids: list[str]) -> Fault:
    """Draw the second broker, the span and the amount of a fault."""
    span = rng.choice((0.05, 0.5, 1.5, 2.5)) * (0.5 + rng.random())
    return Fault(round(at, 4), kind, target, rng.choice(ids), round(span, 4), round(rng.random(), 3))
