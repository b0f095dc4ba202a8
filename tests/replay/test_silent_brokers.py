"""A following replay leaves a broker that is cut off, frozen or full, and no other; in virtual time."""

import asyncio
from contextlib import aclosing

import pytest

from holdfast.client.transport.endpoint import Endpoint
from holdfast.v1.methods import Cluster
from holdfast.web.pages.forms import Fields
from holdfast.web.pages.search_query import Query
from holdfast.web.pages.searching import tail
from tests.support.sim_zones import ZonedBrokers


@pytest.fixture
def scene(monkeypatch):
    return ZonedBrokers(monkeypatch)


def break_near(scene, fault):
    if fault == "cut off":
        scene.cut_off_near()
    elif fault == "full":
        scene.sim.nodes[scene.near].store.disk_free = 0
    elif fault == "stalled disk":
        scene.sim.nodes[scene.near].store.fsync = (100, 100)
    else:
        scene.freeze_near()


def follow(bus, source="t", **options):
    """Return the list that a following replay fills, and its task."""
    seen = []

    async def read():
        async for record in bus.replay(source, follow=True, **options):
            seen.append(record.value)

    return seen, asyncio.create_task(read())


def warnings_in(caplog):
    return [each.getMessage() for each in caplog.records if each.name.endswith("replay_watch")]


@pytest.mark.parametrize("fault", ["cut off", "frozen"])
@pytest.mark.parametrize("quiet", [0.2, 3.05, 4.4])
def test_replays_and_tables_leave_their_broker_within_five_seconds(scene, caplog, fault, quiet):
    async def program(bus, writer):
        await writer.publish("t", b"0", key="k")
        async with bus.table("t") as table:
            readers = [follow(bus, source, timeout=1) for source in ("t", ["t"], "t*")]
            await asyncio.sleep(quiet)
            assert set(scene.asked) == {scene.near}
            break_near(scene, fault)
            later = asyncio.create_task(asyncio.sleep(4.9))
            await writer.publish("t", b"1", key="k")
            await later
            assert [seen for seen, _ in readers] == [[b"0", b"1"]] * 3
            assert table == {"k": b"1"}
        for _, task in readers:
            task.cancel()

    scene.play(program)
    (warning,) = warnings_in(caplog)
    assert ("has lost its leader" if fault == "cut off" else "does not answer") in warning


@pytest.mark.parametrize(
    ("role", "fault"),
    [
        ("follower", "full"),
        ("follower", "stalled disk"),
        ("follower", "frozen"),
        ("leader", "cut off"),
        ("leader", "frozen"),
    ],
)
def test_old_and_new_replays_keep_up_with_a_publisher_through_a_fault(scene, role, fault):
    if role == "leader":
        scene.near = scene.sim.leader().node_id

    async def program(bus, writer):
        readers, sent = [follow(bus, source) for source in ("t", ["t"])], []
        for number in range(32):
            if number == 4:
                assert set(scene.asked) == {scene.near}
                break_near(scene, fault)
                readers += [follow(bus, source) for source in ("t", ["t"])]
            sent.append(b"%d" % number)
            await writer.publish("t", sent[-1], key="k")
            await asyncio.sleep(0.25)
            assert all(len(sent) - len(seen) < 20 for seen, _ in readers[:2])
        for seen, task in readers:
            assert seen == sent
            task.cancel()

    scene.play(program)


@pytest.mark.parametrize("fault", ["cut off", "frozen", "full"])
def test_the_consoles_tail_leaves_its_broker_within_five_seconds(scene, fault):
    async def program(bus, writer):
        bus._connected._preferred = await bus._connected.near.find()
        async with aclosing(tail(bus, await bus.topic("t"), Query.of(Fields({})))) as events:
            while b"Following new records" not in await anext(events):
                pass
            break_near(scene, fault)
            if fault == "full":
                await asyncio.sleep(2)  # The broker has to notice.
            async with asyncio.timeout(5):
                await writer.publish("t", b"the news")
                while b"the news" not in await anext(events):
                    pass

    scene.play(program)


def test_many_replays_share_one_heartbeat_and_all_leave_in_time(scene, monkeypatch):
    unary, asked = Endpoint.unary, []

    def noted(endpoint, method, *rest):
        asked.append(method)
        return unary(endpoint, method, *rest)

    async def program(bus, writer):
        readers = [follow(bus) for _ in range(200)]
        await asyncio.sleep(2)
        monkeypatch.setattr(Endpoint, "unary", noted)
        await asyncio.sleep(6)
        assert 4 <= asked.count(Cluster.GetStatus) <= 8
        break_near(scene, "frozen")
        await writer.publish("t", b"1")
        await asyncio.sleep(4.5)
        for seen, task in readers:
            assert seen == [b"1"]
            task.cancel()

    scene.play(program)


@pytest.mark.parametrize("outage", ["no leader", "no broker"])
def test_replays_wait_for_a_cluster_that_is_down_and_say_so_once(scene, caplog, outage):
    sim = scene.sim

    async def program(bus, writer):
        # A broker without a leader still answers, so the timeout does not run.
        readers = [follow(bus, each, timeout=3 if outage == "no leader" else 60) for each in ("t", ["t"])]
        await asyncio.sleep(1)
        for count in (1, 2):
            if outage == "no leader":
                sim.network.partition(["n1"], ["n2"], ["n3"])
            else:
                sim.world.at(sim.world.now, lambda: [sim.crash(each) for each in sim.ids])
            await asyncio.sleep(20)
            assert sum("wait for the cluster" in each for each in warnings_in(caplog)) == count
            if outage == "no leader":
                sim.network.heal_all()
            else:
                sim.world.at(
                    sim.world.now, lambda: [scene.front.started(sim.start(each)) for each in sim.ids]
                )
            await writer.publish("t", b"x")
            await asyncio.sleep(5)
            assert [seen for seen, _ in readers] == [[b"x"] * count] * 2
        for _, task in readers:
            task.cancel()

    scene.play(program)


def test_a_slow_link_is_no_silence(scene, caplog):
    async def program(bus, writer):
        seen, task = follow(bus)
        await asyncio.sleep(2)
        scene.front.clients.bandwidth["c"] = 125_000
        for _ in range(3):
            await writer.publish("t", bytes(1_000_000))
            await asyncio.sleep(9)
        assert len(seen) == 3
        task.cancel()

    scene.play(program)
    assert (len(scene.asked), warnings_in(caplog)) == (1, [])


def test_neither_a_slow_reader_nor_a_blocked_event_loop_is_silence(scene, caplog, monkeypatch):
    unary, world = Endpoint.unary, scene.sim.world

    async def program(bus, writer):
        loop = asyncio.get_running_loop()

        def blocked(endpoint, method, *rest):
            if method is Cluster.GetStatus and endpoint.address.startswith(scene.near):
                loop.stop_running()
                world.at(world.now + 4, loop.resume)
            return unary(endpoint, method, *rest)

        async with aclosing(bus.replay("t", follow=True)) as records:
            await writer.publish_many("t", [b"1", b"2"], ["k", "k"])
            await anext(records)
            await asyncio.sleep(10)
            monkeypatch.setattr(Endpoint, "unary", blocked)
            await asyncio.sleep(20)
            await writer.publish("t", b"3", key="k")
            assert [(await anext(records)).value for _ in range(2)] == [b"2", b"3"]

    scene.play(program)
    assert (scene.asked, warnings_in(caplog)) == ([scene.near], [])
