"""A group can be deleted once the brokers have stopped waiting for its members."""

import asyncio

import pytest

from holdfast import Record, subscriber
from holdfast.cluster.levels import LATEST
from holdfast.errors import FailedPreconditionError
from tests.support.sim_stage import OPTIONS, Stage


@pytest.mark.parametrize("asks_early", [True, False])
def test_a_member_that_died_with_the_cluster_counts_for_as_long_as_the_refusal_says(asks_early):
    stage = Stage(level=LATEST)
    worker, operator = stage.program("worker"), stage.program("operator")

    @subscriber("a", group="g")
    async def bill(record: Record):
        pass

    async def work():
        async with worker.client(OPTIONS) as bus:
            await bus.create_topic("a")
            bus.include(bill)
            await bus.run(signals=False)

    async def delete():
        async with operator.client(OPTIONS) as bus:
            if asks_early:
                with pytest.raises(FailedPreconditionError, match=r"members.*1\.5 s by default.*try again"):
                    await bus.delete_group("g")
            await asyncio.sleep(1.6)
            assert not (await bus.group("g")).members
            await bus.delete_group("g")

    try:
        worker.loop.create_task(work())
        stage.sim.run_for(3)
        nodes = list(stage.sim.running)
        for node in nodes:
            stage.sim.crash(node.node_id)
            stage.front.crashed(node)
        worker.kill()
        stage.sim.run_for(30)
        for node in nodes:
            stage.start(node.node_id)
        stage.sim.elect()
        stage.run(delete(), operator)
    finally:
        stage.front.close()
