"""How a client looks for a leader and notices a new one, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest

from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.services import ClientProcess, Front
from holdfast.client.options import ClientOptions
from holdfast.client.transport.broker_search import BrokerSearch
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.effects import Effects
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.failures import rpc_failure
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import DeadlineExceededError, NoLeaderError, UnavailableError
from holdfast.v1.cluster_pb2 import ROLE_LEADER, ClusterStatus
from holdfast.v1.methods import Cluster

OUTAGE_S = 10.0


def test_a_long_outage_is_no_storm_of_questions_and_ends_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = SimCluster(3, seed=1, machine=StateMachine, settings=EngineSettings(max_level=LATEST))
    front = Front(sim)
    sim.elect()
    asked: list[float] = []
    unary = Endpoint.unary

    def counted(self: Endpoint, method, *rest):  # type: ignore[no-untyped-def]
        if method is Cluster.GetStatus:
            asked.append(sim.world.now)
        return unary(self, method, *rest)

    monkeypatch.setattr(Endpoint, "unary", counted)

    async def outage(process: ClientProcess) -> float:
        async with process.client(ClientOptions(trace_context=False, delivery_timeout=60.0)) as bus:
            await bus.create_topic("t")
            sim.network.partition(["n1"], ["n2"], ["n3"])
            await asyncio.sleep(2.0)  # whoever led has noticed
            asked.clear()
            waiting = asyncio.ensure_future(bus.publish("t", b"1"))
            bus.subscribe("t", "g")
            await asyncio.sleep(OUTAGE_S)
            questions = len(asked)
            sim.network.heal_all()
            while sim.leader() is None:
                await asyncio.sleep(0.01)
            elected = sim.world.now
            await waiting
            assert questions <= 3 * (OUTAGE_S + 3), "producer and subscription ask each broker once a second"
            return sim.world.now - elected

    process = front.process("c")
    task = process.loop.create_task(outage(process))
    assert sim.run_until(task.done, 60.0)
    front.close()
    assert task.result() < 0.5


def test_idle_subscriptions_ask_once_and_notice_a_new_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = SimCluster(3, seed=1, machine=StateMachine, settings=EngineSettings(max_level=LATEST))
    front = Front(sim)
    leader = sim.elect()
    asked = []
    unary = Endpoint.unary
    monkeypatch.setattr(Endpoint, "unary", lambda *call: asked.append(call[1].path) or unary(*call))

    async def subscribe(process: ClientProcess) -> None:
        async with process.client(ClientOptions(trace_context=False)) as bus:
            await bus.create_topic("t")
            asked.clear()
            members = [bus.subscribe("t", f"g{number}") for number in range(10)]
            await asyncio.sleep(0.5)
            members += [bus.subscribe("t", f"h{number}") for number in range(10)]
            await asyncio.sleep(20.0)
            sessions = {member.session for member in members}
            assert len(sessions) == 20
            assert len(asked) == 3 + 2, "one search, and one waiting call at each follower"
            sim.pause(leader.node_id)
            await asyncio.sleep(3.0)
            assert len({member.session for member in members} - sessions) == 20

    process = front.process("c")
    task = process.loop.create_task(subscribe(process))
    assert sim.run_until(task.done, 60.0)
    front.close()
    task.result()


@pytest.mark.parametrize("freezes", [False, True])
def test_a_follower_stands_in_for_an_unreachable_leader_only_while_it_answers(freezes: bool) -> None:
    sim = SimCluster(1, seed=1, machine=StateMachine)
    front = Front(sim)

    async def unary(_, request, timeout):
        await asyncio.sleep(timeout if freezes and request.wait_ms else request.wait_ms / 1000 + 0.001)
        return ClusterStatus(leader_id="away", term=1)

    follower = Mock(unary=unary)

    async def search():
        found = BrokerSearch([follower], lambda _: False, lambda _: [], lambda: 0.0, fallback=lambda _: True)
        return await found.result(2.0)

    task = front.process("c").loop.create_task(search())
    assert sim.run_until(task.done, 3.0)
    front.close()
    if freezes:
        assert isinstance(task.exception(), DeadlineExceededError)
    else:
        assert task.result() is follower


@pytest.mark.parametrize(
    ("known_term", "leader_is", "seconds"),
    [(1, "refusing", 0.4), (1, "silent", 0.4), (1, "busy", 1.0), (2, "refusing", 1.0)],
)
def test_a_follower_stands_in_sooner_for_a_new_leader_that_cannot_be_reached(known_term, leader_is, seconds):
    sim = SimCluster(1, seed=1, machine=StateMachine)
    front = Front(sim)

    async def unary(_, request, timeout):
        await asyncio.sleep(request.wait_ms / 1000 + 0.001)
        return ClusterStatus(leader_id="n2", leader_address="n2:7450", term=2)

    async def fail(*_):
        await asyncio.sleep(0.0 if leader_is == "refusing" else 2.0)
        raise rpc_failure("no route")

    follower = Mock(unary=unary)
    leader = Mock(
        address="n2:7450",
        reached=leader_is == "busy",
        unary=fail,
        explain=AsyncMock(return_value=UnavailableError("no route")),
    )

    async def search():
        began = sim.world.now
        found = BrokerSearch(
            [leader, follower], lambda _: False, lambda _: [], lambda: 0.0, fallback=bool, term=known_term
        )
        return await found.result(5.0), sim.world.now - began

    task = front.process("c").loop.create_task(search())
    assert sim.run_until(task.done, 6.0)
    front.close()
    assert task.result() == (follower, pytest.approx(seconds, abs=0.05))


class Brokers:
    """Answers the status calls of one connection, which knows the brokers a:1, b:1 and c:1."""

    def __init__(self):
        self.down, self.leader, self.asked = set(), "", []
        self._election = asyncio.Event()
        self.connection = Connection("a:1,b:1,c:1", ClientOptions(), Effects(jitter=lambda: 1.0))
        for address in ("a:1", "b:1", "c:1"):
            self.discover(address)

    def discover(self, address):
        async def unary(_, request, timeout):
            self.asked.append(address)
            if address in self.down:
                raise rpc_failure("connection refused")
            with suppress(TimeoutError):
                async with asyncio.timeout(request.wait_ms / 1000):
                    await self._election.wait()
            leading = {"term": 2, "role": ROLE_LEADER} if address == self.leader else {}
            return ClusterStatus(level=LATEST, highest_level=LATEST, **leading)

        self.connection._endpoint(address).unary = unary

    def elect(self, address):
        self.leader = address
        self._election.set()

    def watch(self):
        return asyncio.create_task(self.connection.newer.watch(1, "a:1", lambda: -1.0))


def play(story):
    """Run a story with its own brokers, in virtual time."""
    sim = SimCluster(1, seed=1, machine=StateMachine)
    front = Front(sim)

    async def main():
        brokers = Brokers()
        await story(brokers)
        await brokers.connection.close()

    task = front.process("c").loop.create_task(main())
    assert sim.run_until(task.done, 100.0)
    front.close()
    task.result()


def test_an_idle_stream_wakes_only_to_renew_its_status_calls_and_leaves_no_gap():
    async def story(brokers):
        newer = brokers.connection.newer
        newer.exists = AsyncMock(wraps=newer.exists)
        watch = brokers.watch()
        await asyncio.sleep(60.01)  # The first status calls have just ended.
        assert newer.exists.call_count <= 3
        brokers.elect("b:1")
        await asyncio.sleep(0.01)
        assert isinstance(watch.exception(), NoLeaderError)

    play(story)


def test_an_idle_stream_notices_the_election_of_a_broker_that_was_discovered_later():
    async def story(brokers):
        watch = brokers.watch()
        await asyncio.sleep(2.5)
        brokers.discover("d:1")
        await asyncio.sleep(0.01)
        assert "d:1" in brokers.asked
        brokers.elect("d:1")
        await asyncio.sleep(0.01)
        assert isinstance(watch.exception(), NoLeaderError)

    play(story)


def test_an_idle_stream_keeps_asking_a_broker_that_is_down_but_only_once_a_second():
    async def story(brokers):
        brokers.down = {"b:1"}
        watch = brokers.watch()
        await asyncio.sleep(5.0)
        assert brokers.asked.count("b:1") == 5
        brokers.down, brokers.leader = set(), "b:1"
        await asyncio.sleep(1.1)
        assert brokers.asked.count("b:1") == 6
        brokers.elect("b:1")
        await asyncio.sleep(0.01)
        assert isinstance(watch.exception(), NoLeaderError)

    play(story)


async def keep_searching(connection):
    while True:
        with suppress(NoLeaderError):
            return await connection.leader(10.0)


@pytest.mark.parametrize(("callers", "has_proxy"), [(1, False), (10, False), (1, True)])
def test_a_client_asks_each_broker_about_once_a_second_while_all_are_down(monkeypatch, callers, has_proxy):
    monkeypatch.setattr(Endpoint, "reached", has_proxy)

    async def story(brokers):
        brokers.down = {"a:1", "b:1", "c:1"}
        searches = asyncio.gather(*[keep_searching(brokers.connection) for _ in range(callers)])
        await asyncio.sleep(4.0)
        brokers.asked.clear()
        await asyncio.sleep(30.0)
        assert 30 <= brokers.asked.count("a:1") <= 34
        brokers.down.clear()
        brokers.elect("b:1")
        await asyncio.sleep(1.01)
        assert {found.address for found in searches.result()} == {"b:1"}

    play(story)


@pytest.mark.parametrize("seconds", [5.0, 5.2, 5.4, 5.6, 5.8])
def test_a_search_stops_resting_when_its_channel_has_connected_again(monkeypatch, seconds):
    async def story(brokers):
        monkeypatch.setattr(Endpoint, "reached", property(lambda it: it.address not in brokers.down))
        brokers.down = {"a:1", "b:1", "c:1"}
        search = asyncio.create_task(keep_searching(brokers.connection))
        await asyncio.sleep(seconds)
        brokers.down.remove("b:1")
        brokers.elect("b:1")
        await asyncio.sleep(0.26)
        assert search.result().address == "b:1"

    play(story)


@pytest.mark.parametrize(
    ("down", "seconds"), [("a:1 b:1 c:1", 2.0), ("a:1 b:1 c:1", 2.5), ("a:1 b:1", 8.0), ("a:1 b:1", 8.5)]
)
def test_the_end_of_a_short_or_partial_outage_is_noticed_soon(down, seconds):
    async def story(brokers):
        brokers.down = set(down.split())
        search = asyncio.create_task(keep_searching(brokers.connection))
        await asyncio.sleep(seconds)
        brokers.down.clear()
        brokers.elect("b:1")
        await asyncio.sleep(0.26)
        assert search.result().address == "b:1"

    play(story)


def test_the_first_answer_after_a_long_outage_has_all_brokers_asked_again():
    async def story(brokers):
        brokers.down = {"a:1", "b:1", "c:1"}
        search = asyncio.create_task(keep_searching(brokers.connection))
        await asyncio.sleep(5.0)
        brokers.asked.clear()
        while not brokers.asked:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.3)  # All three polls now rest.
        brokers.down.clear()
        brokers.elect("b:1")
        brokers.discover("d:1")  # The next caller asks this broker at once.
        assert await brokers.connection.leader(0.01) is await search

    play(story)
