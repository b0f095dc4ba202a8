"""`doctor` tells slow reads, slow flushes and a slow free list apart, and is silent about healthy work."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from holdfast import Activity
from holdfast.operations.disks import of_disk_speed
from holdfast.rpc.services.monitoring.disk_waits import DiskWaits
from holdfast.storage.waits import Waits
from tests.monitoring.findings.scene import Scene


def readings_after(*periods):
    """Play periods of ten seconds, each with its seconds of reads, seconds of writes and number of writes."""
    now = 0
    waits = Waits()
    waits.clock = lambda: now
    disk = DiskWaits(waits)
    for read_s, write_s, writes in periods:
        now += 10
        waits.read_s += read_s
        waits.large_write_s += write_s
        waits.large_writes += writes
        disk.sample()
    return tuple(("n1", *each) for each in disk.read())


IDLE, SCRUB, REPLAYS, FRAGMENTED = (0, 0, 0), (10, 0, 0), (40, 0, 0), (0, 0.5, 10)
CASES = {
    "a scrub that always waits": ([SCRUB] * 99, []),
    "a short burst of reads": ([REPLAYS], []),
    "a minute of replays": ([IDLE] * 99 + [REPLAYS] * 6, ["slow_reads"]),
    "replays that have ended": ([REPLAYS] * 99 + [IDLE] * 6, []),
    "many healthy writes": ([(0, 1, 1_000)] * 9, []),
    "one slow write": ([(0, 0.05, 1)], []),
    "slow writes": ([FRAGMENTED] + [IDLE] * 30, ["slow_free_list"]),
    "slow writes long ago": ([FRAGMENTED] + [IDLE] * 60, []),
}


@pytest.mark.parametrize(("periods", "kinds"), CASES.values(), ids=CASES)
async def test_only_lasting_waits_are_findings(client, test, periods, kinds):
    activity = Activity(readings=readings_after(*periods))
    found = of_disk_speed(await client.cluster_health(), activity, test.clock.now())
    assert [each.kind for each in found] == kinds


@pytest.mark.parametrize(
    ("period", "flush_s", "cause"),
    [
        (REPLAYS, 0.002, "reads queue up on n1"),
        (IDLE, 0.25, "flushes (fsync) are slow on n1"),
        (FRAGMENTED, 0.002, "the free list is slow on n1"),
    ],
)
async def test_slow_commits_name_their_cause(client, test, period, flush_s, cause):
    health, now = await client.cluster_health(), test.clock.now()
    broker = replace(health.brokers[0], node_id="n1", info=replace(health.info, flush_seconds=flush_s))
    samples = (SimpleNamespace(time=now, commit_p99=1.0),) * 3
    activity = Activity(samples=samples, readings=readings_after(*[period] * 6))
    found = {each.kind: each for each in of_disk_speed(replace(health, brokers=(broker,)), activity, now)}
    assert found["slow_commits"].advice.startswith(f"The brokers report that {cause}. ")


@pytest.mark.parametrize(
    ("long_commits", "flush_s", "processor_wait", "kinds"),
    [
        (3, 0.002, 0.0, ["long_commits"]),
        (2, 0.002, 0.0, []),
        (99, 0.3, 0.0, []),
        (3, 0.0, 0.8, ["processor_wait"]),
        (0, 0.002, 0.1, []),
    ],
)
async def test_rare_long_commits_are_blamed_on_the_disk_only_beside_a_free_processor(
    client, test, long_commits, flush_s, processor_wait, kinds
):
    health = await client.cluster_health()
    broker = replace(health.brokers[0], node_id="n1", info=replace(health.info, flush_seconds=flush_s))
    values = {"long_commits": long_commits, "longest_commit": 0.7, "processor_wait": processor_wait}
    activity = Activity(readings=tuple(("n1", name, "", value) for name, value in values.items()))
    found = of_disk_speed(replace(health, brokers=(broker,)), activity, test.clock.now())
    assert [each.kind for each in found] == kinds


@pytest.mark.not_with_secure("has brokers of its own")
async def test_a_broker_shows_its_waits_in_metrics_and_to_the_doctor(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch, scraped=True) as scene:
        await scene.begin()
        broker = scene.brokers["n1"]
        vars(broker._store.waits).update(read_s=240.5, large_write_s=1.5, large_writes=7)
        broker._store.waits.scattered_commits = 3
        scene.scrape()
        page = broker._telemetry.text()
        for line in (
            "read_wait_seconds_total 240.",
            "large_write_cpu_seconds_total 1.5",
            "large_writes_total 7",
            "scattered_commits_total 3",
        ):
            assert f"holdfast_storage_{line}" in page
        await scene.doctor(lambda found: {"slow_reads", "slow_free_list"} <= found.keys())
