"""The workloads against a system that lives in memory."""

from __future__ import annotations

import asyncio
import json
from types import SimpleNamespace

import pytest

from benchmarks.compare.payloads import first, payloads, pool
from benchmarks.compare.workloads import WORKLOADS, context, failover, publishing, singles
from benchmarks.compare.workloads.context import Channel, calibrate, percentile
from benchmarks.compare.workloads.failover import outage
from tests.support.clocks import in_virtual_time

from .memory import GroupContext


@pytest.fixture
def loop_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the workloads measure by the event loop's clock, so that they can run in virtual time."""
    clock = SimpleNamespace(monotonic=lambda: asyncio.get_running_loop().time())
    for module in (context, failover, publishing, singles):
        monkeypatch.setattr(module, "time", clock)


async def test_sequential(here: GroupContext) -> None:
    figures = await here.run("sequential")
    assert 0.2 <= figures["p50"] <= figures["p99"]
    assert figures["records"] == 20
    assert here.events == ["begin", "end"]


@pytest.mark.parametrize(("name", "size"), [("pipelined-100", 100), ("pipelined-10k", 10240)])
@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_pipelined(here: GroupContext, name: str, size: int) -> None:
    figures = await here.run(name)
    assert figures["total"] == len(here.topics[name]) > figures["records"]
    if WORKLOADS["replay-100"].needs == name:
        assert figures["total"] * size >= 20_000_000 * 0.2  # filled up for those that read
    assert {len(payload) for payload in here.topics[name]} == {size}
    assert figures["megabytes"] == pytest.approx(figures["rate"] * size / 1e6)


@pytest.mark.parametrize("slow", [False, True])
@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_single_records_are_read_without_the_time_of_publishing(here, monkeypatch, slow):
    if slow:
        monkeypatch.setattr(singles, "_FILL_SECONDS", 0.01)
    replay = await here.run("replay-singles")
    assert replay["total"] == len(here.topics["replay-singles"])
    assert (replay["total"] < 1200) == ("of 1,200 records" in here.context.note) == slow
    group = await here.run("group-singles", topic="replay-singles", records=replay["total"])
    for rate in (replay["rate"], group["rate"]):
        assert replay["total"] / rate == pytest.approx(replay["total"] / 200_000, abs=0.001)


@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_a_cache_does_not_raise_the_rate_of_replayed_single_records(here, monkeypatch):
    seconds = iter([2, 1, 1])

    async def replay(topic, count):
        await asyncio.sleep(next(seconds))
        return count, count * 100

    monkeypatch.setattr(here.client, "replay", replay)
    figures = await here.run("replay-singles")
    assert figures["rate"] == pytest.approx(figures["total"] / 2)


@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_live_groups_get_a_steady_rate_and_are_counted(here):
    assert await here.run("live-groups") == {"records": 40, "kept": pytest.approx(1, rel=0.01)}
    here.client.too_many = 1
    with pytest.raises(ExceptionGroup) as failure:
        await here.run("live-groups")
    assert failure.group_contains(RuntimeError, match="42 records of 41")


async def test_pipelined_is_bounded_by_bytes(here: GroupContext) -> None:
    figures = await here.run("pipelined-1k", most_bytes=1_024_000)
    assert figures["records"] <= 1000


@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_concurrent_publishers(here: GroupContext) -> None:
    figures = await here.run("publishers-16")
    assert figures["rate"] > 100
    assert figures["records"] <= len(here.topics["publishers-16"])


async def test_replay(here: GroupContext) -> None:
    here.topics["full"] = payloads(1024, 500)
    figures = await here.run("replay-1k", topic="full", records=500)
    assert figures["records"] % 500 == 0


@pytest.mark.parametrize("name", ["replay-100", "group"])
async def test_a_wrong_count_is_an_error(here: GroupContext, name: str) -> None:
    here.topics["full"] = payloads(100, 500)
    here.client.too_many = 1
    with pytest.raises(RuntimeError, match="501 records"):
        await here.run(name, topic="full", records=500)


async def test_a_wrong_size_is_an_error(here: GroupContext) -> None:
    here.topics["full"] = payloads(99, 500)
    with pytest.raises(RuntimeError, match="49500 bytes"):
        await here.run("replay-100", topic="full", records=500)


async def test_group_and_mixed(here: GroupContext) -> None:
    here.topics["full"] = payloads(100, 500)
    assert (await here.run("group", topic="full", records=500))["rate"] > 0
    assert (await here.run("mixed"))["records"] == len(here.topics["mixed"])


@pytest.mark.parametrize(
    ("name", "rate", "left"), [("latency-1000", 1000.0, 1000.0), ("latency-half", 10_000.0, 5000.0)]
)
async def test_delivery_latency(here: GroupContext, name: str, rate: float, left: float) -> None:
    figures = await here.run(name, rate=rate, seconds=0.5)
    assert figures["records"] == left * 0.5
    assert figures["rate"] == left
    assert 0 < figures["p50"] <= figures["p99"]
    assert len(here.topics[name]) > figures["records"]  # and the probes


async def test_failover_asks_for_kills_and_restarts(here: GroupContext) -> None:
    here_and_now = json.dumps({"began": 0.0, "gone": 0.0})
    figures = await here.run("failover", f"{here_and_now}\n{{}}\n" * 2, times=2)
    assert len(figures["samples"]) == 2
    assert figures["worst"] == max(figures["samples"])
    assert here.events == ["kill", "restart"] * 2


async def test_failover_ends_with_the_node_that_does_not_come_back(here: GroupContext) -> None:
    killed = json.dumps({"began": 0.0, "gone": 0.0})
    figures = await here.run("failover", f'{killed}\n{{"ended": 1}}\n', times=5)
    assert len(figures["samples"]) == 1


async def test_failover_ends_when_there_is_nobody_to_kill(here: GroupContext) -> None:
    killed, ended = json.dumps({"began": 0.0, "gone": 0.0}), '{"ended": 1}'
    figures = await here.run("failover", f"{killed}\n{{}}\n{ended}\n", times=5)
    assert len(figures["samples"]) == 1
    with pytest.raises(RuntimeError, match="no leader to kill"):
        await here.run("failover", f"{ended}\n", times=5)


@pytest.mark.parametrize(("where", "samples"), [("after the kill", 2), ("before the kill", 1)])
@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_a_system_that_stays_silent_ends_the_failovers(
    here: GroupContext, monkeypatch: pytest.MonkeyPatch, where: str, samples: int
) -> None:
    """In the second failover; after a kill the wait is the outage."""
    monkeypatch.setattr(failover, "_PATIENCE_SECONDS", 0.5)
    events: list[str] = []
    publish = here.client.publish_through_failure

    async def ask(_: Channel, event: str, **message: str) -> dict[str, float]:
        events.append(event)
        return dict.fromkeys(("began", "gone"), asyncio.get_running_loop().time())

    async def until_silent(topic: str, payload: bytes) -> None:
        if events == (["kill", "restart", "kill"] if where == "after the kill" else ["kill", "restart"]):
            await asyncio.sleep(60)
        await publish(topic, payload)

    monkeypatch.setattr(Channel, "ask", ask)
    monkeypatch.setattr(here.client, "publish_through_failure", until_silent)
    figures = await here.run("failover", times=5)
    assert len(figures["samples"]) == samples
    assert (figures["worst"] == 500.0) is (where == "after the kill")
    assert here.context.note.startswith("fewer kills: ")
    assert "0 s" in here.context.note


@pytest.mark.parametrize(
    ("acknowledged", "killed", "seconds"),
    [
        ([1.0, 2.0, 9.0], 2.5, 6.5),  # the kill between two acknowledgements
        ([1.0, 2.0, 2.6, 9.0], 2.5, 6.4),  # one more while the node was dying
        ([1.0, 2.0, 9.0, 9.1, 9.2], 2.5, 6.5),  # what came after is of no account
        ([1.0, 2.0], 2.5, 0.0),
    ],
)
def test_an_outage_is_the_longest_silence_after_the_kill(
    acknowledged: list[float], killed: float, seconds: float
) -> None:
    assert outage(acknowledged, killed) == pytest.approx(seconds)


async def test_calibration_ends_with_the_records_there_are() -> None:
    bursts = []

    async def burst(count: int) -> None:
        bursts.append(count)

    assert await calibrate(burst, 1000, 2500, 1.0) > 0
    assert bursts[-1] == 2500


@pytest.mark.usefixtures("loop_time")
@in_virtual_time
async def test_calibration_is_not_misled_by_the_time_to_connect() -> None:
    async def burst(count: int) -> None:
        await asyncio.sleep(0.06 + count / 500_000)

    assert await calibrate(burst, 1000, 1_000_000, 0.2) > 150_000


@pytest.mark.parametrize(("per_cent", "value"), [(50, 50), (99, 99), (100, 100), (0, 1)])
def test_percentiles(per_cent: float, value: float) -> None:
    assert percentile([float(i) for i in range(100, 0, -1)], per_cent) == value


def test_payloads_are_the_same_in_every_process_and_all_different() -> None:
    assert payloads(100, 50) == payloads(100, 50)
    assert len(set(payloads(100, 50))) == 50
    assert {len(payload) for payload in pool(10240)} == {10240}


@pytest.mark.parametrize(("count", "made"), [(3, 3), (10, 10), (34, 30), (36, 40)])
def test_a_pool_is_published_over_and_over(count: int, made: int) -> None:
    some, times = first(payloads(10, 10), count)
    assert len(some) * times == made
