"""Receive and Settle in virtual time: whole runs with callers, and what such runs have found."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import grpc
import msgspec
import pytest

from holdfast.chaos.checker.delivery_events import GroupDefined, Handed, Received, Told
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.callers import Caller, Calls
from holdfast.chaos.sim.plans.plan import FIRST_EDITION
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import Run, run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.rpc.services.consume.receive_tokens import decode
from holdfast.v1 import bus_pb2
from tests.support.sim_callers import CallerStage

#: The seeds 100 and 105 have found calls that were never woken.
SEEDS = (4, 7, 16, 25, 43, 100, 105)
#: These seeds draw the choices of the latest edition.
LATER_SEEDS = (26, 43, 66, 72)


@pytest.mark.parametrize("seed", SEEDS)
def test_receive_callers_keep_their_guarantees_under_faults(seed: int) -> None:
    assert run(replace(make_plan(seed), guests=("callers",), edition=FIRST_EDITION)).violations == ()


@pytest.mark.release(but=["26"])
@pytest.mark.parametrize("seed", LATER_SEEDS)
def test_callers_in_every_ordering_keep_their_guarantees_under_faults(seed: int) -> None:
    assert run(replace(make_plan(seed), guests=("callers",))).violations == ()


@pytest.mark.release
def test_the_seeds_cover_repeated_calls_every_outcome_and_refusals() -> None:
    """The guarantees would also hold in a run without these cases."""
    events: list[Any] = []
    for seed in LATER_SEEDS:
        began = Run(replace(make_plan(seed), guests=("callers",)), NONE)
        began.execute()
        began.front.close()
        events += began.history.events
    requests = [event.request for event in events if isinstance(event, Received) and event.records]
    told = [event for event in events if isinstance(event, Told)]
    assert sum(isinstance(event, Handed) for event in events) > 200
    assert {event.ordering for event in events if isinstance(event, GroupDefined)} == {
        "partition",
        "key",
        "none",
    }
    assert len(set(requests)) < len(requests)
    assert {"ack", "nack", "park", "reject", "release"} <= {event.outcome for event in told}
    assert any(event.refused for event in told)


# -- one cluster, and one program ------------------------------------------------------------


@pytest.fixture
def scene() -> Iterator[CallerStage]:
    made = CallerStage()
    yield made
    made.front.close()
    assert made.front.loops.errors == []


def of_earlier_leader(token: str) -> str:
    """The same delivery, as a leader knows it that did not make it."""
    return msgspec.structs.replace(decode(token), session="0.0").encode()


def test_the_caller_of_a_late_ack_may_be_gone_before_it_is_durable(scene: CallerStage) -> None:
    async def work() -> None:
        await scene.publish("a", "b")
        given = await scene.receive()
        late = of_earlier_leader(given[b"a"])
        followers = [node.node_id for node in scene.sim.followers()]
        for node_id in followers:
            scene.sim.pause(node_id)
        with pytest.raises(grpc.aio.AioRpcError):
            await scene.settle(late, timeout=0.02)
        for node_id in followers:
            scene.sim.resume(node_id)
        await asyncio.sleep(1)
        assert await scene.settle(late, given[b"b"]) == []

    scene.play(work())


def test_a_late_ack_settles_a_record_that_another_call_has_by_now(scene: CallerStage) -> None:
    async def work() -> None:
        await scene.publish("a")
        late = (await scene.receive())[b"a"]
        assert list(await scene.receive(wait_ms=15_000)) == [b"a"]
        assert await scene.settle(late) == []
        assert await scene.receive(wait_ms=15_000) == {}

    scene.play(work())


def test_the_refusal_of_a_nack_says_whether_the_record_comes_again(scene: CallerStage) -> None:
    async def refusal(token: str) -> str:
        request = bus_pb2.SettleRequest(nacks=[bus_pb2.FailedRecord(token=token)])
        (refused,) = (await scene._call("Settle", request, bus_pb2.SettleResponse, 5.0)).refused
        assert refused.error.reason == "LEASE_EXPIRED"
        return refused.error.message

    async def work() -> None:
        await scene.publish("a")
        token = (await scene.receive())[b"a"]
        late = of_earlier_leader(token)
        assert await refusal(late) == "the lease of the record is over; it is delivered again"
        assert await scene.settle(token) == []
        for acked in (token, late):
            assert await refusal(acked) == "the record is already settled, so it is not delivered again"

    scene.play(work())


def test_a_receive_call_does_not_spin_while_another_holds_part_of_a_batch(scene: CallerStage) -> None:
    """A simulated loop that runs in circles is an error."""

    async def work() -> None:
        await scene.publish("a", "b", "c")
        assert len(await scene.receive(records=1, wait_ms=1_000)) == 1
        assert len(await scene.receive(records=2, wait_ms=1_000)) == 2
        assert await scene.receive(wait_ms=1_000) == {}

    scene.play(work())


def test_an_extension_keeps_a_record_beyond_its_ack_timeout(scene: CallerStage) -> None:
    async def work() -> None:
        await scene.publish("a")
        longer = bus_pb2.ExtendedRecord(token=(await scene.receive())[b"a"], by_ms=20_000)
        await scene._call("Settle", bus_pb2.SettleRequest(extensions=[longer]), bus_pb2.SettleResponse, 5.0)
        assert await scene.receive(wait_ms=15_000) == {}
        assert list(await scene.receive(wait_ms=15_000)) == [b"a"]

    scene.play(work())


def test_a_repeated_answer_comes_with_new_leases(scene: CallerStage) -> None:
    async def work() -> None:
        await scene.publish("a")
        given = await scene.receive("one")
        await asyncio.sleep(4)
        assert await scene.receive("one") == given
        await asyncio.sleep(4)
        assert await scene.receive("two") == {}, "the lease of the lost answer would be over"
        assert await scene.settle(*given.values()) == []

    scene.play(work())


def test_a_repeated_answer_leaves_out_settled_records(scene: CallerStage) -> None:
    async def work() -> None:
        await scene.publish("a", "b")
        given = await scene.receive("one")
        assert await scene.settle(of_earlier_leader(given[b"a"])) == []
        assert await scene.receive("one") == {b"b": given[b"b"]}
        assert await scene.settle(given[b"b"]) == []
        assert await scene.receive("one") == {}

    scene.play(work())


def test_a_leader_that_is_deposed_gives_nothing_to_calls_that_wait(scene: CallerStage) -> None:
    async def work() -> None:
        await scene.publish("a")
        given = await scene.receive()
        waiting = [asyncio.create_task(scene.receive(wait_ms=10_000)) for _ in range(3)]
        await asyncio.sleep(1)
        other = next(node_id for node_id in scene.sim.ids if node_id != scene.leader.node_id)
        assert scene.leader.engine is not None
        scene.leader.engine.hand_over(other, 1.0)
        scene.leader.touched = True
        codes = [
            error.code() if isinstance(error, grpc.aio.AioRpcError) else error
            for error in await asyncio.gather(*waiting, return_exceptions=True)
        ]
        assert codes == [grpc.StatusCode.UNAVAILABLE] * 3
        await asyncio.sleep(0.5)  # The election takes virtual time.
        assert await scene.settle(*given.values()) == []

    scene.play(work())


@pytest.mark.parametrize(
    ("calm", "stopping", "calls"), [(False, False, 6), (True, False, 20), (True, True, 6)]
)
def test_a_caller_retries_a_settle_without_limit_only_after_the_faults_end(
    scene: CallerStage, monkeypatch: pytest.MonkeyPatch, calm: bool, stopping: bool, calls: int
) -> None:
    """Let 19 calls fail, as they do at the addresses of removed brokers."""
    caller = Caller(scene.front, History(), "f", Calls(random.Random(1)))
    caller.settling, caller.stopping = calm, stopping
    made: list[str] = []

    async def call(name: str, *_: Any) -> bus_pb2.SettleResponse | None:
        made.append(name)
        return bus_pb2.SettleResponse() if len(made) == 20 else None

    monkeypatch.setattr(caller, "_call", call)
    scene.play(caller._say([], []))
    assert made == ["Settle"] * calls
