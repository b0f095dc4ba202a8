"""A removal is reported as done only when a majority has confirmed it."""

import pytest

from holdfast.cli.actions.member_checks import describe_progress
from holdfast.cluster.levels import LATEST
from holdfast.errors import HoldfastError, UnknownBrokerError
from tests.support.sim_stage import OPTIONS, Stage


def test_a_removal_is_not_done_if_a_voter_freezes_at_that_moment():
    stage = Stage(level=LATEST)
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("orders")
            frozen, leaving = (node.node_id for node in stage.sim.followers())
            stage.sim.pause(frozen)
            for _ in range(2):
                with pytest.raises(HoldfastError) as raised:
                    await bus.remove_broker(leaving, timeout=0.3)
                assert not isinstance(raised.value, UnknownBrokerError)
            leader = (await bus.cluster_health(timeout=0.2)).leader
            assert "may still be undone" in describe_progress(leader, [], [leaving])[0]

    try:
        stage.run(main(), process, 60.0)
    finally:
        stage.front.close()
