"""reconnect-storm."""

from __future__ import annotations

import asyncio

from holdfast.chaos.crowd.plan import Plan, Report
from holdfast.chaos.drills.crowds import Crowds
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.under_load import UnderLoad, watched

_SECONDS = 24.0
_CROWDS, _CLIENTS, _GROUPS = 2, 75, 2
#: The clients publish for so long before the leader is killed.
_BEFORE_S = 6.0
#: Every client is served again within this time after the leader's death; a status call waits among them.
_BACK_S = 10.0


class ReconnectStorm(UnderLoad):
    name = "reconnect-storm"
    summary = "kill -9 of the leader: 150 clients with a subscription each come to the others at once"

    async def press(self, scene: Scene, crowds: Crowds, gauges: Gauges) -> None:
        bus = await scene.load.connect()
        await bus.create_topic("storm", partitions=20)
        plans = [
            Plan(
                name=f"crowd{number}",
                endpoints=list(scene.target.endpoints.values()),
                topic="storm",
                clients=_CLIENTS,
                under_way=1,
                rate=0.5,
                value_bytes=200,
                seconds=_SECONDS,
                groups=_GROUPS,
            )
            for number in range(_CROWDS)
        ]
        processes = await asyncio.gather(*[crowds.gather(plan) for plan in plans])
        async with watched(gauges):
            await scene.settle(_BEFORE_S)
            leader = await scene.target.leader()
            killed = scene.now()
            with scene.fault("kill", leader, "the leader, kill -9"):
                await scene.target.kill(leader)
                await scene.until_acked()
                await scene.settle(5.0)
                await scene.target.start(leader)
                await scene.target.until_serving(leader)
            reports = [
                await crowds.report(process, plan) for process, plan in zip(processes, plans, strict=True)
            ]
        crowds.plot(reports)
        zero = crowds.zero()
        served = {
            (report.plan.name, client): at - zero - killed
            for report in reports
            for client, at in _served_after(report, killed + zero).items()
        }
        away = _CROWDS * _CLIENTS - len(served)
        slowest = max(served.values(), default=0.0)
        members = sum(report.subscriptions for report in reports)
        silent = [report.plan.name for report in reports if report.received_at - zero < killed + _BACK_S]
        scene.facts |= {"clients_back_s": round(slowest, 2), "elections": gauges.elections()}
        scene.require(
            not away and slowest <= _BACK_S,
            "every-client-comes-back",
            f"{away} did not, and the last of the others after {slowest:.1f} s; {gauges.others()}",
        )
        scene.require(
            members == _CROWDS * _CLIENTS and not silent,
            "groups-go-on",
            f"{members} members came back; crowds that got no records in the end: {silent}",
        )
        gauges.check_answers(within=_BACK_S)
        gauges.check_elections(most=1)
        await crowds.judge(reports)


def _served_after(report: Report, moment: float) -> dict[int, float]:
    """When each client got the first answer to a publish that it began after a moment."""
    found: dict[int, float] = {}
    for stored in report.stored:
        if stored.begun > moment:
            found[stored.client] = min(stored.ended, found.get(stored.client, stored.ended))
    return found
