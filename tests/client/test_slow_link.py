"""Large messages cross a slow link, and a client still leaves a frozen broker soon."""

import asyncio
import sqlite3
from contextlib import nullcontext, suppress
from unittest.mock import Mock

import pytest

from holdfast import Appender, GroupDefinition, NewRecord
from holdfast.client.options import ClientOptions
from holdfast.client.transport.failures import is_timeout, rpc_failure
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.errors import DeadlineExceededError, HoldfastError, OutcomeUnknownError
from holdfast.outbox import Relay, SqliteOutbox
from tests.support.sim_stage import Stage

MBIT = 125_000
EVENT, LARGE = bytes(4000), bytes(1_000_000)


class Scene(Stage):
    def __init__(self):
        # Rare heartbeats make the long waits cheap to simulate.
        super().__init__(1, LATEST, engine=EngineSettings(heartbeat=0.125))
        self.process = self.program("far")
        self.play(lambda bus: bus.create_topic("t", partitions=4, idempotency_ttl="1h"))

    @property
    def now(self):
        return self.sim.world.now

    def set_link(self, mbit):
        self.front.clients.bandwidth["far"] = mbit * MBIT

    def play(self, story, mbit=1000, **options):
        async def main():
            async with self.process.client(ClientOptions(trace_context=False, **options)) as bus:
                return await story(bus)

        self.set_link(mbit)
        return self.run(main(), self.process, 300)

    def watch_requests(self):
        """Return a list that collects the sizes of the requests with several events."""
        sizes, transmit = [], self.front.clients.transmit

        def note(client, direction, size):
            if client == "far" and direction == 0 and size > 2 * len(EVENT):
                sizes.append(size)
            return transmit(client, direction, size)

        self.front.clients.transmit = note
        return sizes

    def freeze(self, address):
        [node_id] = [name for name, process in self.front.processes.items() if process.address == address]
        self.sim.pause(node_id)
        self.front.pause(node_id)


@pytest.fixture
def scene():
    made = Scene()
    yield made
    made.front.close()
    assert made.front.loops.errors == []


async def count(bus):
    return len([record async for record in bus.replay("t")])


async def keyed(bus, values, **options):
    sent = [bus.publish("t", value, idempotency_key=str(n), **options) for n, value in enumerate(values)]
    await all_of(sent)


async def plain(bus, values, **options):
    await all_of([bus.publish("t", value, **options) for value in values])


async def many(bus, values, **options):
    await bus.publish_many("t", values, **options)


async def transaction(bus, values, **options):
    async with bus.transaction(**options) as own:
        for value in values:
            own.publish("t", value)


async def transactions(bus, values, **options):
    await all_of([transaction(bus, [value], **options) for value in values])


async def append(bus, values):
    await Appender(bus, "t").append([NewRecord(value) for value in values])


async def all_of(calls):
    """Wait for all calls, and raise the error of the last one that has failed."""
    for result in reversed(await asyncio.gather(*calls, return_exceptions=True)):
        if isinstance(result, Exception):
            raise result


@pytest.mark.parametrize("write", [keyed, many, transaction, transactions, append])
def test_a_large_request_crosses_a_slow_link_once(scene, write):
    began = scene.now
    scene.play(lambda bus: write(bus, [EVENT] * 250), 0.3)
    assert scene.now - began < 28  # The link needs 27 s for one copy.
    assert scene.play(count) == 250


@pytest.mark.parametrize("write", [keyed, many, transaction])
def test_a_retry_gets_more_time_on_a_link_that_others_fill(scene, write):
    scene.play(lambda bus: write(bus, [EVENT] * 10, timeout=50), 0.018)
    assert scene.play(count) == 10


@pytest.mark.parametrize("write", [keyed, plain, many, transaction, transactions])
def test_the_deadline_holds_and_its_error_names_the_size(scene, write):
    async def story(bus):
        began = scene.now
        with pytest.raises(DeadlineExceededError, match=r"\d [KM]iB got no answer.*batch_bytes"):
            await write(bus, [EVENT] * 250, timeout=3)
        return scene.now - began

    assert scene.play(story, 1) < 3.2


@pytest.mark.parametrize("write", [keyed, many, transactions])
def test_requests_shrink_after_a_timeout_and_grow_again(scene, write):
    async def story(bus):
        with pytest.raises(DeadlineExceededError):
            await write(bus, [EVENT] * 250)
        await asyncio.sleep(8)  # A simulated link also carries the rest of a cancelled request.
        sizes.clear()
        scene.set_link(1000)
        for _ in range(2):
            await write(bus, [EVENT] * 250)

    sizes = scene.watch_requests()
    scene.play(story, 0.35, delivery_timeout=16)
    assert sizes[0] < 33_000
    assert max(sizes) > 60_000


@pytest.mark.parametrize("size", [16_350, 20_000, 50_000])
def test_requests_grow_again_from_a_single_record(scene, size):
    async def story(bus):
        bus._connected.link.timed_out(len(LARGE))
        await keyed(bus, [bytes(size)] * 15)

    sizes = scene.watch_requests()
    scene.play(story)
    assert [each // size for each in sizes] == [1, 2, 4, 8]


@pytest.mark.parametrize("is_whole", [False, True])
def test_a_keyed_request_is_divided_after_a_timeout_unless_it_must_stay_whole(scene, is_whole):
    values = [b"%4000d" % n for n in range(20)]

    async def story(bus):
        with bus._session.keyed.together("t") if is_whole else nullcontext():
            sent = [bus.publish("t", value, key="k", idempotency_key=value[-2:]) for value in values]
        await all_of(sent)
        scene.set_link(1000)
        return [record.value async for record in bus.replay("t")]

    sizes = scene.watch_requests()
    assert scene.play(story, 0.1) == values
    assert [size // 4000 for size in sizes] == ([20, 20] if is_whole else [20, 5, 5, 5, 5])


def test_no_part_of_a_divided_request_is_sent_after_the_topic_may_have_forgotten_its_keys(scene):
    async def story(bus):
        await bus.change_topic("t", idempotency_ttl="9s")
        with pytest.raises(OutcomeUnknownError, match="remembers idempotency keys"):
            await keyed(bus, [EVENT] * 20)

    sizes = scene.watch_requests()
    scene.play(story, 0.1)
    assert [size // 4000 for size in sizes] == [20, 5, 5]


def test_the_error_of_a_divided_request_names_the_size_that_is_left(scene):
    with pytest.raises(DeadlineExceededError, match=r"KiB got no answer.*batch_bytes"):
        scene.play(lambda bus: keyed(bus, [EVENT] * 20), 0.1, delivery_timeout=9)


def test_a_ping_that_times_out_behind_a_message_counts_as_a_timeout():
    assert is_timeout(rpc_failure("Stream removed (ping timeout)"))
    assert not is_timeout(rpc_failure("Socket closed"))


def test_a_replay_finishes_over_a_slow_link(scene):
    scene.play(lambda bus: many(bus, [LARGE] * 2))
    assert scene.play(count, 1) == 2


def test_a_replay_leaves_each_of_two_frozen_brokers_within_four_seconds(scene):
    async def story(bus):
        note, seen, times = bus._connected.near.note_reading, [], []
        bus._connected.near.note_reading = lambda endpoint: (seen.append(endpoint.address), note(endpoint))
        async for _ in bus.replay("t"):
            times.append(scene.now)
            if len(seen) < 3:
                scene.front.clients.cut("far", seen[-1])
        return times

    scene.play(lambda bus: many(bus, [LARGE] * 6))
    times = scene.play(story)
    assert len(times) == 6
    assert 6 < times[-1] - times[0] < 8


def test_receive_gets_large_records_over_a_slow_link(scene):
    async def story(bus):
        received = []
        for _ in range(5):
            with suppress(DeadlineExceededError):
                received += await bus.receive("g", definition=GroupDefinition(topics=["t"], start="earliest"))
        return received

    scene.play(lambda bus: many(bus, [LARGE] * 4))
    assert scene.play(story, 1.5)


async def prefer_a_follower(connection):
    follower = connection.after(await connection.leader(1))
    connection._leader, connection._preferred = None, follower
    return follower


async def miss_a_large_answer(bus):
    with pytest.raises(DeadlineExceededError, match="slow link"):
        await bus.receive("g", definition=GroupDefinition(topics=["t"], start="earliest"))
    await asyncio.sleep(8)  # A simulated link also carries the rest of a cancelled answer.
    assert not await bus.receive("g")


def test_receive_keeps_its_long_limit_through_empty_polls_until_the_missed_record_returns(scene):
    async def story(bus):
        await miss_a_large_answer(bus)
        await asyncio.sleep(30)
        await prefer_a_follower(bus._connected)
        return await bus.receive("g")

    scene.play(lambda bus: many(bus, [LARGE]))
    assert len(scene.play(story, 1)) == 1


def test_a_small_poll_after_a_timeout_leaves_a_follower_that_freezes(scene):
    async def story(bus):
        await miss_a_large_answer(bus)
        follower, began = await prefer_a_follower(bus._connected), scene.now
        asyncio.get_running_loop().call_later(0.5, scene.freeze, follower.address)
        assert not await bus.receive("g", wait=1)
        return scene.now - began

    scene.play(lambda bus: many(bus, [LARGE]))
    assert 2 < scene.play(story, 1) < 6.5  # Two attempts wait for 1 s each, and the first up to 4 s more.


@pytest.mark.parametrize("write", [keyed, many, transaction])
def test_a_large_request_leaves_a_frozen_leader_at_the_election(scene, write):
    async def story(bus):
        await plain(bus, [EVENT])
        scene.freeze(bus._connected.address)
        began = scene.now
        await write(bus, [LARGE])
        return scene.now - began

    assert scene.play(story) < 1.5


def test_a_small_call_leaves_each_of_two_silent_brokers_after_four_seconds(scene):
    async def story(bus):
        await asyncio.gather(*map(bus._connected.verify, bus._connected.endpoints))
        first, began = bus._connected.any(), scene.now
        for endpoint in (first, bus._connected.after(first)):
            scene.front.clients.cut("far", endpoint.address)
        await bus.topics()
        return scene.now - began

    assert 8 < scene.play(story) < 8.5


async def at_once(_executor, function, *arguments):
    return function(*arguments)


def test_an_outboxs_requests_of_one_key_shrink_on_a_slow_link_and_grow_on_a_fast_one(scene):
    values, sizes = [b"%4000d" % number for number in range(400)], scene.watch_requests()
    outbox, database = SqliteOutbox(), sqlite3.connect(":memory:")
    outbox.create(database)
    outbox.put_many(database, "t", values, ["k"] * len(values))

    async def story(bus):
        asyncio.get_running_loop().run_in_executor = at_once
        relay = Relay(bus, outbox, lambda: database, poll=0.5, strict_order=True)
        async with relay._running(Mock()):
            for count in (30, len(values)):
                while relay.published < count:
                    await asyncio.sleep(1)
                scene.set_link(1000)
        return [record.value async for record in bus.replay("t")]

    assert scene.play(story, mbit=0.1) == values
    assert min(sizes) < 33_000
    assert max(sizes[-3:]) > 400_000


def test_an_outbox_with_several_topics_drains_at_the_least_bandwidth(scene):
    topics, size = 150, 30_000
    outbox, database = SqliteOutbox(), sqlite3.connect(":memory:")
    outbox.create(database)
    names = [f"t{number}" for number in range(topics)]
    for name in names:
        outbox.put(database, name, bytes(size))

    async def story(bus):
        await all_of([bus.create_topic(name, partitions=1, idempotency_ttl="1h") for name in names])
        asyncio.get_running_loop().run_in_executor = at_once
        bus.clock.time = lambda: scene.now
        relay, began = Relay(bus, outbox, lambda: database, poll=0.5, strict_order=True), scene.now
        async with relay._running(Mock()):
            while relay.published < topics:
                await asyncio.sleep(1)
        return scene.now - began

    # A simulated link also carries all the requests that have timed out at first.
    assert scene.play(story, mbit=1) < 3 * topics * size / MBIT


@pytest.mark.parametrize("write", [transaction, append])
def test_large_writes_take_turns_after_a_timeout(scene, write):
    async def story(bus):
        bus._connected.link.timed_out(len(LARGE))
        writes = asyncio.gather(*[write(bus, [LARGE]) for _ in range(3)])
        await asyncio.sleep(7)  # Each write needs 8 s.
        assert len(sizes) == 1
        await writes

    sizes = scene.watch_requests()
    scene.play(story, mbit=1)
    assert (len(sizes), scene.play(count)) == (3, 3)


@pytest.mark.parametrize("outage", ["frozen", "cut", "down", "no leader"])
@pytest.mark.parametrize("write", [keyed, many, transaction, transactions, append])
def test_an_outage_is_not_called_a_slow_link(scene, write, outage):
    async def story(bus):
        await write(bus, [EVENT])
        for node_id, process in list(scene.front.processes.items())[outage == "no leader" :]:
            if outage == "frozen":
                scene.freeze(process.address)
            elif outage == "cut":
                scene.front.clients.cut("far", process.address)
            else:
                scene.sim.crash(node_id)
        with pytest.raises(HoldfastError) as failed:
            await write(bus, [EVENT] * 50)
        return str(failed.value)

    assert "slow link" not in scene.play(story)


def test_a_small_event_does_not_wait_for_the_turn_of_a_large_request(scene):
    async def story(bus):
        bus._connected.link.timed_out(len(LARGE))
        async with bus._connected.turns.take(len(LARGE), 30):
            await keyed(bus, [EVENT])
            with pytest.raises(DeadlineExceededError, match="waited for its turn"):
                await transaction(bus, [LARGE], timeout=3)

    scene.play(story)
    assert scene.play(count) == 1


def test_transactions_that_a_backlog_limit_holds_do_not_queue_for_long_after_an_outage(scene):
    definition = GroupDefinition(topics=["t"], start="earliest", ordering="none")

    async def forward(bus, record):
        async with bus.transaction() as own:
            own.consume(record)
            own.publish("out", bytes(100_000))

    async def story(bus):
        await bus.create_topic("out", backlog=["stuck=1"])
        await many(bus, [b"x"] * 72)
        async with (
            bus.join("stuck", definition=GroupDefinition(topics=["out"])),
            bus.join("g", definition=definition, max_in_flight=24) as member,
        ):
            records = aiter(member)
            await bus.publish_many("out", [b"x"] * 3)
            await asyncio.sleep(2)
            bus._connected.link.timed_out(len(LARGE))
            times = []
            for _ in range(3):
                began = scene.now
                await all_of([forward(bus, await anext(records)) for _ in range(24)])
                times.append(scene.now - began)
        return times

    times = scene.play(story)
    assert 2 < times[-1] < 3  # The brokers hold all the transactions at once.
