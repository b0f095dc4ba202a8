"""Brokers and clients of the last release and of the working tree in one cluster."""

from __future__ import annotations

import asyncio
import os
import random
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Literal

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.security import all_secure
from holdfast.cli.run import run as run_command
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.common.health_checks import READINESS
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc, topics_pb2, topics_pb2_grpc
from tests.support.seeds import SEED
from tests.support.upgrading import restart, run, run_client, wait_level, wait_until, write_with
from tests.support.waiting import eventually_sync

from .upgrade_load import is_dead

pytestmark = pytest.mark.not_with_secure("starts released brokers")

ROOT = Path(__file__).parents[3]
LOAD = Path(__file__).with_name("upgrade_load.py")
LAST_LEVEL = released.LEVEL_OF[released.LAST_RELEASE]
#: With these, a leader outlasts the restart of its only follower, and a busy machine causes no election.
PATIENT = {"HOLDFAST_RAFT_ELECTION_TIMEOUT_MIN_MS": "4000", "HOLDFAST_RAFT_ELECTION_TIMEOUT_MAX_MS": "5000"}
#: The client of each release can run these statements. They leave a group with five records to go.
WRITE = """
await bus.create_topic("kept", partitions=1)
await asyncio.gather(*(bus.publish("kept", b"%d" % number, key=b"k") for number in range(15)))
async with bus.subscribe("kept", group="g") as records:
    async for record in records:
        record.ack()
        if record.offset == 14:
            break
while any(lag.records for lag in await bus.lag("g")):
    await asyncio.sleep(0.05)
await asyncio.gather(*(bus.publish("kept", b"%d" % number, key=b"k") for number in range(15, 20)))
"""
#: These statements wait until a load program's worker has committed a record that was published later.
PROGRESS = """
published = sum(each.end_offset for each in (await bus.topic("{0}.orders")).partition_info)
while max([int(each.value) async for each in bus.replay("{0}.bills")], default=-1) < published:
    await asyncio.sleep(0.1)
"""


@pytest.fixture
def draw() -> random.Random:
    """Draws the order of brokers."""
    return random.Random(SEED)


class Clients:
    """Runs a load program for each release that is started; see ``upgrade_load.py``."""

    def __init__(self, cluster: LocalCluster, old: Path) -> None:
        self._cluster, self._old = cluster, old
        self._processes: dict[str, subprocess.Popen[str]] = {}

    def start(self, name: Literal["old", "new"]) -> None:
        """Start a program and wait for it, because an upgrade on a busy machine can end before it begins."""
        self._processes[name] = process = subprocess.Popen(
            [sys.executable, str(LOAD), ",".join(self._cluster.endpoints), name],
            env=os.environ | (released.environment(self._old) if name == "old" else {}),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert process.stdout is not None
        assert process.stdout.readline() == "publishing\n", f"the {name} client failed"

    def wait_for_progress(self) -> None:
        """Wait until each program's worker has committed a record that was published after this call."""
        run_client(self._old, self._cluster, "".join(map(PROGRESS.format, self._processes)))

    def finish(self) -> dict[str, int]:
        """Stop publishing, and wait until everything has been handled; records published, by name."""
        for process in self._processes.values():
            assert process.stdin is not None
            process.stdin.close()
            process.stdin = None  # or `communicate` flushes it
        published = {}
        for name, process in self._processes.items():
            output, _ = process.communicate(timeout=60)
            assert process.returncode == 0, f"the {name} client failed"
            published[name] = int(output)
        return published

    def end(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.communicate()


@contextmanager
def clients(cluster: LocalCluster, old: Path) -> Iterator[Clients]:
    running = Clients(cluster, old)
    try:
        yield running
    finally:
        running.end()


async def check_replicas(cluster: LocalCluster, published: dict[str, int]) -> None:
    """Every broker has everything that was published, and what the groups made of it, and nothing twice."""
    floors = []
    for broker in cluster.brokers.values():
        async with holdfast.connect(broker.endpoint, discover=False) as bus:
            for name, count in published.items():
                numbers = range(count)
                kept = {
                    topic: Counter(
                        [int(r.value) async for r in bus.replay(f"{name}.{topic}", linearizable=True)]
                    )
                    for topic in ("orders", "bills", "again", "dead")
                }
                assert kept["orders"] == Counter(numbers)
                assert kept["bills"] + kept["dead"] == Counter(numbers)
                assert kept["bills"] == Counter(n for n in numbers if not is_dead(n))
                assert kept["dead"] == Counter(n for n in numbers if is_dead(n))
                assert kept["again"].keys() == set(numbers)
            seen = {r.value async for r in bus.replay("seen", linearizable=True)}
            assert seen == {f"{name} {n}".encode() for name, count in published.items() for n in range(count)}
            lags = await bus.lag(linearizable=True)
            floors.append({(lag.group, lag.topic, lag.partition): lag.floor for lag in lags})
    assert all(found == floors[0] for found in floors), floors
    index = max(cluster.status(node).commit_index for node in cluster.brokers)
    assert len({cluster.digest(node, index) for node in cluster.brokers}) == 1


def test_a_released_process_runs_released_code(released_tree: Path) -> None:
    program = "import holdfast, holdfast.rpc.settings as b; print(holdfast.__file__, b.__file__, sep='\\n')"
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | released.environment(released_tree),
        cwd=ROOT,  # where `holdfast` is that of the working tree
        capture_output=True,
        text=True,
        check=True,
    )
    for imported in done.stdout.splitlines():
        assert Path(imported).is_relative_to(released_tree), imported


def check_what_was_written(cluster: LocalCluster, records: int = 20) -> None:
    """Every broker has the records of ``WRITE``, and the group continues where it was."""
    values = [b"%d" % number for number in range(records)]
    for endpoint in cluster.endpoints:
        with holdfast.connect_sync(endpoint, discover=False, timeout=40) as bus:
            assert [record.value for record in bus.replay("kept", linearizable=True)] == values
    with holdfast.connect_sync(cluster.endpoints) as bus, bus.subscribe("kept", group="g") as received:
        for value, record in zip(values[15:], received, strict=False):
            assert record.value == value
            record.ack()
    index = max(cluster.status(node).commit_index for node in cluster.brokers)
    assert len({cluster.digest(node, index) for node in cluster.brokers}) == 1


def cluster_of_release(directory: Path, released_tree: Path) -> LocalCluster:
    cluster = LocalCluster(directory)
    for broker in cluster.brokers.values():
        broker.release = released_tree
    return cluster


def command(cluster: LocalCluster, *words: str) -> int:
    """Run one of today's commands under ``holdfast cluster``, and return its exit status."""
    return run_command(["cluster", *words, "-e", ",".join(cluster.endpoints)])


def is_ready(cluster: LocalCluster, node_id: str) -> bool:
    with cluster.channel(cluster.brokers[node_id]) as channel:
        request = health_pb2.HealthCheckRequest(service=READINESS)
        answer = health_pb2_grpc.HealthStub(channel).Check(request, timeout=20)
    return answer.status == health_pb2.HealthCheckResponse.SERVING


def wait_told(cluster: LocalCluster, level: int) -> None:
    """Wait until each upgraded broker names those that keep the feature level where it was."""
    old = {node_id for node_id, broker in cluster.brokers.items() if broker.release is not None}
    for node_id in cluster.brokers.keys() - old:

        def told(node_id: str = node_id) -> bool:
            status = cluster.status(node_id)
            return {blocker.node_id for blocker in status.level_blockers} == old and (
                status.level == level or not old
            )

        wait_until(cluster, told)


@pytest.mark.release(but=["plain"])
@pytest.mark.timeout(600)
@pytest.mark.parametrize("security", ["plain", "secure"])
def test_brokers_are_upgraded_one_by_one_and_back(
    tmp_path: Path, released_tree: Path, draw: random.Random, security: str
) -> None:
    """All are upgraded, rolled back and upgraded again, in any order. One loses its disk on the way."""
    with (
        all_secure(tmp_path / "certificates") if security == "secure" else nullcontext(),
        cluster_of_release(tmp_path, released_tree) as cluster,
        clients(cluster, released_tree) as load,
    ):
        wait_level(cluster, LAST_LEVEL)
        load.start("old")
        load.start("new")

        def roll(release: Path | None, wiped: str = "") -> None:
            for node_id in draw.sample(sorted(cluster.brokers), 3):
                print(f"{node_id}: {'released' if release else 'new'}{', disk lost' * (node_id == wiped)}")
                restart(cluster, node_id, release, wipe=node_id == wiped)
                wait_told(cluster, LAST_LEVEL)
                # So each release leads the other one.
                assert command(cluster, "lead", node_id) == 0
                load.wait_for_progress()

        roll(None, wiped=draw.choice(sorted(cluster.brokers)))
        roll(released_tree)
        for broker in cluster.brokers.values():
            broker.env["HOLDFAST_UPGRADE_WAIT_MS"] = "200"
        roll(None)
        wait_level(cluster, LATEST)
        load.wait_for_progress()
        asyncio.run(check_replicas(cluster, load.finish()))


def upgrade_from_a_low_level(cluster: LocalCluster, tree: Path, level: int, cure: Sequence[str]) -> None:
    """Upgrade running brokers of the last release under load, beginning with a follower.

    Args:
        cure: the command that ends the follower's wait. "FOLLOWER" stands for its id.
    """
    wait_level(cluster, level)
    with clients(cluster, tree) as load:
        # Today's client refuses a cluster at this level, so it comes later.
        load.start("old")
        leader = cluster.wait_leader()
        follower = max(cluster.brokers.keys() - {leader})
        restart(cluster, follower, None)
        upgraded = cluster.brokers[follower]
        eventually_sync(upgraded.log_tail, re.compile("not ready: .*`holdfast cluster upgrade`").search)
        assert not is_ready(cluster, follower)
        with cluster.channel(upgraded) as channel, pytest.raises(grpc.RpcError) as refused:
            topics_pb2_grpc.TopicsStub(channel).ListTopics(topics_pb2.ListTopicsRequest(), timeout=30)
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE
        assert "`holdfast cluster upgrade`" in refused.value.details()
        load.wait_for_progress()
        status = cluster.status(follower)
        assert (status.leader_id, status.level) == (leader, level)

        assert command(cluster, *(follower if word == "FOLLOWER" else word for word in cure)) == 0
        wait_level(cluster, LOWEST_SERVED)
        eventually_sync(lambda: is_ready(cluster, follower), explain=upgraded.log_tail)
        load.start("new")
        load.wait_for_progress()

        restart(cluster, follower, tree)
        assert command(cluster, "lead", follower) == 0
        load.wait_for_progress()
        for node_id in cluster.brokers:
            restart(cluster, node_id, None)
        assert command(cluster, "upgrade", *(() if "n3" in cluster.brokers else ("--without", "n3"))) == 0
        wait_level(cluster, LATEST)
        load.wait_for_progress()
        asyncio.run(check_replicas(cluster, load.finish()))


@pytest.mark.release(but=["lead FOLLOWER"])
@pytest.mark.timeout(600)
@pytest.mark.parametrize("cure", ["lead FOLLOWER", "upgrade --without n3"])
def test_a_cluster_whose_third_founder_never_came_is_upgraded(
    tmp_path: Path, released_tree: Path, cure: str
) -> None:
    cluster = cluster_of_release(tmp_path, released_tree)
    del cluster.brokers["n3"]
    for broker in cluster.brokers.values():
        broker.env |= PATIENT
    with cluster:
        upgrade_from_a_low_level(cluster, released_tree, LAST_LEVEL - 1, cure.split())


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("cure", ["lead FOLLOWER", "upgrade"])
@pytest.mark.parametrize("level", [FIRST, 5])
def test_a_cluster_that_still_waits_at_an_old_level_is_upgraded(
    tmp_path: Path, released_tree: Path, level: int, cure: str
) -> None:
    cluster = LocalCluster(tmp_path)
    write_with(released.OF_LEVEL[level], cluster, WRITE)
    for broker in cluster.brokers.values():
        broker.release = released_tree
        broker.env |= PATIENT
    with cluster:
        upgrade_from_a_low_level(cluster, released_tree, level, cure.split())
        check_what_was_written(cluster)


@pytest.mark.release(but=[released.OF_LEVEL[FIRST]])
@pytest.mark.timeout(180)
@pytest.mark.parametrize("commit", released.LEVEL_OF)
def test_all_brokers_of_any_release_stop_and_these_serve_their_data(tmp_path: Path, commit: str) -> None:
    cluster = LocalCluster(tmp_path)
    write_with(commit, cluster, WRITE)
    with cluster:
        wait_level(cluster, LOWEST_SERVED)
        wait_until(cluster, lambda: all(is_ready(cluster, node_id) for node_id in cluster.brokers))
        with holdfast.connect_sync(cluster.endpoints) as bus:
            bus.publish("kept", b"20", key=b"k")
        check_what_was_written(cluster, 21)


@pytest.mark.timeout(180)
def test_a_broker_of_release_1_3_is_refused_and_does_no_harm(tmp_path: Path) -> None:
    """An operator skips the last release. First the old brokers are the majority, and then the new ones."""
    tree, cluster = released.source(released.RELEASE_1_3), LocalCluster(tmp_path)
    write_with(released.RELEASE_1_3, cluster, WRITE)
    for broker in cluster.brokers.values():
        broker.release = tree
        broker.env |= PATIENT
    advice = "runs a release before 1.4, .* upgrade all brokers to 1.4 first, or stop all"

    def upgrade(node_id: str, old: str) -> None:
        """Start a broker with this release, and wait until both it and an old one have logged the advice."""
        broker = cluster.brokers[node_id]
        assert broker.stop() == 0
        broker.release = None
        broker.start()
        for log in (broker.log_path, cluster.brokers[old].log_path):
            eventually_sync(log.read_text, re.compile(f"{old} {advice}").search)

    with cluster:
        leader = cluster.wait_leader()
        first, second = sorted(cluster.brokers.keys() - {leader})
        term = cluster.status(leader).term
        upgrade(first, old=leader)
        run_client(tree, cluster, 'await bus.publish("kept", b"20", key=b"k")')
        assert not is_ready(cluster, first)
        assert (cluster.status(first).leader_id, cluster.status(leader).term) == ("", term)

        upgrade(second, old=leader)
        cluster.wait_leader(other_than=leader)
        with holdfast.connect_sync([cluster.brokers[each].endpoint for each in (first, second)]) as bus:
            bus.publish("kept", b"21", key=b"k")
        assert cluster.status(leader).commit_index < cluster.status(second).commit_index
        restart(cluster, leader, None)
        check_what_was_written(cluster, 22)


@pytest.mark.timeout(180)
def test_the_upgrade_command_fails_beside_an_old_broker_whichever_broker_leads(
    tmp_path: Path, released_tree: Path, capsys
) -> None:
    with cluster_of_release(tmp_path, released_tree) as cluster:
        wait_level(cluster, LAST_LEVEL)
        leader = cluster.wait_leader()
        assert command(cluster, "upgrade") == 0
        assert not capsys.readouterr().err
        follower = max(cluster.brokers.keys() - {leader})
        restart(cluster, follower, None)
        wait_until(cluster, lambda: bool(cluster.status(follower).leader_id))
        for leads in (leader, follower):
            assert command(cluster, "lead", leads) == 0
            capsys.readouterr()
            assert command(cluster, "upgrade") == 1
            assert re.search(
                f"level {LATEST} waits for n., which runs an older release", capsys.readouterr().err
            )


@pytest.mark.release
@pytest.mark.timeout(180)
async def test_an_old_broker_that_comes_back_too_late_does_no_harm(
    tmp_path: Path, released_tree: Path
) -> None:
    cluster = cluster_of_release(tmp_path, released_tree)
    with cluster:
        await asyncio.to_thread(wait_level, cluster, LAST_LEVEL)
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t")
            gone = cluster.brokers["n3"]
            gone.kill()
            for node_id in ("n1", "n2"):
                await asyncio.to_thread(restart, cluster, node_id, None)
            raise_level(cluster.endpoints[0], without=["n3"])
            await bus.publish("t", b"at the latest level")
            term = cluster.status("n1").term
            # Neither with its data, nor with an empty disk.
            for wipe in (False, True):
                if wipe:
                    shutil.rmtree(gone.data_dir)
                gone.start()
                for _ in range(40):
                    await bus.publish("t", b"while it asks")
                    await asyncio.sleep(0.05)
                assert cluster.status("n1").term == term
                gone.kill()
            await asyncio.to_thread(run, cluster, "n3", None)
            await asyncio.to_thread(wait_level, cluster, LATEST)
        index = max(cluster.status(node).commit_index for node in cluster.brokers)
        assert len({cluster.digest(node, index) for node in cluster.brokers}) == 1


@pytest.mark.release
@pytest.mark.timeout(180)
async def test_a_broker_that_missed_the_rise_follows_a_leader_that_was_added_later(
    tmp_path: Path, released_tree: Path
) -> None:
    cluster = cluster_of_release(tmp_path, released_tree)
    with cluster:
        await asyncio.to_thread(wait_level, cluster, LAST_LEVEL)
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("t", partitions=1)
            await bus.publish("t", b"before")
        late = cluster.brokers["n3"]
        index = max(cluster.status(node).commit_index for node in cluster.brokers)
        cluster.digest("n3", index)  # with an empty log it would admit every peer
        late.kill()
        for node_id in ("n1", "n2"):
            await asyncio.to_thread(restart, cluster, node_id, None)
        raise_level(cluster.endpoints[0], without=["n3"])
        await asyncio.to_thread(add_two_and_hand_over, cluster)
        term = cluster.status("n4").term

        await asyncio.to_thread(run, cluster, "n3", None)
        await asyncio.to_thread(wait_level, cluster, LATEST)
        async with holdfast.connect(late.client_address, discover=False) as bus:
            await bus.publish("t", b"forwarded")
            assert [r.value async for r in bus.replay("t", linearizable=True)] == [b"before", b"forwarded"]
        status = cluster.status("n3")
        assert (status.leader_id, status.term) == ("n4", term)
        assert len({cluster.digest(node, status.commit_index) for node in cluster.brokers}) == 1


def add_two_and_hand_over(cluster: LocalCluster) -> None:
    """Add two brokers, and make the first of them the leader."""
    added = [cluster.start_waiting() for _ in range(2)]
    first = added[0].node_id
    brokers = [
        cluster_pb2.NewBroker(node_id=b.node_id, client_address=b.client_address, peer_address=b.peer_address)
        for b in added
    ]
    with cluster.channel(cluster.brokers[cluster.wait_leader()]) as channel:
        stub = cluster_pb2_grpc.ClusterStub(channel)
        stub.AddBrokers(cluster_pb2.AddBrokersRequest(brokers=brokers), timeout=30)
        for broker in added:
            cluster.admit(broker.node_id)
        wait_until(
            cluster, lambda: first in {m.node_id for m in cluster.status(first).members if not m.learner}
        )
        stub.TransferLeadership(cluster_pb2.TransferLeadershipRequest(node_id=first), timeout=20)
    wait_until(cluster, lambda: cluster.status(first).leader_id == first)


def raise_level(endpoint: str, without: Sequence[str]) -> None:
    with grpc.insecure_channel(endpoint) as channel:
        cluster_pb2_grpc.ClusterStub(channel).RaiseLevel(
            cluster_pb2.RaiseLevelRequest(without=without), timeout=20
        )
