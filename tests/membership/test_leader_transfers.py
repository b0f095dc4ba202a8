"""The call that moves the leadership causes one election, and reports the broker that has won."""

import asyncio

import pytest

from holdfast import GroupDefinition
from holdfast.chaos.sim.services import address_of
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.failures import rpc_failure
from holdfast.cluster.levels import LATEST
from holdfast.errors import DeadlineExceededError, FailedPreconditionError, NoLeaderError
from holdfast.v1.cluster_pb2 import ChangeClusterResponse
from holdfast.v1.methods import Cluster
from tests.support.sim_stage import OPTIONS, Stage
from tests.support.slow_followers import apply_slowly, hold_back_applying


def test_a_transfer_does_not_end_when_another_broker_wins(monkeypatch):
    stage = Stage(level=LATEST)
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("orders")
            wanted, rival = (node.node_id for node in stage.sim.followers())
            engine = stage.sim.leader().engine
            hand_over = engine.hand_over
            monkeypatch.setattr(
                engine, "hand_over", lambda _, timeout, **how: hand_over(rival, timeout, **how)
            )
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


async def publish_until(bus, task):
    """Publish 20 records a second until a task ends, and return the longest time that a publish took."""
    loop, longest = asyncio.get_running_loop(), 0.0
    while not task.done():
        began = loop.time()
        await bus.publish("orders", b"next")
        longest = max(longest, loop.time() - began)
        await asyncio.sleep(0.05)
    return longest


def play(stage, story):
    process = stage.program()

    async def main():
        async with process.client(OPTIONS) as bus:
            await bus.create_topic("orders")
            return await story(bus)

    return stage.run(main(), process, 120.0)


def test_publishes_hardly_wait_for_a_successor_that_was_behind(stage):
    sim, successor = stage.sim, stage.sim.followers()[0]

    async def story(bus):
        sim.crash(successor.node_id)
        for _ in range(200):
            await bus.publish("orders", b"missed")
        stage.start(successor.node_id)
        apply_slowly(successor, 0.02)
        transfer = asyncio.create_task(bus.transfer_leadership(successor.node_id, timeout=30))
        assert await publish_until(bus, transfer) < 0.5
        assert await transfer == successor.node_id
        began = sim.world.now
        await bus.publish("orders", b"first")
        assert sim.world.now - began < 0.5

    play(stage, story)


def test_a_successor_that_never_catches_up_is_named_and_delays_nobody(stage):
    leader, successor = stage.sim.leader(), stage.sim.followers()[0]

    async def story(bus):
        await bus.create_group("billing", GroupDefinition(topics="orders"))
        hold_back_applying(successor)
        await bus.publish("orders", b"first")
        await asyncio.sleep(1)
        transfer = asyncio.create_task(bus.transfer_leadership(successor.node_id, timeout=5))
        await asyncio.sleep(1)
        assert await bus.receive("billing", timeout=1)
        assert await publish_until(bus, transfer) < 0.1
        with pytest.raises(DeadlineExceededError, match=f"{successor.node_id} has not applied its log"):
            await transfer
        assert stage.sim.leader() is leader
        assert await bus.transfer_leadership() not in (leader.node_id, successor.node_id)

    play(stage, story)


def test_the_removal_of_a_leader_names_the_followers_that_are_behind(stage):
    leader, (first, second) = stage.sim.leader(), stage.sim.followers()

    async def story(bus):
        hold_back_applying(first)
        resume = hold_back_applying(second)
        await bus.publish("orders", b"first")
        await asyncio.sleep(1)
        with pytest.raises(NoLeaderError, match=f"lead first, but {first.node_id} has not applied its log"):
            await bus.remove_broker(leader.node_id)
        resume()
        await bus.remove_broker(leader.node_id)
        assert stage.sim.leader() is second

    play(stage, story)


@pytest.mark.parametrize(("timeout", "seconds"), [(1, 0.75), (30, 28), (45, 43)])
def test_a_successor_that_is_down_is_named_shortly_before_the_timeout_ends(stage, timeout, seconds):
    sim, down = stage.sim, stage.sim.followers()[0].node_id

    async def story(bus):
        sim.crash(down)
        await asyncio.sleep(1)
        began = sim.world.now
        with pytest.raises(DeadlineExceededError, match=f"{down} is down or cannot be reached"):
            await bus.transfer_leadership(down, timeout=timeout)
        assert sim.world.now - began == pytest.approx(seconds, abs=0.15)

    play(stage, story)


def test_a_transfer_waits_for_a_successor_that_returns_late(stage):
    sim, down = stage.sim, stage.sim.followers()[0].node_id

    async def story(bus):
        sim.crash(down)
        await asyncio.sleep(1)
        transfer = asyncio.create_task(bus.transfer_leadership(down, timeout=30))
        await asyncio.sleep(25)
        stage.start(down)
        assert await transfer == down

    play(stage, story)


def test_a_candidate_that_reaches_no_voter_causes_no_warning_of_old_snapshots(stage, caplog):
    sim, successor = stage.sim, stage.sim.followers()[0]
    term, late = sim.leader().engine.core.term, stage.program("late")

    def mute_the_candidate(sender, _, frame):
        return None if sender == successor.node_id and successor.engine.core.term > term else frame

    async def story(bus):
        sim.network.taps.append(mute_the_candidate)
        with pytest.raises(FailedPreconditionError, match="has aborted the transfer"):
            await bus.transfer_leadership(successor.node_id)

    async def publish():
        async with late.client(OPTIONS, endpoints=[address_of(successor.node_id)]) as bus:
            await bus.publish("orders", b"next")

    play(stage, story)
    assert successor.engine.core.term > term == sim.leader().engine.core.term
    began = sim.world.now
    stage.run(publish(), late)
    assert "old snapshots" not in caplog.text
    assert sim.world.now - began < 2
