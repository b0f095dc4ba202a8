"""The answers of ``switch_site``, and what an operator sees of the sites."""

import asyncio
from contextlib import closing
from dataclasses import replace

import pytest

from holdfast import GroupDefinition
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.services import Front
from holdfast.chaos.sim.sites import two_sites
from holdfast.cluster.engine import EngineSettings
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.membership import sites
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import DeadlineExceededError, FailedPreconditionError
from holdfast.operations.checkup import check_up
from holdfast.operations.sites import of_sites, site_lines
from holdfast.rpc.features.archive.bucket import MemoryBucket
from holdfast.rpc.features.archive.engine import Archive
from tests.raft.members_kit import found_by_majority
from tests.support.sim_stage import OPTIONS


@pytest.fixture
def front():
    made = Front(two_sites(1, 1, machine=StateMachine))
    yield made
    made.close()
    assert made.loops.errors == []


def call(front, work, **options):
    process = front.process(f"client{len(front.programs)}")

    async def main():
        async with process.client(replace(OPTIONS, **options), endpoints=front.endpoints[:1]) as bus:
            return await work(bus)

    task = process.loop.create_task(main())
    # Unlike ``run_until``, plain steps keep each broker's planned turn, which an idle standby needs.
    end = front.cluster.world.now + 120
    while not task.done():
        assert front.cluster.step(end)
    return task.result()


def titles(front):
    return [each.title for each in of_sites(call(front, lambda bus: bus.cluster_health(timeout=1)))]


def refuses(front, site, message):
    before = front.cluster.configuration
    with pytest.raises(FailedPreconditionError, match=message):
        call(front, lambda bus: bus.switch_site(site))
    assert front.cluster.configuration == before


@pytest.mark.parametrize("discover", [True, False])
def test_a_switch_can_be_repeated_and_reversed(front, discover):
    async def work(bus):
        return [await bus.switch_site(site) for site in (" West", "west", "east", "west")]

    assert call(front, work, discover=discover) == ["n2", "n2", "n1", "n2"]
    health = call(front, lambda bus: bus.cluster_health())
    assert [each.role for each in health.brokers] == ["standby", "leader"]
    assert site_lines(health) == [
        "site west is active: n2",
        "standby n1 in site east is 0.00 s and 0 B behind",
    ]
    assert titles(front) == []


def test_an_unknown_or_dead_site_is_refused(front):
    refuses(front, "wets", "no site 'wets'; it has east, west")
    front.cluster.crash("n2")
    refuses(front, "west", "n2 cannot be reached")


def test_a_frozen_standby_is_refused_although_it_lacks_nothing(front):
    front.cluster.run_for(1)
    front.cluster.pause("n2")
    front.pause("n2")
    refuses(front, "west", "n2 does not answer")


def test_a_lagging_standby_is_refused_and_reported(front):
    front.cluster.network.slow_down("n1", "n2", (100, 100))
    call(front, lambda bus: bus.create_topic("orders"))
    refuses(front, "west", "n2 is more than 3 s behind")
    front.cluster.run_for(30)
    (title,) = titles(front)
    assert title.startswith("Standby n2 is 33")


def test_a_standby_that_is_close_but_too_slow_to_vote_is_refused(front):
    front.cluster.network.slow_down("n1", "n2", (1.2, 1.2))
    front.cluster.run_for(5)
    refuses(front, "west", "n2 follows too slowly to vote")
    front.cluster.network.slow_down("n1", "n2", None)
    front.cluster.run_for(5)
    assert call(front, lambda bus: bus.switch_site("west")) == "n2"


def test_a_site_whose_brokers_cannot_reach_each_other_is_refused():
    with closing(Front(two_sites(1, 3, machine=StateMachine))) as front:
        front.cluster.network.partition(["n2"], ["n3"], ["n4"])
        for node_id in ("n2", "n3", "n4"):
            front.cluster.network.heal("n1", node_id)
        front.cluster.run_for(5)
        refuses(front, "west", "n2 has no link to n3, n4")
        front.cluster.network.heal_all()
        front.cluster.run_for(5)
        assert call(front, lambda bus: bus.switch_site("west", timeout=60)) != "n1"


def test_a_changed_setting_changes_no_vote_and_is_reported(front):
    front.cluster.nodes["n2"].site = "east"
    front.started(front.cluster.restart("n2"))
    front.cluster.run_for(2)
    assert front.cluster.configuration.is_standby("n2")
    assert titles(front) == ["The setting site='east' of broker n2 has no effect"]
    assert titles(front)[0] in [
        each.title for each in call(front, lambda bus: check_up(bus, limit=5)).findings
    ]
    refuses(front, "west", "now runs with site='east'")


def test_a_switch_that_outlasts_its_caller_is_reported_and_continues(front, monkeypatch):
    front.cluster.run_for(1)
    begin = sites.switched

    def cut_and_begin(*arguments, **options):
        front.cluster.network.cut("n1", "n2", notice_after=None)
        return begin(*arguments, **options)

    monkeypatch.setattr(sites, "switched", cut_and_begin)
    with pytest.raises(DeadlineExceededError, match="has begun"):
        call(front, lambda bus: bus.switch_site("west", timeout=2))
    assert titles(front) == ["The switch to site west has not finished"]
    front.cluster.network.heal_all()
    assert front.cluster.run_until(lambda: front.cluster.configuration.voters == {"n2"})


def test_a_full_standby_is_refused(front, monkeypatch):
    store = front.cluster.nodes["n2"].store
    usage = store.usage()
    monkeypatch.setattr(store, "usage", lambda: replace(usage, quota=usage.used + 200 * 2**20))
    front.cluster.run_for(1)
    refuses(front, "west", "n2 is full")


def test_the_status_names_the_promotion_when_only_standbys_answer(front):
    async def work(bus):
        await bus.cluster_health()
        front.cluster.network.cut("n1", "n2")
        front.pause("n1")
        await asyncio.sleep(5)
        return await bus.cluster_health(timeout=1)

    assert "recover DIR --promote" in call(front, work).problem


def test_a_standby_that_cannot_read_the_archive_is_refused(front):
    for process in front.processes.values():
        bucket = MemoryBucket()
        process.services.node[Archive]._open_bucket = lambda url, bucket=bucket: bucket
    call(front, lambda bus: bus.set_archive("/not-shared"))
    refuses(front, "west", "n2 cannot read the archive")


def test_a_standby_can_be_added_while_the_last_founder_is_starting():
    sites = {"n1": "east", "n2": "east", "n3": "east", "n4": "west"}
    settings = EngineSettings(max_level=LATEST)
    cluster = SimCluster(settings=settings, machine=StateMachine, spares=1, sites=sites, start=False)
    for node_id in ("n1", "n2", "n4"):
        cluster.start(node_id)
    found_by_majority(cluster, "n1")
    cluster.run_for(5)

    async def work(bus):
        asyncio.get_running_loop().call_later(0.5, cluster.start, "n3")
        await bus.add_broker("n4", client=address_of("n4"), peer=peer_address_of("n4"))

    with closing(Front(cluster)) as front:
        call(front, work)
    assert cluster.configuration.is_standby("n4")


def test_a_group_stays_paused_in_the_other_site(front):
    async def work(bus):
        await bus.create_topic("t")
        await bus.create_group("g", GroupDefinition(topics="t"))
        await bus.publish("t", b"1")
        since = (await bus.pause_group("g")).paused_at
        await bus.switch_site("west")
        assert (await bus.group("g")).paused_at == since
        assert not await bus.receive("g", wait=2)
        await bus.resume_group("g")
        assert await bus.receive("g", wait=2)

    call(front, work)
