"""many-clients."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.chaos.crowd.plan import Plan, Report
from holdfast.chaos.drills.crowds import Crowds, latency_ms, rate_of, steady_acks
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.under_load import UnderLoad, watched

#: Longer than a member may be silent by default.
_SECONDS = 35.0
_SUBSCRIBERS, _SUBSCRIPTIONS_EACH, _GROUPS = 50, 100, 500
#: Each has connections of its own, and publishes so many records a second.
_PUBLISHERS, _RATE = 500, 0.5
_MEMORY_MIB = 1e9 / (1 << 20)


class ManyClients(UnderLoad):
    name = "many-clients"
    summary = (
        "5,000 idle subscriptions and 500 publishers at the leader; within 1 GB, and no heartbeat missed"
    )
    # Enough for the checker; the crowds are the load.
    plan = LoadPlan(singles=1, single_rate=5.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = 480.0

    async def press(self, scene: Scene, crowds: Crowds, gauges: Gauges) -> None:
        bus = await scene.load.connect()
        for topic in ("quiet", "busy"):
            await bus.create_topic(topic, partitions=10)
        endpoints = list(scene.target.endpoints.values())
        idle = Plan(
            name="idle",
            endpoints=endpoints,
            topic="quiet",
            clients=_SUBSCRIBERS,
            under_way=0,
            groups=_GROUPS,
            subscriptions=_SUBSCRIPTIONS_EACH,
            seconds=_SECONDS,
        )
        active = Plan(
            name="active",
            endpoints=endpoints,
            topic="busy",
            clients=_PUBLISHERS,
            under_way=1,
            rate=_RATE,
            value_bytes=200,
            seconds=_SECONDS,
            warm=True,
        )
        async with watched(gauges):
            publishers, subscribers = await crowds.run(active, idle, gather_in_turn=True)
        crowds.plot([publishers])
        _check_subscribers(scene, gauges, subscribers)
        _check_publishers(scene, gauges, [publishers])
        gauges.check_memory(_MEMORY_MIB)
        gauges.check_answers()
        gauges.check_elections()
        await crowds.judge([publishers])


def _check_subscribers(scene: Scene, gauges: Gauges, report: Report) -> None:
    scene.facts |= {"subscriptions": report.subscriptions, "silent_heartbeats": round(report.silence, 2)}
    scene.require(
        report.subscriptions == _SUBSCRIBERS * _SUBSCRIPTIONS_EACH and not report.disconnections,
        "subscriptions-stay",
        f"{report.subscriptions} are connected, {report.disconnections} were cut off; {gauges.others()}",
    )
    scene.require(
        report.silence < 2,
        "no-heartbeat-is-missed",
        f"a stream was silent for {report.silence:.1f} heartbeat intervals; {gauges.others()}",
    )


def _check_publishers(scene: Scene, gauges: Gauges, reports: Sequence[Report]) -> None:
    rate, wanted = rate_of(reports), _PUBLISHERS * _RATE
    failed = sum(report.failed for report in reports)
    scene.facts |= {"published_per_s": round(rate), "publish_p99_ms": round(latency_ms(steady_acks(reports)))}
    scene.require(
        not failed and rate >= 0.9 * wanted,
        "publishers-are-served",
        f"{rate:.0f} of {wanted:.0f} records/s were stored, {failed} given up; {gauges.others()}",
    )
