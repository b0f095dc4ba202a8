"""A wait for a pause ends only after the last call, and no repeat of a request undoes a later one."""

import asyncio
from contextlib import closing
from dataclasses import replace

import pytest

from holdfast import GroupDefinition
from holdfast.client.transport.endpoint import Endpoint, rpc_failure
from holdfast.cluster.levels import LATEST
from holdfast.errors import (
    DeadlineExceededError,
    FailedPreconditionError,
    OutcomeUnknownError,
    UnavailableError,
)
from holdfast.testing import TestBus
from holdfast.v1.methods import Groups, Replays, Schedules
from tests.support.sim_stage import OPTIONS, Stage

PATIENT = replace(OPTIONS, timeout=30.0)
CALL_SECONDS = 8


def play(story, client=PATIENT, **options):
    """Run ``story(stage, bus)`` with three records in the topic `t` of the group `g`."""
    stage = Stage(level=LATEST)
    process = stage.program()

    async def main():
        async with process.client(client) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.create_group("g", GroupDefinition(topics="t", **options))
            await bus.publish_many("t", [0, 1, 2], ["a", "b", "c"])
            await story(stage, bus)

    with closing(stage.front):
        stage.run(main(), process, 200.0)


def kill_leader(stage):
    stage.sim.world.at(stage.sim.world.now, lambda: stage.sim.crash(stage.sim.leader().node_id), "kill")


@pytest.mark.parametrize(
    ("options", "is_replay"),
    [({}, False), ({"ordering": "key"}, False), ({"semantics": "exactly_once"}, False), ({}, True)],
    ids=["partition", "key", "exactly once", "replay"],
)
def test_a_wait_outlasts_a_call_whose_worker_is_slow_to_reach_a_new_leader(options, is_replay):
    calls = []

    async def handle(number: int):
        calls.append(f"began {number}")
        await asyncio.sleep(CALL_SECONDS)
        calls.append(f"ended {number}")

    async def work(process):
        async with process.client(PATIENT) as bus:
            bus.subscriber("t", group="g", concurrency=1, on_replay="run", **options)(handle)
            await bus.run(signals=False)

    async def story(stage, bus):
        if is_replay:
            await bus.seek_group("g", to="latest")
            await bus.start_replay("r", "g", start="earliest")
        worker = stage.program("worker")
        working = worker.loop.create_task(work(worker))
        await asyncio.sleep(2)
        since = (await bus.pause_group("g")).paused_at
        waiting = asyncio.create_task(bus.pause_group("g", wait=True))
        await asyncio.sleep(1)
        assert await bus.records_in_flight("g") == 1
        worker.loop.stop_running()
        kill_leader(stage)
        await asyncio.sleep(0.1)
        assert await bus.records_in_flight("g") is None
        worker.loop.resume()
        await waiting
        assert calls == ["began 0", "ended 0"]
        assert ((await bus.replay_info("r")).done if is_replay else (await bus.lag("g"))[0].floor) == 1
        await asyncio.sleep(2)
        assert ((await bus.group("g")).paused_at, len(calls), working.done()) == (since, 2, False)

    play(story, **options)


@pytest.mark.parametrize("ordering", ["partition", "key"])
def test_a_wait_covers_a_caller_of_receive_under_a_new_leader(ordering):
    async def story(stage, bus):
        held = await bus.receive("g", 2, wait=5)
        waiting = asyncio.create_task(bus.pause_group("g", wait=True))
        kill_leader(stage)
        await asyncio.sleep(CALL_SECONDS)
        assert not waiting.done()
        await bus.settle([each.token for each in held])
        await asyncio.wait_for(waiting, 2)

    play(story, ordering=ordering)


@pytest.mark.parametrize("ordering", ["partition", "key"])
def test_a_wait_outlasts_a_lease_until_the_caller_has_settled_every_record(ordering, caplog):
    async def story(_, bus):
        first, second = await bus.receive("g", 2, wait=5)
        waiting = asyncio.create_task(bus.pause_group("g", wait=True))
        await asyncio.sleep(CALL_SECONDS)
        assert (await bus.diagnose_group("g")).holding_members == ("receive",)
        assert (await bus.discard_record("g", "t[0]@2")).has_unknown_holders
        await bus.settle([first.token])
        with pytest.raises(DeadlineExceededError, match="worker 'receive' has fallen silent"):
            await bus.pause_group("g", wait=True, timeout=1)
        await bus.settle([second.token])
        await asyncio.wait_for(waiting, 2)

    play(story, ordering=ordering, ack_timeout=5)
    assert "fallen silent" not in caplog.text


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_wait_names_a_caller_that_is_still_silent_a_minute_after_its_lease(has_new_leader, caplog):
    async def story(stage, bus):
        assert await bus.receive("g", 2, wait=5)
        await bus.pause_group("g")
        if has_new_leader:
            kill_leader(stage)
        await asyncio.sleep(63)
        assert await bus.records_in_flight("g") is None
        # A new leader ends the lease only when the receiver's seat ends, which is 5 s later.
        await bus.pause_group("g", wait=True, timeout=10 if has_new_leader else 5)

    play(story, ordering="key", ack_timeout=5)
    assert "group g is paused, but worker 'receive' has fallen silent" in caplog.text


@pytest.mark.parametrize("has_records", [True, False])
def test_a_frozen_worker_keeps_a_wait_open_only_if_it_held_records(has_records):
    async def handle(number: int):
        await asyncio.sleep(2 if has_records else 0)

    async def work(process):
        async with process.client(PATIENT) as bus:
            bus.subscriber("t", group="g", ack_timeout=5)(handle)
            await bus.run(signals=False)

    async def story(stage, bus):
        worker = stage.program("worker")
        working = worker.loop.create_task(work(worker))
        await asyncio.sleep(1.5)
        worker.loop.stop_running()
        waiting = asyncio.create_task(bus.pause_group("g", wait=True))
        await asyncio.sleep(CALL_SECONDS)
        assert waiting.done() is not has_records
        worker.loop.resume()
        await asyncio.wait_for(waiting, 3)
        assert not working.done()

    play(story, ack_timeout=5)


def test_a_wait_remembers_a_silent_caller_that_a_new_leader_does_not_know(caplog):
    async def story(stage, bus):
        assert await bus.receive("g", 2, wait=5)
        waiting = asyncio.create_task(bus.pause_group("g", wait=True, timeout=100))
        await asyncio.sleep(20)
        kill_leader(stage)
        await asyncio.sleep(43)
        assert not waiting.done()
        await asyncio.wait_for(waiting, 4)

    play(story, ordering="key", ack_timeout=5)
    assert "group g is paused, but worker 'receive' has fallen silent" in caplog.text


@pytest.mark.parametrize("does_return", [True, False])
def test_a_new_leader_awaits_a_frozen_worker_for_a_minute(does_return, caplog):
    async def handle(number: int):
        await asyncio.sleep(2)

    async def work(process):
        async with process.client(PATIENT) as bus:
            bus.subscriber("t", group="g", ack_timeout=5)(handle)
            await bus.run(signals=False)

    async def story(stage, bus):
        worker = stage.program("worker")
        working = worker.loop.create_task(work(worker))
        await asyncio.sleep(1.5)
        worker.loop.stop_running()
        await asyncio.sleep(CALL_SECONDS)
        kill_leader(stage)
        waiting = asyncio.create_task(bus.pause_group("g", wait=True))
        await asyncio.sleep(20 if does_return else 59)
        assert not waiting.done()
        if does_return:
            worker.loop.resume()
        await asyncio.wait_for(waiting, 8)
        assert not working.done()

    play(story, ack_timeout=5)
    assert ("has fallen silent" in caplog.text) is not does_return


def test_a_resume_fails_the_wait_and_stays_in_force():
    async def story(_, bus):
        assert await bus.receive("g", 1, wait=5)
        waiting = asyncio.create_task(bus.pause_group("g", wait=True))
        await asyncio.sleep(1)
        await bus.resume_group("g")
        with pytest.raises(FailedPreconditionError, match="somebody has resumed"):
            await waiting
        assert (await bus.group("g")).paused_at is None

    play(story)


@pytest.mark.parametrize(
    ("of_client", "of_call", "seconds"), [(10, None, 300), (400, None, 400), (400, 5, 5)]
)
def test_a_wait_has_five_minutes_unless_a_timeout_says_otherwise(monkeypatch, of_client, of_call, seconds):
    async def story(stage, bus):
        async def wait_for_calls(_name, deadline):
            allowed.append(deadline - began)

        monkeypatch.setattr(bus, "_wait_for_calls", wait_for_calls)
        began = asyncio.get_running_loop().time()
        await bus.pause_group("g", wait=True, timeout=of_call)

    allowed = []
    play(story, client=replace(OPTIONS, timeout=of_client))
    assert allowed == [pytest.approx(seconds, abs=0.1)]


def test_the_request_to_pause_keeps_the_timeout_of_its_client():
    async def story(stage, bus):
        for _ in range(2):
            kill_leader(stage)
            await asyncio.sleep(5)
        with pytest.raises((DeadlineExceededError, UnavailableError)):
            await asyncio.wait_for(bus.pause_group("g", wait=True), PATIENT.timeout + 1)

    play(story)


async def test_a_test_bus_settles_while_a_retry_of_a_paused_group_is_due():
    async with TestBus() as bus:

        @bus.subscriber("t", group="g")
        async def handle(number: int):
            if len(bus.calls("g")) == 1:
                raise ConnectionError

        await bus.publish("t", 1)
        await bus.settle()
        await bus.pause_group("g", wait=True)
        await bus.advance(120)
        await bus.settle()
        assert bus.attempts("g") == [1]
        await bus.resume_group("g")
        await bus.settle()
        assert bus.attempts("g") == [1, 2]


def lose_first_answer(monkeypatch, meanwhile=None, *, arrives=True, of=Groups.PauseGroup):
    unary, lost = Endpoint.unary, []

    async def lossy(endpoint, method, request, timeout):
        if method is not of or lost:
            return await unary(endpoint, method, request, timeout)
        lost.append(request)
        if arrives:
            await unary(endpoint, method, request, timeout)
        if meanwhile:
            await meanwhile()
        raise rpc_failure("the connection has broken")

    monkeypatch.setattr(Endpoint, "unary", lossy)


@pytest.mark.parametrize("arrives", [True, False])
@pytest.mark.parametrize("pauses", [True, False])
def test_the_later_request_of_somebody_else_stands(monkeypatch, pauses, arrives):
    async def story(stage, bus):
        own, other = (bus.pause_group, bus.resume_group) if pauses else (bus.resume_group, bus.pause_group)
        await other("g")
        lose_first_answer(monkeypatch, lambda: other("g"), arrives=arrives)
        with pytest.raises(OutcomeUnknownError, match="holdfast changes group:g"):
            await own("g")
        assert ((await bus.group("g")).paused_at is None) == pauses

    play(story)


def test_a_lost_answer_alone_fails_nothing(monkeypatch):
    async def story(stage, bus):
        lose_first_answer(monkeypatch)
        assert (await bus.pause_group("g", wait=True)).paused_at
        lose_first_answer(monkeypatch)
        assert (await bus.resume_group("g")).paused_at is None

    play(story)


def test_a_broker_that_has_died_before_the_call_fails_nothing():
    async def story(stage, bus):
        kill_leader(stage)
        await asyncio.sleep(0.01)
        assert (await bus.pause_group("g")).paused_at

    play(story)


def test_the_command_leaves_a_later_pause_alone(commands, monkeypatch):
    commands.bus.create_topic("t")
    commands.bus.create_group("g", GroupDefinition(topics="t"))
    commands("group pause g")
    lose_first_answer(monkeypatch, lambda: commands.bus._client.pause_group("g"))
    assert "somebody has paused the group since" in commands("group resume g", status=1).err
    assert commands.bus.group("g").paused_at


@pytest.mark.parametrize("pauses", [True, False])
def test_a_later_request_stands_also_for_a_named_replay(monkeypatch, pauses):
    async def story(stage, bus):
        await bus.settle([each.token for each in await bus.receive("g", 3)])
        await bus.start_replay("r", "g", start="earliest")
        own, other = (bus.pause_replay, bus.resume_replay)[:: 1 if pauses else -1]
        method = Replays.PauseReplay if pauses else Replays.ResumeReplay
        lose_first_answer(monkeypatch, lambda: other("r"), of=method)
        with pytest.raises(OutcomeUnknownError, match="replay 'r' is not as requested"):
            await own("r")
        assert (await bus.replay_info("r")).state == ("running" if pauses else "paused")
        lose_first_answer(monkeypatch, of=method)
        assert (await own("r")).state == ("paused" if pauses else "running")

    play(story, ordering="none")


def test_the_command_leaves_a_later_pause_of_a_schedule_alone(commands, monkeypatch):
    bus = commands.bus
    bus.create_topic("t")
    bus.set_schedule("s", "t", "tick", every=60)
    lose_first_answer(monkeypatch, lambda: bus._client.pause_schedule("s"), of=Schedules.PauseSchedule)
    assert "may or may not be paused" in commands("schedule resume s", status=1).err
    assert bus.schedule("s").paused
