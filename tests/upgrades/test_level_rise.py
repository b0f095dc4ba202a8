"""Three brokers in virtual time, while the feature level rises."""

from __future__ import annotations

import asyncio

import pytest

from holdfast.cluster.levels import FIRST, LATEST
from holdfast.errors import FailedPreconditionError
from tests.support.sim_stage import OPTIONS, Stage


def test_the_members_of_a_plain_group_are_stored_without_a_change_of_leader():
    stage = Stage(level=FIRST)
    sim = stage.sim

    def upgrade(node_id):
        sim.crash(node_id)
        sim.nodes[node_id].max_level = LATEST
        stage.start(node_id)
        sim.run_for(3)

    # The brokers must have met at the first level, or the cluster would be new and rise by itself.
    process = stage.program()
    bus = process.client(OPTIONS)
    stage.run(bus.start(), process)
    stage.run(bus.create_topic("t"), process)
    for node_id in sim.ids:
        upgrade(node_id)

    async def story():
        async with bus.subscribe(["t"], "g") as subscription:
            await bus.publish("t", b"a")
            subscription.ack(await anext(aiter(subscription)))
            await subscription.committed()
            assert not (await bus.group("g")).members
            term = (await bus.status()).term
            await bus.upgrade_cluster()
            await asyncio.sleep(2)
            assert (len((await bus.group("g")).members), (await bus.status()).term) == (1, term)
            await bus.publish("t", b"b")
            assert (await anext(aiter(subscription))).value == b"b"

    try:
        stage.run(story(), process)
    finally:
        stage.front.close()


def test_an_old_leader_still_raises_the_level_to_its_own_highest():
    stage = Stage(level=FIRST)
    process = stage.program()
    bus = process.client(OPTIONS)

    async def story():
        await bus.transfer_leadership(stage.sim.ids[0])
        await bus.upgrade_cluster()
        assert (await bus.status()).level == LATEST - 1
        with pytest.raises(FailedPreconditionError, match="older release"):
            await bus.upgrade_cluster()

    try:
        stage.run(bus.start(), process)
        stage.run(bus.create_topic("t"), process)
        for node_id, level in zip(stage.sim.ids, (LATEST - 1, LATEST - 1, LATEST), strict=True):
            stage.sim.crash(node_id)
            stage.sim.nodes[node_id].max_level = level
            stage.start(node_id)
            stage.sim.run_for(3)
        stage.run(story(), process)
    finally:
        stage.front.close()
