"""All drills: every subclass of ``Drill`` in a module of this folder."""

from __future__ import annotations

import pkgutil
from importlib import import_module

from holdfast.chaos import drills
from holdfast.chaos.drills.scene import Drill
from holdfast.errors import InternalError

#: In the order they are run in; those not named here follow by name.
ORDER = (
    "leader-kill",
    "follower-kill",
    "rolling-restart",
    "rolling-upgrade",
    "grow-and-shrink",
    "replace-broker",
    "site-switch",
    "site-lost",
    "restore",
    "restore-under-clients",
    "kill-all",
    "pause-leader",
    "partition-majority",
    "partition-one-way",
    "partition-bridge",
    "slow-network",
    "slow-disk",
    "cold-data",
    "full-disk",
    "clock-skew",
    "overload",
    "slow-consumer",
    "noisy-neighbour",
    "retry-storm",
    "reconnect-storm",
    "many-clients",
    "fleet",
    "fleet-upgrade",
    "wiped-node",
    "two-disks-lost",
    "delivery",
    "bad-day",
    "bad-night",
    "exactly-once",
    "exactly-once-postgres",
    "requests",
    "parcels",
    "routing",
    "repartition",
    "delays",
    "compaction",
    "replay",
    "archive",
    "power-loss-one",
    "power-loss-all",
    "bit-flip",
)


def find() -> dict[str, type[Drill]]:
    """Drills by name.

    Raises:
        InternalError: two of one name, or one without.
    """
    for module in pkgutil.iter_modules(drills.__path__):
        if module.name != "__main__":
            import_module(f"{drills.__name__}.{module.name}")
    found: dict[str, type[Drill]] = {}
    for kind in _all(Drill):
        if not kind.name:
            continue  # a base of several
        if kind.__module__.startswith(f"{drills.__name__}."):
            if kind.name in found:
                raise InternalError(f"two drills are called {kind.name}")
            found[kind.name] = kind
    rank = {name: place for place, name in enumerate(ORDER)}
    return dict(sorted(found.items(), key=lambda item: (rank.get(item[0], len(rank)), item[0])))


def _all(kind: type[Drill]) -> list[type[Drill]]:
    return [found for sub in kind.__subclasses__() for found in (sub, *_all(sub))]


DRILLS: dict[str, type[Drill]] = find()
