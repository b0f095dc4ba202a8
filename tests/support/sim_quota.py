"""Fills the small storage quota of simulated brokers, and waits until they free it."""

import itertools
import random

from holdfast.cluster.engine import EngineSettings
from holdfast.errors import StorageFullError
from tests.support.sim_stage import OPTIONS

MIB = 1 << 20
#: The reserves are half of those of the smallest quota. Records fill 8 MiB.
ENGINE = EngineSettings(storage_reserve=4 * MIB, follower_reserve=2 * MIB, keep_entries=2)
QUOTA = 12 * MIB


def play(stage, story):
    process = stage.program(story.__name__)

    async def main():
        async with process.client(OPTIONS) as bus:
            return await story(bus)

    return stage.run(main(), process, 200.0)


async def fill(bus, records):
    """Commit transactions of ``records(n)`` until one is refused, and return the number of the others."""
    draw = random.Random(1)
    for n in itertools.count():
        try:
            async with bus.transaction() as tx:
                for topic, key, size in records(n):
                    tx.publish(topic, draw.randbytes(size), key=key)
        except StorageFullError:
            return n
    raise AssertionError


def shrinks_to(stage, size):
    stores = [node.store for node in stage.sim.nodes.values()]
    return stage.sim.run_until(lambda: all(store.usage().used < size for store in stores), 60.0)
