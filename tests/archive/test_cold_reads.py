"""Reads archived records through a broker's services and a real client, in virtual time."""

import asyncio
from contextlib import suppress
from functools import wraps
from itertools import pairwise
from types import SimpleNamespace

import pytest

import holdfast
from holdfast.client.model.withdrawal import plan_of
from holdfast.client.transport.circuit_breaker import CircuitBreaker
from holdfast.client.transport.connection import Connection
from holdfast.cluster.archive.planning import Sizes
from holdfast.cluster.delivery.log import cuts
from holdfast.cluster.delivery.log.lookups import Lookups
from holdfast.errors import StorageError, UnavailableError
from holdfast.records import partition_for
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.erasure.job import Erasing
from holdfast.rpc.features.routes.job import Routing
from holdfast.rpc.runtime.chunk_cache import MIN_CHUNKS, SWEEP_S, ChunkCache
from holdfast.storage import archive, partitions, views
from holdfast.v1 import log_pb2
from holdfast.v1.erasures_pb2 import WithdrawRequest
from holdfast.v1.methods import Erasures
from tests.model.readers import event_time
from tests.model.system import System, logged

CHUNK = 4
ORDERINGS = [{"ordering": "none"}, {"ordering": "key"}, {"ordering": "partition"}]
KINDS = [*ORDERINGS, {"ordering": "key", "fair_by": "key"}, {"ordering": "none", "where": "json.n >= 0"}]


@pytest.fixture
def system():
    system = System()
    yield system
    system.close()


def virtual(test):
    return wraps(test)(lambda system, **options: system.run(test(system, **options)))


def key_in(number, width, n=0):
    keys = (b"k%d" % each for each in range(200))
    return [key for key in keys if partition_for(key, width) == number][n % CHUNK]


async def publish(system, topic, width, each):
    """Publish single records to the partitions in turn. A record's offset is the day of its event."""
    await system.bus.create_topic(topic, partitions=width)
    places = [(number, offset) for offset in range(each) for number in range(width)]
    for number, n in places:
        await system.bus.publish(topic, {"n": n}, key_in(number, width, n), timestamp=event_time(n))
    return places


async def evict(system):
    system.node[Archive].sizes = Sizes(chunk_batches=CHUNK)
    await system.archive("cold")
    system.bucket.requests.clear()
    assert chunks(system)


async def fill(system, width=1, each=3 * CHUNK):
    places = await publish(system, "cold", width, each)
    await evict(system)
    return places


def chunks(system):
    with system.node.store.read() as reader:
        return list(archive.scan_chunks(reader))


def places_of(records):
    return [(record.partition, record.offset) for record in records]


async def replayed(system, topic="cold", **options):
    return places_of([record async for record in system.bus.replay(topic, **options)])


async def define(system, topics=("cold",), **options):
    await system.bus.put_group("g", holdfast.GroupDefinition(topics=topics, **options))


async def take(member, seconds=3, ack=True):
    found = []
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            async for record in member:
                found.append(record)
                if ack:
                    record.ack()
    return found


@virtual
async def test_cold_partitions_are_fetched_together_kafka_14915(system):
    places = await fill(system, width=8, each=CHUNK)
    await define(system)
    system.bucket.latency = 1.0
    async with system.bus.join("g") as member:
        assert sorted(places_of(await take(member, 1.5))) == sorted(places)
    for topic in ("cold", ["cold"]):
        await system.restart()
        async with asyncio.timeout(1.5):
            assert sorted(await replayed(system, topic)) == sorted(places)


@pytest.mark.quick
@virtual
async def test_replays_read_ahead_and_share_their_fetches(system):
    places = await fill(system, each=30 * CHUNK)
    system.bucket.latency = 1.0
    async with asyncio.timeout(5):
        assert await asyncio.gather(replayed(system), replayed(system)) == [places, places]
    assert system.bucket.requests == {"read": 30}


@pytest.mark.parametrize("topic", ["cold", ["cold", "warm"]], ids=str)
@virtual
async def test_a_replay_between_two_times_fetches_only_the_chunks_with_such_events(system, topic):
    await publish(system, "warm", 1, 1)
    await publish(system, "cold", 2, 8 * CHUNK)
    await system.bus.publish("cold", "late", key_in(0, 2), timestamp=event_time(5))
    await evict(system)
    found = await replayed(system, topic, start=event_time(5), end=event_time(6))
    await asyncio.sleep(1)
    assert sorted(found) == [(0, 5), (0, 8 * CHUNK), (1, 5)]
    assert system.bucket.requests == {"read": 3}


@virtual
async def test_a_bookmark_from_before_a_promotion_is_checked_in_all_partitions_at_once(system, monkeypatch):
    await fill(system, width=8, each=CHUNK)
    parent = SimpleNamespace(commit_index=max(each.first_appended_at for each in chunks(system)))
    promoted = SimpleNamespace(history=b"new", parent={b"old": parent}.get)
    monkeypatch.setattr(cuts, "applied_configuration", lambda _: promoted)
    reached, lookups = [(each.topic_id, each.partition, 1) for each in chunks(system)], Lookups()

    def check():
        with system.node.store.read() as reader:
            cuts.check_offsets(reader, b"old", reached, lookups)

    system.bucket.latency = 1.0
    async with asyncio.timeout(1.5):
        await system.node.chunks.read(check)
    assert system.bucket.requests == {"read": 8}


@pytest.mark.parametrize("kind", KINDS, ids=str)
@virtual
async def test_a_named_replay_fetches_only_the_chunks_with_its_events(system, kind):
    await publish(system, "cold", 1, 8 * CHUNK)
    await system.bus.publish("cold", {"n": 5}, "late", timestamp=event_time(5))
    await define(system, **kind)
    async with system.bus.join("g") as member:
        await take(member)
    await evict(system)
    await system.restart()
    await system.bus.start_replay("again", "g", start=event_time(5), end=event_time(6))
    found = []
    async with system.connect() as bus:

        @bus.subscriber("cold", group="g", on_replay="run", **kind)
        async def handle(record: holdfast.Record):
            found.append(record.offset)

        running = asyncio.create_task(bus.run(signals=False))
        await asyncio.sleep(5)
        bus.stop()
        await running
    assert found == [5, 8 * CHUNK]
    assert (await system.bus.replay_info("again")).state == "done"
    assert system.bucket.requests == {"read": 2}


@virtual
async def test_a_seek_by_time_fetches_one_chunk_of_each_partition(system):
    await fill(system, width=3, each=8 * CHUNK)
    await define(system)
    await system.bus.seek_group("g", "cold", event_time(18), time_basis="record")
    await asyncio.sleep(1)
    assert [each.records for each in await system.bus.lag("g")] == [8 * CHUNK - 18] * 3
    assert system.bucket.requests == {"read": 3}


@pytest.mark.parametrize("kind", KINDS, ids=str)
@virtual
async def test_an_outage_holds_up_no_warm_partition_and_costs_no_attempt(system, kind):
    cold, warm = await fill(system, width=2), await publish(system, "warm", 1, 6)
    await define(system, ("cold", "warm"), **kind)
    system.bucket.down = True
    with logged() as warnings:
        async with system.bus.join("g") as member:
            assert sorted(places_of(await take(member, 0.5))) == warm
            assert not await take(member, 5)
            assert system.bucket.requests["read"] <= 2 * 6, "one request a second for each partition"
            system.bucket.down = False
            found = await take(member)
    assert sorted(places_of(found)) == sorted(cold)
    assert {record.attempt for record in found} == {1}
    assert sum("waits for the archive" in line for line in warnings) == 1


@virtual
async def test_a_replay_serves_a_warm_partition_while_a_cold_one_waits(system, monkeypatch):
    monkeypatch.setattr(Connection, "failed", lambda *_: pytest.fail("the client has left its broker"))
    await system.bus.create_topic("cold", partitions=2)
    await system.bus.publish("cold", "old", key_in(0, 2))
    await evict(system)
    await system.bus.publish("cold", "new", key_in(1, 2))
    system.bucket.latency, began = 20, system.clock.time()
    found = [(each.value, round(system.clock.time() - began)) async for each in system.bus.replay("cold")]
    assert found == [(b"new", 0), (b"old", 20)]


@virtual
async def test_a_route_says_why_it_waits_and_other_routes_go_on(system):
    places = await fill(system)
    await publish(system, "warm", 1, 2)
    for name in ("cold", "warm"):
        await system.bus.create_topic(f"{name}-copy", partitions=1)
        await system.bus.set_route(name, name, to=f"{name}-copy", start="earliest")
    system.bucket.down = True
    routing = asyncio.create_task(system.run_job(Routing))
    await asyncio.sleep(2)
    assert len(await replayed(system, "warm-copy")) == 2
    assert "the store is down" in system.node.waiting_routes["cold"]
    system.bucket.down = False
    await routing
    assert await replayed(system, "cold-copy") == places
    assert not system.node.waiting_routes


@pytest.mark.parametrize(("latency", "cache"), [(0.4, 0), (2.0, 0), (2.0, 1 << 20)])
@pytest.mark.parametrize(("width", "chunks_each"), [(1, 20), (12, 1)])
@virtual
async def test_a_repair_answers_between_downloads_and_never_rests_for_them(
    system, width, chunks_each, latency, cache
):
    """The simulator's seed 847202038 found this: one turn outlasted its call, so the repair began again."""
    bus, places = system.bus, await fill(system, width, chunks_each * CHUNK)
    for topic in ("copy", "busy"):
        await bus.create_topic(topic, partitions=1)
    await bus.set_route("r", "cold", to="copy", start="latest")
    await asyncio.sleep(2 * SWEEP_S)
    system.bucket.latency, system.node.chunks.max_bytes = latency, cache
    system.bucket.requests.clear()
    now = asyncio.get_running_loop().time
    answers = [now()]
    repairing = bus.repair_route("r", "earliest", on_progress=lambda _: answers.append(now()))
    repair = asyncio.create_task(repairing)
    async with asyncio.timeout(600):
        while not (await asyncio.wait([repair], timeout=0.2))[0]:
            await bus.publish("busy", b"")
    assert max(later - earlier for earlier, later in pairwise(answers)) < 1.1 + latency
    assert answers[-1] - answers[0] < 3 + latency * system.bucket.requests["read"]
    assert repair.result().copied == len(places)
    assert len(await replayed(system, "copy")) == len(places)


@pytest.mark.parametrize("kind", KINDS[1:4], ids=str)
@virtual
async def test_mixed_readers_finish_within_a_cache_that_is_too_small_kafka_19763_redpanda_7042(system, kind):
    places = await fill(system, width=2 * MIN_CHUNKS)
    cache, bus, start = system.node.chunks, system.bus, event_time(2)
    cache.max_bytes, later = 0, [place for place in places if place[1] >= 2]
    await define(system, start=start, time_basis="record", **kind)
    await bus.create_topic("copy", partitions=1)
    await bus.set_route("r", "cold", to="copy", start=start, time_basis="record")
    with logged(name="holdfast.rpc.runtime.chunk_cache") as warnings:
        async with bus.join("g") as member:
            group, plain, merged, _ = await asyncio.gather(
                take(member, 5),
                replayed(system, start=start),
                replayed(system, ["cold"], start=start),
                system.run_job(Routing),
            )
        assert sorted(places_of(group)) == sorted(plain) == sorted(later)
        assert merged == later
        assert [each.routed_from[1:] async for each in bus.replay("copy")] == later
        assert len(cache._entries) == MIN_CHUNKS
        await asyncio.sleep(2 * SWEEP_S)
    assert cache.bytes == 0
    assert "raise archive.cache_mib" in warnings[0]


@virtual
async def test_one_read_may_need_more_chunks_than_the_cache_holds(system):
    places = await fill(system, each=2 * MIN_CHUNKS * CHUNK)
    node, topic_id = system.node, chunks(system)[0].topic_id
    node.chunks.max_bytes = 0

    def count():
        with node.store.read() as reader:
            return len(list(partitions.index_scan(reader, topic_id, 0, 0)))

    assert await node.bridge.read_repaired(count, 1) == len(places)
    system.bucket.latency = 1_000
    await asyncio.sleep(2 * SWEEP_S)
    with pytest.raises(UnavailableError, match="has not answered"):
        await node.bridge.read_repaired(count, 1)


@pytest.mark.parametrize("fault", ["missing", "damaged"])
@virtual
async def test_a_lost_object_is_an_error_with_its_offsets_and_never_a_skip(system, fault):
    await fill(system)
    await system.bus.publish("cold", "local")
    objects = system.bucket.objects
    (name,) = (each for each in objects if each.endswith(".chunks"))
    intact = objects.pop(name)
    if fault == "damaged":
        objects[name] = b"?" + intact[1:]
    for topic in ("cold", ["cold"]):
        with pytest.raises(StorageError, match="offsets 0 to 3"):
            await replayed(system, topic)
    await define(system)
    with logged() as warnings:
        async with system.bus.join("g") as member:
            assert not await take(member)
            assert "offsets 0 to 3" in warnings[-1]
            objects[name] = intact
            assert len(await take(member)) == 3 * CHUNK + 1


def damage(system, partition):
    """Damage the first chunk of a partition, and return a function that repairs it."""
    objects = system.bucket.objects
    (name,) = (each for each in objects if each.endswith(".chunks"))
    at, intact = next(each.position for each in chunks(system) if each.partition == partition), objects[name]
    objects[name] = intact[:at] + b"?" + intact[at + 1 :]
    return lambda: objects.update({name: intact})


@pytest.mark.parametrize("broken", [0, 1, 2])
@virtual
async def test_a_damaged_chunk_holds_up_no_other_cold_partition(system, broken):
    places = await fill(system, width=3)
    await define(system, ordering="none")
    system.node.chunks.max_bytes = 0
    damage(system, broken)
    async with system.bus.join("g") as member:
        assert sorted(places_of(await take(member, 5))) == sorted(at for at in places if at[0] != broken)


@virtual
async def test_a_route_keeps_the_order_of_a_key_that_has_moved_to_a_warm_partition(system):
    bus = system.bus

    async def append(value, partition):
        record = holdfast.NewRecord(line=partition, value=value, key=b"k", partition=partition)
        await holdfast.Appender(bus, "cold", source="file", timeout=30).append([record])

    await bus.create_topic("cold", partitions=2)
    await bus.create_topic("copy", partitions=1)
    await append(b"old", 0)
    await evict(system)
    await append(b"new", 1)
    await bus.set_route("r", "cold", to="copy", start="earliest")
    await system.run_job(Routing)
    assert [each.value async for each in bus.replay("copy")] == [b"old", b"new"]


@pytest.mark.parametrize("wait", [0, 1.5])
@virtual
async def test_receive_fails_once_only_unreadable_records_are_left(system, wait):
    await fill(system, width=2, each=CHUNK)
    await define(system, ordering="none")
    repair = damage(system, 0)
    found = await system.bus.receive("g", 100, wait=wait)
    assert len(found) == CHUNK
    await system.bus.settle([each.token for each in found])
    for pause in (0, 0.3, 1, 100):
        await asyncio.sleep(pause)
        with pytest.raises(StorageError, match="offsets 0 to 3"):
            await system.bus.receive("g", wait=wait)
    repair()
    system.bucket.down = True
    await asyncio.sleep(2)
    with pytest.raises(holdfast.HoldfastError, match="the store is down"):
        await system.bus.receive("g", wait=wait, timeout=3)
    system.bucket.down = False
    assert len(await system.bus.receive("g", 100, wait=wait)) == CHUNK
    assert await system.bus.receive("g", wait=wait) == []


@virtual
async def test_receive_works_at_once_after_a_seek_past_the_damage(system):
    await fill(system, each=CHUNK)
    await define(system, ordering="none")
    damage(system, 0)
    with pytest.raises(StorageError):
        await system.bus.receive("g", wait=0)
    await system.bus.seek_group("g", "cold", "latest")
    assert await system.bus.receive("g", wait=0) == []


@virtual
async def test_a_dead_letter_waits_for_its_record_while_acks_go_on(system):
    await publish(system, "cold", 1, 2)
    await system.bus.create_topic("dead", partitions=1)
    await define(system, ordering="none", dead_letter="dead")
    async with system.bus.join("g") as member:
        first, second = await take(member, ack=False)
        await evict(system)
        system.bucket.down = True
        first.reject()
        await asyncio.sleep(1)
        second.ack()
        await asyncio.sleep(0.5)
        assert [each.records for each in await system.bus.lag("g")] == [1]
        system.bucket.down = False
        assert not await take(member)
    assert [each.key async for each in system.bus.dead_letters("dead")] == [b"k0"]


@virtual
async def test_finding_a_record_waits_for_a_chunk_of_a_trimmed_dead_letter_topic(system, monkeypatch):
    bus = system.bus
    await bus.create_topic("dead", partitions=1)
    await bus.publish("dead", b"expired")
    await bus.publish("dead", b"older than the record")
    await system.node.submit(log_pb2.Op(trim={"topic_id": 1, "before_offset": 1}), 5, None)
    await asyncio.sleep(1)
    await publish(system, "warm", 1, 1)
    await define(system, topics=["warm"], dead_letter="dead")
    async with bus.join("g") as member:
        assert await take(member)
    await bus.publish("dead", b"newer than the record")
    await system.archive("dead")
    system.bucket.latency = 1.0
    retried = []
    monkeypatch.setattr(Connection, "failed", lambda _self, _endpoint, error: retried.append(error))
    (found,) = (await bus.find_record("warm", 0, 0)).groups
    assert (found.stage, found.caveat, retried) == ("done", None, [])


@virtual
async def test_a_member_keeps_its_archived_records_under_a_new_leader(system):
    await fill(system, each=CHUNK)
    await define(system, ordering="key")
    async with system.bus.join("g") as member, system.bus.join("g") as other:
        held = await take(member, ack=False) + await take(other, ack=False)
        assert len(held) == CHUNK
        await system.restart()
        assert not await take(member) + await take(other)
        await asyncio.gather(*(record.ack() for record in held))
    assert [each.records for each in await system.bus.lag("g")] == [0]


@pytest.mark.parametrize("fair", [{}, {"fair_by": "key", "tenant_concurrency": 1}], ids=["keyed", "fair"])
@virtual
async def test_held_records_keep_their_keys_when_a_new_leader_cannot_fetch_them(system, fair):
    await fill(system, each=2 * CHUNK)
    await system.bus.create_topic("warm", partitions=1)
    await define(system, ("cold", "warm"), ordering="key", **fair)
    async with system.bus.join("g") as member:
        held = await take(member, ack=False)
        system.bucket.down = True
        await system.restart()
        await system.bus.publish("warm", "new", held[-1].key)
        # The limit of a tenant covers both topics.
        assert len(await take(member, 5)) == (0 if fair else 1)
        await held[0].ack()
        system.bucket.down = False
        assert [each.offset for each in await take(member)] == [held[0].offset + CHUNK]
        await asyncio.gather(*(record.ack() for record in held[1:]))
        assert len(await take(member)) == (CHUNK if fair else CHUNK - 1)


@pytest.mark.parametrize("fair", [{}, {"fair_by": "key"}], ids=["keyed", "fair"])
@pytest.mark.parametrize("event", ["nack", "seek", "restart"])
@virtual
async def test_keys_stay_in_order_whatever_happens_before_they_are_fetched(system, event, fair):
    await fill(system, each=2 * CHUNK)
    await define(system, ordering="key", **fair)
    async with system.bus.join("g") as member:
        *_, last = await take(member, ack=False)
        system.bucket.down = True
        await system.restart()
        assert not await take(member)
        if event == "nack":
            await last.nack()
        elif event == "seek":
            await system.bus.seek_group("g", "cold", {0: last.offset})
        else:
            await system.restart()
        assert not await take(member)
        system.bucket.down = False
        if event != "nack":
            assert not await take(member)
            last.ack()
        again = [] if event == "restart" else [last.offset]
        assert [each.offset for each in await take(member)] == [*again, last.offset + CHUNK]


@virtual
async def test_a_member_of_other_topics_waits_for_the_tenants_of_held_records(system):
    await fill(system, each=1)
    await system.bus.create_topic("warm", partitions=1)
    options = {"ordering": "key", "fair_by": "key", "tenant_concurrency": 1}
    await define(system, ("cold", "warm"), **options)
    handled = []

    @system.bus.subscriber("warm", group="g", **options)
    async def handle(record: holdfast.Record):
        handled.append(record.key)

    async with system.bus.join("g", max_in_flight=1) as member:
        (held,) = await take(member, ack=False)
        running = asyncio.create_task(system.bus.run(signals=False))
        system.bucket.down = True
        await system.restart()
        for key in (held.key, b"other"):
            await system.bus.publish("warm", "new", key)
        await asyncio.sleep(5)
        system.bucket.down = False
        await asyncio.sleep(5)
        running.cancel()
        await asyncio.wait([running])
    assert handled == [b"other"]


@virtual
async def test_monitoring_downloads_nothing(system):
    bus = system.bus
    await publish(system, "cold", 1, 3 * CHUNK)
    await define(system, ordering="key")
    await bus.put_group(
        "unstarted", holdfast.GroupDefinition(topics=["cold"], start=event_time(6), time_basis="record")
    )
    async with bus.join("g") as member:
        for record in await take(member, ack=False):
            await record.park()
    await evict(system)
    await system.restart()
    assert (await bus.lag("g"))[0].records == 3 * CHUNK
    assert await bus.lag("unstarted")
    assert len(await bus.stuck_records("g")) == CHUNK
    await bus.diagnose_group("g")
    await bus.groups()
    await bus.topics()
    await asyncio.sleep(20)
    assert not system.bucket.requests


@virtual
async def test_receive_without_a_wait_does_not_call_an_archived_backlog_empty(system):
    await fill(system)
    await define(system, ordering="none")
    system.bucket.latency = 0.5
    assert await system.bus.receive("g", wait=0)


@pytest.mark.parametrize("topic", ["cold", ["cold"]], ids=["plain", "merged"])
@virtual
async def test_a_replay_warns_of_an_outage_and_goes_on_after_it(system, topic, monkeypatch):
    blamed = []
    monkeypatch.setattr(CircuitBreaker, "failed", lambda _: blamed.append(True))
    places = await fill(system)
    system.bucket.down = True
    with logged() as warnings:
        reading = asyncio.create_task(replayed(system, topic))
        await asyncio.sleep(3)
    assert sum("waits for the archive" in line and "is down" in line for line in warnings) == 1
    assert not blamed
    system.bucket.down = False
    assert await reading == places


async def erase(system, key):
    erasing = asyncio.create_task(system.bus.erase(["cold"], [key]))
    while not erasing.done():
        await asyncio.sleep(0.1)
        await system.run_job(Erasing)
    assert erasing.result().records


@virtual
async def test_a_withdrawal_downloads_only_the_chunks_with_its_records_and_purges_nothing(system):
    places = await fill(system, each=10 * CHUNK)
    preview = await system.bus.withdraw(
        "cold", start="earliest", end="latest", where="json.n == 5", dry_run=True
    )
    request = WithdrawRequest(withdrawal=plan_of(preview).message, erase_id=b"id", wait_ms=1)
    await system.restart()
    assert not (await system.bus._connected.call(Erasures.Withdraw, request, 5)).finished
    system.bucket.requests.clear()
    await system.run_job(Erasing)
    # An upload reads the archive's marker, and then reads its object back.
    assert system.bucket.requests == {"read": 3, "write": 1}
    assert await replayed(system) == [place for place in places if place != (0, 5)]


@virtual
async def test_an_object_is_replaced_under_a_reader_redpanda_15422(system):
    places = await fill(system)
    node, topic_id = system.node, chunks(system)[0].topic_id
    # This cache stands for that of a follower, whose fetches the erase does not share.
    cache = ChunkCache(node.bridge.loop, node.store, node[Archive].load, lambda: node.catch_up(1), 1 << 20)

    def is_removed():
        with node.store.read() as reader:
            return partitions.index_at(views.with_chunks(reader, cache.rows), topic_id, 0, 1).is_removed(1)

    system.bucket.latency = 20
    reading = asyncio.create_task(cache.read(is_removed))
    await asyncio.sleep(1)
    system.bucket.latency = 0
    await erase(system, "k1")
    assert not reading.done()
    assert await reading
    assert await replayed(system) == [place for place in places if place[1] % CHUNK != 1]


@virtual
async def test_waiting_records_that_are_erased_in_many_chunks_are_not_delivered(system):
    await fill(system, each=2 * MIN_CHUNKS * CHUNK)
    await define(system, ordering="key")
    system.node.chunks.max_bytes = 0
    async with system.bus.join("g") as member:
        held = await take(member, ack=False)
        await erase(system, "k1")
        for record in held:
            record.ack()
        found = await take(member)
    assert sorted(each.offset for each in found) == [n for n in range(CHUNK, 32) if n % CHUNK != 1]
