"""The call that moves the leadership reports the broker that has won."""

import pytest

from holdfast.cluster.levels import LATEST
from holdfast.errors import FailedPreconditionError
from tests.support.sim_stage import OPTIONS, Stage


def test_a_transfer_does_not_end_when_another_broker_wins(monkeypatch):
    stage = Stage(level=LATEST)
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("orders")
            wanted, rival = (node.node_id for node in stage.sim.followers())
            engine = stage.sim.leader().engine
            hand_over = engine.hand_over
            monkeypatch.setattr(engine, "hand_over", lambda _, timeout: hand_over(rival, timeout))
            assert await bus.transfer_leadership(wanted) == wanted == stage.sim.leader().node_id
            assert await bus.transfer_leadership() == stage.sim.leader().node_id != wanted

    try:
        stage.run(main(), process, 60.0)
    finally:
        stage.front.close()


def test_the_caller_learns_of_an_aborted_transfer():
    stage = Stage(level=LATEST)
    process = stage.program()
    stage.sim.network.taps.append(lambda _, __, frame: None if frame.HasField("timeout_now") else frame)

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("orders")
            with pytest.raises(FailedPreconditionError, match="has aborted the transfer"):
                await bus.transfer_leadership(stage.sim.followers()[0].node_id)

    try:
        stage.run(main(), process, 60.0)
    finally:
        stage.front.close()
