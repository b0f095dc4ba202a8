"""Each trouble is caused for real, the brokers' metrics show it, and the rule for it fires.

The rules are evaluated by promtool, where it is installed. Its clock is fast: what a scrape found is taken to
stay so for minutes.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast import Retry
from holdfast.chaos.ports import free_ports
from holdfast.chaos.processes import LocalCluster
from holdfast.cluster.archive.ownership import trace_name
from holdfast.errors import DeadlineExceededError
from holdfast.file_stores.targets import Directory
from holdfast.operations.checkup import check_up
from tests.support.prometheus import STEP_S, firing, parse
from tests.support.shell import environment
from tests.support.waiting import eventually

_AGES = "holdfast_group_overdue_seconds", "holdfast_archive_lag_seconds"

Moment = dict[str, float]


class Watched:
    """Three brokers, and what a Prometheus that scrapes them every 15 seconds has stored."""

    def __init__(self, cluster: LocalCluster, pages: dict[str, str]) -> None:
        self.cluster = cluster
        self._pages = pages
        self._stored: list[Moment] = []

    def scrape(self) -> Moment:
        found: Moment = {}
        for node, page in self._pages.items():
            try:
                with urllib.request.urlopen(f"http://{page}/metrics", timeout=10) as answer:
                    found |= parse(node, answer.read().decode())
            except OSError:
                found |= parse(node, None)
        return found

    async def stays(self, minutes: float, shows: Callable[[Moment], bool] = lambda _: True) -> None:
        """Wait until the metrics show something, and let minutes pass in which nothing changes."""
        found = await eventually(lambda: asyncio.to_thread(self.scrape), shows, interval=0.1)
        for step in range(int(minutes * 60 / STEP_S)):
            # All but the age of what waits stays as it is.
            self._stored.append(
                {
                    name: value + step * STEP_S if name.startswith(_AGES) and value else value
                    for name, value in found.items()
                }
            )

    def begins(self) -> None:
        self._stored.clear()

    def expect(self, alert: str, folder: Path) -> None:
        """The alert did not fire in the first ten minutes, and does at the end."""
        if shutil.which("promtool") is None:
            pytest.skip("the metrics were right, but the rule needs promtool")
        times = firing(self._stored, folder)[alert.removeprefix("Holdfast")]
        assert times[0] > 9 * 60
        assert times[-1] == (len(self._stored) - 1) * STEP_S


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Watched]:
    settings = {"HOLDFAST_TELEMETRY_ENABLED": "true", "HOLDFAST_QUOTA_BYTES": str(64 << 20)}
    cluster = LocalCluster(tmp_path_factory.mktemp("cluster"), settings=settings)
    pages = {}
    for broker, port in zip(cluster.brokers.values(), free_ports(3), strict=True):
        pages[broker.node_id] = broker.env["HOLDFAST_TELEMETRY_PROMETHEUS"] = f"127.0.0.1:{port}"
    with cluster:
        yield Watched(cluster, pages)


@pytest.fixture
async def watched(brokers: Watched) -> AsyncIterator[Watched]:
    """All three are up, and the last ten minutes were quiet."""
    brokers.begins()
    for node in brokers.cluster.brokers:
        await asyncio.to_thread(brokers.cluster.wait_serving, node)
    yield brokers
    await asyncio.to_thread(brokers.cluster.start)


def some(metric: str, wanted: float, label: str = "") -> Callable[[Moment], bool]:
    return lambda now: any(
        name.startswith(metric + "{") and label in name and value == wanted for name, value in now.items()
    )


async def test_a_killed_broker(watched: Watched, tmp_path: Path) -> None:
    await watched.stays(10)
    watched.cluster.brokers["n1"].kill()
    await watched.stays(2, some("up", 0))
    watched.expect("HoldfastBrokerDown", tmp_path)


@pytest.mark.release
async def test_a_lost_majority(watched: Watched, tmp_path: Path) -> None:
    await watched.stays(10, some("holdfast_leader", 1))
    for node in ("n1", "n2"):
        watched.cluster.brokers[node].kill()
    await watched.stays(1.5, some("holdfast_has_leader", 0, "n3"))
    watched.expect("HoldfastNoLeader", tmp_path)


@pytest.mark.release
async def test_a_full_quota(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints, delivery_timeout=5) as bus:
        await bus.create_topic("heap")
        await watched.stays(10, some("holdfast_storage_writable", 1))

        refusal = ""
        while "space" not in refusal:  # a busy machine refuses some for other reasons
            try:
                await bus.publish("heap", bytes(900_000))
            except DeadlineExceededError as error:
                refusal = str(error)
        await watched.stays(1, some("holdfast_storage_writable", 0))
        await bus.delete_topic("heap")
    watched.expect("HoldfastStorageFull", tmp_path)


@pytest.mark.release
async def test_a_table_that_fills(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        await watched.stays(10, some("holdfast_storage_writable", 1))
        # A secure cluster also has the topic of its audit trail.
        while (count := len(await bus.topics())) < 800:
            numbers = range(count, min(count + 50, 800))
            await asyncio.gather(*(bus.create_topic(f"t{number}", partitions=1) for number in numbers))
        await watched.stays(6, some("holdfast_limit_used", 0.8))
        found = {each.title: each.advice for each in (await check_up(bus, limit=5)).findings}
        assert found["The cluster has 800 of at most 1,000 topics"] == "Delete unused topics."
    watched.expect("HoldfastLimitNearlyReached", tmp_path)


@pytest.mark.release
async def test_the_first_dead_letter(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        for topic in ("orders", "orders.dead"):
            await bus.create_topic(topic)

        @bus.subscriber("orders", group="billing", retry=Retry(attempts=1), dead_letter="orders.dead")
        async def bill(order: bytes) -> None:
            raise ValueError("the till is shut")

        running = asyncio.create_task(bus.run(signals=False))
        await watched.stays(10, some("holdfast_dead_letters_total", 0, "billing"))
        await bus.publish("orders", b"2 books")
        await watched.stays(1, some("holdfast_dead_letters_total", 1, "billing"))
        bus.stop()
        await running
    watched.expect("HoldfastDeadLetters", tmp_path)


@pytest.mark.release
async def test_a_killed_consumer(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        await bus.create_topic("parcels")
        consumer = subprocess.Popen(
            [sys.executable, "-m", "holdfast.cli", "consume", "parcels", "--group", "post"],
            env=environment(watched.cluster.endpoints[0]),
            stdout=subprocess.DEVNULL,
        )
        try:
            await watched.stays(10, some("holdfast_group_members", 1, "post"))
            consumer.kill()
            await watched.stays(0, some("holdfast_group_members", 0, "post"))
            await bus.publish("parcels", b"1")
            await watched.stays(2.5, some("holdfast_group_lag", 1, "post"))
            watched.expect("HoldfastGroupWithoutMembers", tmp_path)
        finally:
            consumer.kill()
            consumer.wait(10)


@pytest.mark.release
async def test_a_replay_that_waits_until_retention_overtakes_it(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        await bus.create_topic("ledger", partitions=1)
        await bus.publish("ledger", b"1")
        await bus.create_group("books", holdfast.GroupDefinition(topics="ledger"))
        await bus.seek_group("books", "ledger", "latest")
        await watched.stays(10)
        await bus.start_replay("fix", "books", start="earliest")
        await watched.stays(6, some("holdfast_named_replay_waiting", 1))
        watched.expect("HoldfastReplayWaits", tmp_path)
        await bus.update_topic("ledger", retention_ms=1)
        await watched.stays(1, some("holdfast_named_replay_missed", 1))
        await bus.cancel_replay("fix")
    watched.expect("HoldfastReplayMissed", tmp_path)


@pytest.mark.release
async def test_an_archive_that_is_not_mounted(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        await bus.create_topic("history", partitions=1)
        await bus.publish("history", b"1")
        await bus.set_archive(tmp_path / "archive")
        await watched.stays(10)
        (tmp_path / "archive").rename(tmp_path / "away")
        await bus.change_topic("history", archive_after_ms=1)
        await watched.stays(6, some("holdfast_archive_failing", 1))
        (tmp_path / "away").rename(tmp_path / "archive")
        await watched.stays(0, some("holdfast_archive_lag_seconds", 0, "history"))
    watched.expect("HoldfastArchiveFails", tmp_path)


@pytest.mark.release
async def test_a_lost_object(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        folder = Path((await bus.archive_status()).location or tmp_path / "archive")
        await bus.set_archive(folder)
        await bus.create_topic("lost", partitions=1, archive_after_ms=1)
        await bus.publish("lost", b"1")
        await eventually(lambda: bus.verify_archive("lost"), lambda it: it.records, interval=0.05)
        await watched.stays(10)
        max(folder.rglob("*.chunks"), key=lambda path: path.name).write_bytes(b"rot")
        report = await bus.verify_archive()
        await watched.stays(1, some("holdfast_archive_damaged_objects", 1))
        await bus.forget_archived(report)
        await watched.stays(0, some("holdfast_archive_damaged_objects", 0))
    watched.expect("HoldfastArchiveDamaged", tmp_path)


@pytest.mark.release
async def test_a_stuck_erase_is_reported_by_each_leader(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:

        async def advice() -> str:
            found = (await check_up(bus, limit=10)).findings
            return "".join(each.advice for each in found if each.title == "An erase cannot finish")

        await bus.set_archive(folder := Path((await bus.archive_status()).location or tmp_path / "archive"))
        await bus.create_topic("people", archive_after_ms="1d")
        await watched.stays(10)
        Directory(folder).write(name := "abcd/1/000000000001.chunks", b"")
        with pytest.raises(DeadlineExceededError):
            await bus.erase("people", "ada", timeout=1)
        assert name in await eventually(advice)
        await watched.stays(8, some("holdfast_erase_waiting", 1))
        await bus.transfer_leadership()
        assert name in await eventually(advice)
        await watched.stays(8, some("holdfast_erase_waiting", 1))
        await bus.delete_unknown_archive_objects([name])
        await bus.erase("people", "ada")
        await eventually(advice, "".__eq__)
    watched.expect("HoldfastEraseStuck", tmp_path)


async def test_signs_of_a_twin_cluster_fire_the_archive_alert(watched: Watched, tmp_path: Path) -> None:
    async with holdfast.connect(watched.cluster.endpoints) as bus:
        await bus.set_archive(folder := Path((await bus.archive_status()).location or tmp_path / "archive"))
        await watched.stays(10)
        Directory(folder).write(trace_name(b"twin", b"saltsalt"), b"")
        await bus.transfer_leadership()  # A new leader looks for traces at once.
        await watched.stays(6, some("holdfast_archive_failing", 1))
        status = await bus.archive_status()
        assert (bool(status.twin), status.problem, status.read_problem) == (True, "", "")
        assert not (await bus.set_archive(folder, take_over=True)).twin
    watched.expect("HoldfastArchiveFails", tmp_path)
