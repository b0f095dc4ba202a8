"""Writes and handlers leave a frozen leader at the election, and store nothing twice."""

import asyncio
import itertools
import random
from functools import partial

import pytest

from holdfast import Record, subscriber
from holdfast.client.options import ClientOptions
from holdfast.client.transport.connection import Tries
from holdfast.cluster.levels import LATEST
from holdfast.errors import NoLeaderError
from holdfast.v1 import bus_pb2
from holdfast.v1.methods import EventBus
from tests.support.sim_stage import Stage

SOON = 0.3


class Scene(Stage):
    def __init__(self, seed):
        super().__init__(seed, LATEST)
        self.names = itertools.count()
        self.until(self.spawn(lambda bus: bus.create_topic("t", partitions=1, idempotency_ttl="1h")))

    @property
    def now(self):
        return self.sim.world.now

    def spawn(self, story):
        process = self.program(f"c{next(self.names)}")

        async def main():
            async with process.client(ClientOptions(trace_context=False)) as bus:
                return await story(bus)

        return process.loop.create_task(main())

    def replace_leader(self):
        old = self.sim.leader()
        self.sim.pause(old.node_id)
        self.front.pause(old.node_id)
        assert self.sim.run_until(lambda: self.sim.leader() not in (None, old), 30)
        return old.node_id


@pytest.fixture
def scene(seed):
    made = Scene(seed)
    yield made
    made.front.close()
    assert made.front.loops.errors == []


async def publish(bus, value):
    await bus.publish("t", value)


async def publish_with_key(bus, value):
    await bus.publish("t", value, idempotency_key=value)


async def transact(bus, value):
    async with bus.transaction() as transaction:
        transaction.publish("t", value)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_writes_and_handlers_resume_at_the_election(scene, seed):
    ends, acked, numbers, is_over = {"handler": []}, [], itertools.count(), False

    def repeat(write, callers):
        async def call(bus):
            while not is_over:
                value = b"%d" % next(numbers)
                await write(bus, value)
                ends.setdefault((write.__name__, callers), []).append(scene.now)
                acked.append(value)
                await asyncio.sleep(0.1)

        return scene.spawn(lambda bus: asyncio.gather(*[call(bus) for _ in range(callers)]))

    async def work(bus):
        @subscriber("t", group="g", ordering="key")
        async def handle(record: Record):
            ends["handler"].append(scene.now)

        bus.include(handle)
        await bus.run(signals=False)

    async def read(bus):
        return [record.value async for record in bus.replay("t", linearizable=True)]

    writers = [repeat(publish, 1), repeat(publish_with_key, 1), repeat(transact, 1), repeat(transact, 3)]
    worker = scene.spawn(work)
    scene.sim.run_for(0.5 + random.Random(seed).random())
    old = scene.replace_leader()
    elected = scene.now
    scene.sim.run_for(SOON)
    assert len(ends) == 5
    assert [name for name, times in ends.items() if times[-1] < elected] == []

    is_over = True
    scene.sim.resume(old)
    scene.front.resume(old)  # The old leader now finds the abandoned attempts.
    scene.sim.run_for(1)
    for writer in writers:
        scene.until(writer)
    assert sorted(scene.until(scene.spawn(read))) == sorted(acked)
    assert not worker.done()


def prefer_leader(scene, bus):
    address = scene.front.processes[scene.sim.leader().node_id].address
    bus._connected._preferred = bus._connected._endpoints[address]


@pytest.mark.parametrize("seed", [1])
@pytest.mark.parametrize("has_heard", [False, True], ids=["unaware", "aware of the election"])
def test_the_first_publish_of_a_quiet_client_does_not_wait_for_a_replaced_leader(scene, has_heard):
    async def story(bus):
        prefer_leader(scene, bus)
        await asyncio.sleep(3)
        if has_heard:
            assert await bus._connected.newer_leader(bus._connected.term)
        began = scene.now
        await publish_with_key(bus, b"a")
        return scene.now - began

    client = scene.spawn(story)
    scene.sim.run_for(0.5)
    scene.replace_leader()
    assert scene.until(client) < SOON


@pytest.mark.parametrize("seed", [1])
def test_abandoned_attempts_are_cancelled_and_have_an_unknown_outcome(scene):
    async def attempt(connection, transaction_id):
        tries, request = Tries(), bus_pb2.TransactRequest(transaction_id=transaction_id)
        with pytest.raises(NoLeaderError, match="has been replaced"):
            await connection.attempt(EventBus.Transact, request, 4, tries)
        return tries.uncertain

    async def story(bus):
        connection = bus._connected
        await connection.leader(1)
        await asyncio.sleep(0.6)
        uncertain = await asyncio.gather(attempt(connection, b"a" * 16), attempt(connection, b"b" * 16))
        await asyncio.sleep(0.01)
        return uncertain, len(connection._shared.tasks)

    client = scene.spawn(story)
    scene.sim.run_for(0.5)
    scene.replace_leader()
    assert scene.until(client) == ([True, True], 0)


@pytest.mark.parametrize("seed", [1])
def test_a_call_that_an_election_ends_at_a_follower_goes_to_the_winner(scene):
    async def story(bus, follower):
        connection = bus._connected
        # The frozen leader comes next in this client's list.
        order = dict.fromkeys([follower, leader, *connection._endpoints])
        connection._endpoints = {address: connection._endpoints[address] for address in order}
        connection._preferred = connection._endpoints[follower]
        await asyncio.sleep(0.55)
        scene.front.clients.cut(asyncio.get_running_loop().name, follower)
        await bus.topic("t")
        return scene.now

    leader = scene.front.processes[scene.sim.leader().node_id].address
    clients = {
        address: scene.spawn(partial(story, follower=address))
        for address in scene.front.endpoints
        if address != leader
    }
    scene.sim.run_for(0.5)
    scene.replace_leader()
    elected = scene.now
    del clients[scene.front.processes[scene.sim.leader().node_id].address]
    assert scene.until(*clients.values()) < elected + SOON
