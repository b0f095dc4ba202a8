"""The call that moves the leadership reports the broker that has won."""

from holdfast.cluster.levels import LATEST

from .test_services import OPTIONS, Stage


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
