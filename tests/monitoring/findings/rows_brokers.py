"""The rows about brokers, their disks and their sites."""

import re
import shutil
from dataclasses import replace
from datetime import timedelta
from functools import partial
from itertools import count
from random import Random

import grpc
from msgspec import structs

from holdfast import GroupDefinition
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.failures import rpc_failure
from holdfast.cluster.raft.disk_meter import DiskMeter
from holdfast.cluster.raft.membership import newcomers, sites
from holdfast.cluster.raft.repair import Repair
from holdfast.cluster.results import DiskTimes
from holdfast.cluster.state import totals
from holdfast.cluster.state.limits import limits_of
from holdfast.operations import findings
from holdfast.rpc.node import descriptors
from holdfast.rpc.peer import breaks
from holdfast.rpc.peer.tcp import TcpTransport
from holdfast.rpc.process import wiring
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.services.monitoring.activity import ActivityService
from holdfast.rpc.services.monitoring.commit_times import CommitTimes
from holdfast.rpc.settings import make
from holdfast.storage import topics
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.hints import support
from holdfast.storage.identity import open_existing
from holdfast.storage.partitions import scan_states, write_state
from holdfast.storage.port import Table
from holdfast.v1.methods import Cluster, Monitoring
from tests.broker.peer.nodes import time_out
from tests.support.single_records import publish_singly
from tests.support.steady_machine import timed_write
from tests.support.waiting import eventually

from .scene import free_addresses, row

MIB, GIB = 1 << 20, 1 << 30


def forget_elections(scene):
    """End the hour in which elections count. Only the client's time passes, so no new election begins."""
    now = scene.clock.now
    scene.patch.setattr(scene.clock, "now", lambda: now() + timedelta(hours=1))


@row("no_cluster", "NoLeader", "BrokerDown", status=1)
async def a_lost_majority(scene):
    await scene.begin(3)
    for node_id in ("n2", "n3"):
        await scene.stop(node_id)
    finding = yield
    assert "recover" not in finding.advice
    for node_id in ("n2", "n3"):
        await scene.start(node_id)


@row("unchecked")
async def a_check_that_fails(scene):
    await scene.begin()

    def fail(*_):
        raise RuntimeError

    scene.patch.setattr(scene.brokers["n1"]._services[ActivityService], "_add_topics", fail)
    yield
    scene.patch.undo()


@row("broker_down", "BrokerDown")
async def a_stopped_broker(scene):
    await scene.begin(3)
    await scene.stop(node_id := await scene.follower())
    assert node_id in (yield).title
    await scene.start(node_id)


@row("broker_down", "BrokerDown", minutes=4)
async def a_broker_that_drops_out_of_service_discovery(scene):
    """The standby keeps the number of targets as high as the number of voters."""
    await scene.begin(3, site="east")
    node_id = await scene.follower()
    await scene.add("n4", site="west")
    await scene.doctor(lambda found: not found)
    await scene.stop(node_id)
    scene.undiscovered.add(node_id)
    yield
    await scene.start(node_id)


@row("copy_refused")
async def a_copy_of_a_running_broker(scene):
    await scene.begin(3)
    await scene.stop(node_id := await scene.follower())
    shutil.copytree(scene.folder / node_id, scene.folder / "copy")
    await scene.start(node_id)
    await eventually(lambda: all(peer.connected for peer in scene.brokers[node_id].engine.status().peers))
    own, settings = free_addresses(), scene.settings[node_id]
    changes = {"listen": own["client"], "peer_listen": own["peer"], "data_dir": scene.folder / "copy"}
    changes["members"] = settings["members"] | {node_id: own}
    scene.patch.setattr(newcomers, "_REPORT_FOR", 3.0)
    async with Broker(make(node_id=node_id, **settings | changes), clock=scene.clock):
        assert f"{node_id} is refused, at {own['peer']}" in (yield).title


@row("cut_off", "BrokerCutOff")
async def a_broker_that_only_clients_reach(scene):
    await scene.begin(3)
    node_id = await scene.follower()
    own = scene.settings[node_id]["peer_listen"]
    scene.patch.setattr(TcpTransport, "set_peers", lambda *_: None)
    # It neither dials the others, nor listens where they dial.
    members = scene.settings[node_id]["members"]
    alone = {name: each | {"peer": free_addresses()["peer"]} for name, each in members.items()}
    await scene.start(node_id, members=alone, peer_listen=alone[node_id]["peer"])
    assert node_id in (yield).title
    scene.patch.undo()
    await scene.start(node_id, members=members, peer_listen=own)


@row("link_timeouts")
async def a_network_that_drops_large_packets(scene):
    await scene.begin(3)
    leader, node_id = (await scene.bus.status()).leader_id, await scene.follower()
    transport = scene.brokers[node_id]._transport
    scene.patch.setattr(breaks, "_APART_SECONDS", 0.0)
    time_out(transport, leader)
    finding = yield
    assert " and ".join(sorted((leader, node_id))) in finding.title
    assert "MTU" in finding.advice
    scene.patch.setattr(breaks, "_KEPT_SECONDS", 0.0)


@row("joining")
async def a_broker_that_has_lost_its_disk(scene):
    await scene.begin(3)
    leader = (await scene.bus.status()).leader_id
    await scene.stop(node_id := await scene.follower())
    shutil.rmtree(scene.folder / node_id)
    hold_back(scene, leader, node_id)
    await scene.start(node_id)

    async def let_it_catch_up(line):
        scene.patch.undo()
        return line

    yield let_it_catch_up


def hold_back(scene, leader, node_id):
    """Keep the leader's entries from a broker, while its heartbeats pass."""
    transport = scene.brokers[leader]._transport
    send = transport.send_append
    scene.patch.setattr(
        transport, "send_append", lambda to, frame, rows: (to == node_id and rows) or send(to, frame, rows)
    )


@row("follower_behind", "FollowerBehind")
async def a_follower_that_lags(scene):
    bus = await scene.begin(3)
    scene.patch.setattr(findings, "_BEHIND_ENTRIES", 5)
    node_id = await scene.follower()
    # A follower without space answers the leader, but takes no entries.
    scene.set_usage(node_id, disk_free=MIB, reusable=0)
    await eventually(bus.cluster_health, lambda it: it.may_fail == 0)
    for _ in range(10):
        await bus.publish("orders", bytes(100_000))
    assert node_id in (yield).title
    scene.patch.undo()


@row("two_voters")
async def a_removed_broker(scene):
    bus = await scene.begin(3)
    await scene.stop(node_id := await scene.follower())
    await bus.remove_broker(node_id)
    yield
    await scene.add("n4")


@row("elections", "LeaderChanges")
async def a_leader_that_keeps_changing(scene):
    bus = await scene.begin(3)
    for _ in range(3):
        await bus.transfer_leadership()
    yield
    forget_elections(scene)


def measure(scene, node_id, times):
    """Let one broker report these times of its disk, and the others quick flushes."""
    scene.patch.setattr(DiskMeter, "sample", lambda *_: None)
    for name, broker in scene.brokers.items():
        broker.engine._disk.times = times if name == node_id else DiskTimes(flush_s=0.002)


@row("slow_leader")
async def a_leader_with_a_slow_disk(scene):
    bus = await scene.begin(3)
    slow = (await bus.status()).leader_id
    measure(scene, slow, DiskTimes(flush_s=0.25))
    yield
    assert (await bus.status()).leader_id != slow
    await scene.doctor(lambda found: found.keys() == {"slow_follower"})
    measure(scene, slow, DiskTimes(flush_s=0.002))


@row("slow_follower")
async def a_follower_with_a_slow_disk(scene):
    await scene.begin(3)
    slow = await scene.follower()
    measure(scene, slow, DiskTimes(flush_s=0.25))
    assert (yield).title == f"The follower {slow} has a slow disk: a flush takes 250ms"
    measure(scene, slow, DiskTimes(flush_s=0.002))


@row("long_commits")
async def a_disk_that_stalls_three_times(scene):
    await scene.begin()
    for _ in range(3):
        timed_write(scene.brokers["n1"].engine._disk, partial(scene.skip, 0.7))
    assert "3 times in ten minutes" in (yield).title
    scene.skip(600)


@row("processor_wait")
async def a_broker_at_its_cpu_limit(scene):
    await scene.begin()
    scene.starved_s = 45.0
    assert (yield).title == "Broker n1 waits for a processor 75% of the time"
    scene.skip(61)


async def sample(scene, seconds=10):
    """Let time pass, and take a sample at each broker."""
    scene.skip(seconds)
    for broker in scene.brokers.values():
        await broker._services[ActivityService].sample()


@row("slow_commits", "PublishSlow")
async def commits_that_take_a_second(scene):
    await scene.begin()
    scene.patch.setattr(CommitTimes, "take", lambda _: (0.8, 1.0))
    for _ in range(3):
        await sample(scene)
    yield
    scene.patch.undo()
    scene.skip(300)


def lag_for_a_minute(scene, seconds, node_id="n1"):
    for _ in range(240):
        scene.node(node_id).loop_lag.add(seconds)


@row("leader_saturated", "LeaderSaturated")
async def a_leader_that_cannot_keep_up(scene):
    bus = await scene.begin()
    await bus.publish_many("orders", [b"1"] * 20)
    for group in ("audit", "billing"):
        await bus.create_group(group, GroupDefinition(topics=["orders"], ordering="none"))
    # The group `audit` gets more records, but `billing` gets more deliveries.
    await bus.settle([it.token for it in await bus.receive("audit", 20, wait=30)])
    for _ in range(5):
        await bus.settle([it.token for it in await bus.receive("billing", 1, wait=30)])
    assert (await bus.diagnose_group("billing")).more_workers_help
    lag_for_a_minute(scene, 0.04)
    assert (await bus.diagnose_group("billing")).bottleneck == "leader"
    await sample(scene)
    await bus.settle([it.token for it in await bus.receive("billing", 20, wait=30)])
    if scene.scraped:
        scene.scrape()
        assert any("busy_group" in name and 'group="billing"' in name for name in scene.scrapes[-1])
    finding = yield
    assert re.match(r"The busiest groups, .*: billing \([\d.]+\), audit \(", finding.advice)
    assert finding.command == "holdfast group describe billing"
    lag_for_a_minute(scene, 0.001)


#: gRPC reports this for a broker that is too busy for a new connection's handshake.
NO_HANDSHAKE = (
    "failed to connect to all addresses; last error: UNKNOWN: ipv4:127.0.0.1:7450: "
    "connection attempt timed out before receiving SETTINGS frame"
)


def let_time_out(scene, node_id, *methods):
    """Let a client's calls of these methods time out at one broker, and then its reconnections."""
    address, unary = scene.brokers[node_id].client_address, Endpoint.unary
    failures = [rpc_failure("Deadline Exceeded", grpc.StatusCode.DEADLINE_EXCEEDED)]

    async def time_out(endpoint, method, request, timeout):
        if endpoint.address == address and method in methods:
            raise failures.pop() if failures else rpc_failure(NO_HANDSHAKE)
        return await unary(endpoint, method, request, timeout)

    scene.patch.setattr(Endpoint, "unary", time_out)


@row("leader_silent")
async def a_leader_that_is_too_busy_to_answer(scene):
    bus = await scene.begin(3)
    await bus.create_group("billing", GroupDefinition(topics=["orders"]))

    async def settled_at_a_follower():
        await bus.publish("orders", b"1")
        await bus.settle([it.token for it in await bus.receive("billing", wait=30)])
        await sample(scene, 0.05)
        return any(name == "settling_group" for _, name, *_ in (await bus.activity()).readings)

    await eventually(settled_at_a_follower)
    let_time_out(scene, (await bus.status()).leader_id, Cluster.GetStatus, Monitoring.GetActivity)
    assert (await scene.doctor(bool)).keys() == {"leader_silent", "unchecked"}
    assert "settled records a second: billing (" in (yield).advice
    scene.patch.undo()


@row("slow_reads")
async def four_readers_that_wait_for_a_minute(scene):
    await scene.begin()
    scene.brokers["n1"]._store.waits.read_s += 240
    await sample(scene, 60)
    yield
    for _ in range(6):
        await sample(scene)


@row("hints_off")
async def a_filter_that_forbids_mincore(scene):
    scene.patch.setattr(support, "forbidden_call", lambda: "mincore")
    await scene.begin()
    assert "SystemCallFilter=mincore" in (yield).advice
    scene.patch.undo()
    await scene.start("n1")


@row("slow_free_list")
async def large_batches_in_a_fragmented_file(scene):
    bus = await scene.begin()
    scene.brokers["n1"]._store.waits.processor_clock = count(step=0.1).__next__
    for _ in range(3):
        await bus.publish("orders", Random(0).randbytes(200_000))
    yield partial(stop_for_vacuum, scene)
    await scene.start("n1")


@row("sparse_pages")
async def expired_records_between_records_that_stay(scene):
    bus = await scene.begin(quota_bytes=64 * MIB)
    await bus.create_topic("clicks", partitions=1)
    await scene.stop("n1")
    with open_existing(scene.folder / "n1") as (store, *_):
        publish_singly(store, [("clicks", 900), ("clicks", 900), ("orders", 900)] * 3_000)
    await scene.start("n1")
    await scene.doctor(lambda found: not found)
    await bus.change_topic("clicks", retention="1s")
    yield partial(stop_for_vacuum, scene)
    await scene.start("n1")


async def stop_for_vacuum(scene, line):
    await scene.stop("n1")
    return line.replace("DIR", str(scene.folder / "n1"))


@row("cluster_full", "StorageFull", "StorageNearlyFull")
async def a_full_quota(scene):
    await scene.begin(quota_bytes=GIB)
    scene.set_usage("n1", used=GIB - MIB)
    yield
    await scene.start("n1", quota_bytes=2 * GIB)


@row("quota_low", "StorageNearlyFull")
async def a_follower_at_its_quota(scene):
    bus = await scene.begin(3, quota_bytes=GIB)
    scene.set_usage(node_id := await scene.follower(), used=GIB - MIB)
    await eventually(bus.cluster_health, lambda it: it.may_fail == 0)
    finding = yield
    assert (node_id in finding.title, "no spare" in finding.advice) == (True, True)
    await scene.start(node_id, quota_bytes=2 * GIB)


@row("filling")
async def data_that_grows_fast(scene):
    await scene.begin(quota_bytes=GIB)
    await sample(scene)
    scene.set_usage("n1", used=GIB // 2)
    await sample(scene, 600)
    yield
    await scene.start("n1", quota_bytes=1000 * GIB)


@row("limit", "LimitNearlyReached")
async def many_topics(scene):
    bus = await scene.begin()
    lower_limit(scene, max_topics=3)
    for name in ("a", "b"):
        await bus.create_topic(name)
    assert (yield).advice == "Delete unused topics."
    await scene.run("holdfast topic delete a --yes")


@row("limit", "DelayedNearlyFull")
async def many_delayed_records(scene):
    bus = await scene.begin()
    lower_limit(scene, max_delayed=1)
    await bus.publish_later("orders", b"1", delay=86_400, name="reminder")
    assert (yield).advice == "Cancel delayed records."
    await scene.run("holdfast delayed cancel orders reminder --yes")


def lower_limit(scene, **limits):
    scene.patch.setattr(totals, "limits_of", lambda level: replace(limits_of(level), **limits))


@row("vacuum")
async def erased_bytes_in_the_files(scene):
    bus = await scene.begin()
    await bus.publish("orders", b"secret", key="ada")
    await bus.erase("orders", "ada")
    yield partial(stop_for_vacuum, scene)
    await scene.start("n1")


async def two_sites(scene):
    bus = await scene.begin(site="east")
    await scene.add("n2", site="west")
    await scene.doctor(lambda found: not found)
    return bus


@row("standby_behind", "StandbyBehind", "BrokerDown")
async def a_stopped_standby(scene):
    bus = await two_sites(scene)
    await scene.stop("n2")
    await bus.publish("orders", b"1")
    scene.skip(40)
    yield
    await scene.start("n2")


@row("switching")
async def a_standby_that_fails_during_a_switch(scene):
    await two_sites(scene)
    await scene.stop("n2")
    broker = scene.brokers["n1"]
    change = partial(sites.switched, site="west", allow_fewer=False)
    await broker.bridge.ask(partial(broker.engine.reconfigure, change), 30)
    yield
    await scene.start("n2")


@row("site_ignored")
async def a_changed_site(scene):
    await two_sites(scene)
    await scene.start("n2", site="east")
    yield
    await scene.start("n2", site="west")


@row("unfenced")
async def a_site_that_stays_lost(scene):
    await two_sites(scene)
    await scene.bus.close()
    for node_id in ("n1", "n2"):
        await scene.stop(node_id)
    await scene.run(f"holdfast recover {scene.folder / 'n2'} --promote --yes")
    await scene.start("n2")
    await scene.brokers["n2"].wait_ready(60)
    scene.bus = await scene.connect()
    early = await scene.doctor(lambda found: "unfenced" in found)
    assert early["unfenced"].command == "holdfast cluster status"
    scene.skip(600)
    assert (yield).command == "holdfast cluster remove n1"


@row("disk_low", "StorageNearlyFull")
async def another_file_fills_a_followers_volume(scene):
    bus = await scene.begin(3)
    scene.set_usage(node_id := await scene.follower(), disk_free=MIB, reusable=0)
    await eventually(bus.cluster_health, lambda it: it.may_fail == 0)
    finding = yield
    assert (node_id in finding.title, "quota" in finding.advice) == (True, False)
    scene.patch.undo()


@row("disk_low")
async def a_single_broker_is_warned_before_its_volume_is_full(scene):
    await scene.begin()
    scene.set_usage("n1", disk_free=GIB)
    yield
    scene.patch.undo()


@row("damaged_rows", "DamagedRows")
async def a_row_that_fails_its_check(scene):
    await scene.begin()
    scene.patch.setattr(Repair, "_reads", lambda *_: False)
    scene.brokers["n1"].engine.repair(DamagedRowError(Table.TOPICS, b"unused", "its checksum is wrong"))
    yield
    await scene.start("n1")


@row("digests_differ", status=1)
async def records_that_have_differed_since_an_earlier_release(scene):
    bus = await scene.begin(3)
    await bus.publish("orders", b"one")
    await change_digest(scene, node_id := await scene.follower())
    assert f"The other brokers agree, so refill {node_id}." in (yield).advice
    await refill(scene, node_id)


@row("diverged", "StatesDiffer", "BrokerDown")
async def a_broker_that_the_majority_contradicts(scene):
    await scene.begin(3)
    await diverge(scene, node_id := await scene.follower())
    await eventually(lambda: scene.brokers[node_id].engine.failed)
    await scene.stop(node_id)
    assert node_id in (yield).title
    (scene.folder / node_id).rename(scene.folder / "aside")
    await scene.start(node_id)


@row("states_differ", "StatesDiffer")
async def a_difference_between_two_releases(scene):
    await scene.begin(3)
    scene.patch.setattr(wiring, "version", lambda _: "2.0.99")
    await change_digest(scene, node_id := await scene.follower())
    await diverge(scene, node_id)
    assert "run different releases" in (yield).advice
    # The digests differ too, but `doctor` must not advise refilling what may be the only correct broker.
    assert "digests_differ" not in await scene.doctor(lambda found: "states_differ" in found)
    scene.patch.undo()
    await refill(scene, node_id)


async def change_digest(scene, node_id):
    """Give a broker another digest of one partition."""
    await scene.bus.replica_digests()  # The broker has then applied all earlier entries.
    await scene.stop(node_id)
    with open_existing(scene.folder / node_id) as (store, _, _):
        topic_id, partition, state = next(scan_states(store.writer()))
        write_state(store.writer(), topic_id, partition, structs.replace(state, digest=bytes(range(16))))
        store.commit()
    await scene.start(node_id)
    await scene.until_all_answer()


async def diverge(scene, node_id):
    """Let a broker give the next topic another id than its peers do."""
    await scene.bus.replica_digests()  # The broker has then applied all earlier entries.
    await scene.stop(node_id)
    with open_existing(scene.folder / node_id) as (store, _, _):
        topics.take_id(store.writer())
        store.commit()
    await scene.start(node_id)
    await scene.until_all_answer()
    await scene.bus.create_topic("payments")


async def refill(scene, node_id):
    """Follow the advice for a broker whose state differs."""
    await scene.stop(node_id)
    (scene.folder / node_id).rename(scene.folder / "aside")
    await scene.start(node_id)


@row("open_files", "OpenFiles")
async def a_low_limit_of_open_files(scene):
    await scene.begin()
    scene.patch.setattr(descriptors, "limit", descriptors.in_use)
    yield
    scene.patch.undo()


@row("sessions")
async def many_subscriptions(scene):
    bus = await scene.begin(delivery={"max_sessions": 1})
    await bus.create_group("billing", GroupDefinition(topics=["orders"]))
    async with bus.join("billing"):
        yield
    await scene.start("n1", delivery={"max_sessions": 100})


@row("clock_jump", "ClockJumped")
async def a_clock_that_is_set(scene):
    await (await scene.begin()).activity()
    scene.clock.wrong = 20
    await scene.bus.publish("orders", b"1")
    yield
    await scene.bus.activity()
    scene.skip(900)


@row("clock_ahead", "LogClockAhead")
async def a_clock_that_was_ahead(scene):
    scene.clock.wrong = 86_400
    await scene.begin()
    scene.clock.wrong = 0
    await scene.start("n1")

    async def use_the_right_time(line):
        scene.clock.wrong = -scene.clock.skipped
        await scene.start("n1")
        return line

    yield use_the_right_time
