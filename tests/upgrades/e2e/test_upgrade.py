"""Brokers and clients of earlier releases and of the working tree in one cluster."""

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
from contextlib import contextmanager
from pathlib import Path

import grpc
import pytest

import holdfast
from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.security import all_secure
from holdfast.cli.run import run as run_command
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc
from tests.support.seeds import SEED
from tests.support.upgrading import restart, run, wait_level, wait_until

from .upgrade_load import is_dead

pytestmark = pytest.mark.not_with_secure("the first release knows no certificates")

ROOT = Path(__file__).parents[3]
LOAD = Path(__file__).with_name("upgrade_load.py")


@pytest.fixture
def draw() -> random.Random:
    """Draws the order of brokers."""
    return random.Random(SEED)


class Clients:
    """One load program of each release; see ``upgrade_load.py``."""

    def __init__(self, endpoints: Sequence[str], released_tree: Path) -> None:
        self._processes = {
            name: subprocess.Popen(
                [sys.executable, str(LOAD), ",".join(endpoints), name],
                env=os.environ | env,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            for name, env in (("old", released.environment(released_tree)), ("new", {}))
        }

    def wait_until_publishing(self) -> None:
        """Wait for both programs, because an upgrade on a busy machine can end before they start."""
        for name, process in self._processes.items():
            assert process.stdout is not None
            assert process.stdout.readline() == "publishing\n", f"the {name} client failed"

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
def clients(cluster: LocalCluster, released_tree: Path) -> Iterator[Clients]:
    running = Clients(cluster.endpoints, released_tree)
    try:
        running.wait_until_publishing()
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


def cluster_of_release(directory: Path, released_tree: Path) -> LocalCluster:
    """Three brokers; those that are upgraded raise the feature level as soon as all have been."""
    cluster = LocalCluster(directory)
    for broker in cluster.brokers.values():
        broker.release = released_tree
    return cluster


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


@pytest.mark.release(but=[str(FIRST), str(LATEST - 1)])
@pytest.mark.timeout(180)
@pytest.mark.parametrize("level", range(FIRST, LATEST))
async def test_brokers_are_upgraded_one_by_one_and_back(
    tmp_path: Path, released_tree: Path, draw: random.Random, level: int
) -> None:
    """In any order, with a step back in between; one of them loses its disk on the way."""
    if level > FIRST:
        released_tree = released.source(released.OF_LEVEL[level])
    cluster = cluster_of_release(tmp_path, released_tree)
    with cluster, clients(cluster, released_tree) as load:
        first, second, third = draw.sample(sorted(cluster.brokers), 3)
        back = draw.choice((first, second))
        steps = [(first, None), (second, None), (back, released_tree), (third, None), (back, None)]
        wiped = draw.randrange(len(steps))
        for number, (node_id, release) in enumerate(steps):
            print(f"{node_id}: {'released' if release else 'new'}{', disk lost' * (number == wiped)}")
            await asyncio.to_thread(restart, cluster, node_id, release, wipe=number == wiped)
            await asyncio.to_thread(wait_told, cluster, level)
        await asyncio.to_thread(wait_level, cluster, LATEST)
        published = await asyncio.to_thread(load.finish)
        # Clients publish at a limited rate, so a higher bound would demand a slow upgrade.
        assert min(published.values()) > 10
        await check_replicas(cluster, published)


@pytest.mark.release
@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    "commit",
    [
        released.NINTH_LEVEL,
        released.FIRST_STABLE,
        released.TENTH_LEVEL,
        released.ELEVENTH_LEVEL,
        released.LAST_RELEASE,
    ],
)
async def test_a_secure_cluster_is_rolled_back_after_all_brokers_were_upgraded(
    tmp_path: Path, draw: random.Random, commit: str
) -> None:
    tree = released.source(commit)
    with all_secure(tmp_path / "certificates"):
        cluster = cluster_of_release(tmp_path, tree)
        with cluster, clients(cluster, tree) as load:
            await asyncio.to_thread(wait_level, cluster, released.LEVEL_OF[commit])
            for broker in cluster.brokers.values():
                broker.env["HOLDFAST_UPGRADE_WAIT_MS"] = "86400000"
            for release in (None, tree):
                for node_id in draw.sample(sorted(cluster.brokers), 3):
                    await asyncio.to_thread(restart, cluster, node_id, release)
            published = await asyncio.to_thread(load.finish)
            assert min(published.values()) > 10
            await check_replicas(cluster, published)


@pytest.mark.timeout(180)
def test_the_upgrade_command_fails_beside_an_old_broker_whichever_broker_leads(
    tmp_path: Path, capsys
) -> None:
    with cluster_of_release(tmp_path, released.source(released.OF_LEVEL[LATEST - 1])) as cluster:
        command = ["cluster", "upgrade", "-e", ",".join(cluster.endpoints)]
        leader = cluster.wait_leader()
        assert run_command(command) == 0
        assert not capsys.readouterr().err
        follower = max(cluster.brokers.keys() - {leader})
        restart(cluster, follower, None)
        wait_until(cluster, lambda: bool(cluster.status(follower).leader_id))
        for leads in (leader, follower):
            assert run_command(["cluster", "lead", leads, *command[2:]]) == 0
            capsys.readouterr()
            assert run_command(command) == 1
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
