"""The call that moves the leadership causes one election, and reports the broker that has won."""

import asyncio

import pytest

from holdfast.chaos.sim.services import address_of
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.failures import rpc_failure
from holdfast.cluster.levels import LATEST
from holdfast.errors import FailedPreconditionError
from holdfast.v1.cluster_pb2 import ChangeClusterResponse
from holdfast.v1.methods import Cluster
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


@pytest.fixture
def stage():
    made = Stage(level=LATEST)
    made.sim.run_for(1)
    yield made
    made.front.close()


@pytest.mark.parametrize("follower", [0, 1])
def test_a_follower_answers_a_plain_caller_while_the_former_leader_is_busy(stage, follower):
    """One follower becomes the leader itself, and the other one has to ask its successor."""
    sim, process = stage.sim, stage.program()
    former, address = sim.leader(), address_of(sim.followers()[follower].node_id)
    term, busy_loop = former.engine.status().term, stage.front.processes[former.node_id].loop

    async def transfer():
        method = process.channel(address).unary_unary(Cluster.TransferLeadership.path)
        return ChangeClusterResponse.FromString(await method(b"", timeout=5))

    call = process.loop.create_task(transfer())
    assert sim.run_until(lambda: sim.leader() is not former, 5)
    busy_loop.stop_running()
    assert stage.until(call).leader_id == sim.leader().node_id != former.node_id
    assert sim.leader().engine.status().term == term + 1
    busy_loop.resume()


def test_a_client_that_has_lost_the_answer_deposes_no_second_leader(stage, monkeypatch):
    process, unary, answers = stage.program(), Endpoint.unary, []

    async def lose_first_answer(endpoint, method, request, timeout):
        answer = await unary(endpoint, method, request, timeout)
        if method is Cluster.TransferLeadership:
            answers.append(answer.leader_id)
            if len(answers) == 1:
                raise rpc_failure("Socket closed")
        return answer

    async def main():
        async with process.client(OPTIONS) as bus:
            monkeypatch.setattr(Endpoint, "unary", lose_first_answer)
            leader = await bus.transfer_leadership()
            assert answers == [leader, leader]

    term = stage.sim.leader().engine.status().term
    stage.run(main(), process)
    assert stage.sim.leader().engine.status().term == term + 1


def test_each_of_many_calls_changes_the_leader_once(stage):
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            for _ in range(10):
                former, term = stage.sim.leader().node_id, stage.sim.leader().engine.status().term
                assert await bus.transfer_leadership() == stage.sim.leader().node_id != former
                assert stage.sim.leader().engine.status().term == term + 1

    stage.run(main(), process)


UNAPPLIED_LOG = pytest.mark.xfail(
    reason="the leader knows what a successor has stored, but not what it has applied",
    raises=AssertionError,
    strict=True,
)


@pytest.mark.parametrize("has_applied", [True, pytest.param(False, marks=UNAPPLIED_LOG)])
def test_publishes_hardly_wait_for_a_successor_that_was_behind(stage, monkeypatch, has_applied):
    sim, process = stage.sim, stage.program()
    successor = sim.followers()[0]

    def start_with_slow_applies():
        machine = sim.start(successor.node_id).engine.core.machine
        apply = machine.apply

        def apply_slowly(*arguments):
            successor.clock.lag += 0.02
            return apply(*arguments)

        monkeypatch.setattr(machine, "apply", apply_slowly)

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("orders")
            sim.crash(successor.node_id)
            for _ in range(200):
                await bus.publish("orders", b"missed")
            start_with_slow_applies()
            committed = sim.leader().engine.status().commit_index
            while has_applied and successor.engine.status().applied_index < committed:
                await asyncio.sleep(0.1)
            transfer = asyncio.create_task(bus.transfer_leadership(successor.node_id, timeout=30))
            while sim.leader() is not successor:
                await asyncio.sleep(0.01)
            began = sim.world.now
            await bus.publish("orders", b"next")
            waited = sim.world.now - began
            # A failed assertion would count as the known failure.
            if await transfer != successor.node_id:
                pytest.fail("the transfer names another leader")
            return waited

    assert stage.run(main(), process, 60.0) < 0.5
