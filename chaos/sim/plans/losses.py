"""Draws the losses of a plan: brokers that stay dead, volumes that are missing, changes that are cut short.

The losses come from a random stream of their own, so they leave a seed's other faults as they are.
``outages.py`` carries them out.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import replace

from holdfast.chaos.sim.plans.changes import draw_fault
from holdfast.chaos.sim.plans.fault import Fault
from holdfast.chaos.sim.plans.plan import Plan

#: Kinds of losses, and the share of the plans that have each. The last two need members that change.
LOSSES: dict[str, float] = {
    "die": 0.25,  # A broker stays down until the progress of the others has been judged.
    "unmount": 0.2,  # A broker starts once on an empty directory, and then returns to its own.
    "die_in_change": 0.4,  # A broker dies while only some brokers know of a change of the voters.
    "wipe_in_change": 0.3,  # A broker loses its disk at such a moment.
}


def with_losses(plan: Plan) -> Plan:
    """Return the plan with the losses that its seed draws."""
    faults = [*plan.faults, *_draw(plan, random.Random(f"losses/{plan.seed}"))]
    return replace(plan, faults=tuple(sorted(faults, key=lambda fault: fault.at)))


def _draw(plan: Plan, rng: random.Random) -> Iterator[Fault]:
    ids = [f"n{number + 1}" for number in range(plan.nodes + (plan.spares or 0))]
    kinds = [kind for kind, share in LOSSES.items() if rng.random() < share and len(ids) > 1]

    def loss(kind: str, earliest: float, latest: float) -> Fault:
        target = "leader" if rng.random() < 0.6 else rng.choice(ids)
        return draw_fault(rng, plan.storm * rng.uniform(earliest, latest), kind, target, ids)

    for kind in kinds:
        if kind == "die":
            yield from (loss(kind, 0.4, 1.0) for _ in range(len(ids) // 2))
        elif kind == "unmount":
            yield from (loss(kind, 0.0, 0.8) for _ in range(rng.randint(1, 2)))
        elif plan.spares is not None:
            yield (fault := loss(kind, 0.1, 0.8))
            change = rng.choice(("replace", "replace", "add", "remove") if plan.spares else ("remove",))
            yield draw_fault(rng, fault.at, change, rng.choice(ids[: plan.nodes]), ids)
