"""retry-storm."""

from __future__ import annotations

import asyncio

from holdfast.chaos.crowd.plan import Plan
from holdfast.chaos.drills.crowds import Crowds
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.under_load import UnderLoad, watched
from holdfast.client.transport.retry_budget import PER_SECOND

_SECONDS = 18.0
_BEFORE, _STOPPED = 3.0, 3.0
#: All is as before the fault this long after it.
_RECOVERY = 4.0
#: The share of the earlier rate that counts as that: rates over two seconds differ by a fifth.
_RECOVERED = 0.8
_CLIENTS = 15
#: What a client of the library has saved up before the fault.
_SAVED = 100
_SHARE = 0.2


class RetryStorm(UnderLoad):
    name = "retry-storm"
    summary = "a majority freezes while clients retry without a delay; throughput then recovers"

    async def press(self, scene: Scene, crowds: Crowds, gauges: Gauges) -> None:
        bus = await scene.load.connect()
        addresses = list(scene.target.endpoints.values())
        await bus.create_topic("storm", partitions=4)
        naive = Plan(
            name="naive",
            endpoints=addresses,
            topic="storm",
            kind="naive",
            clients=40,
            under_way=5,
            patience=0.5,
            seconds=_SECONDS,
        )
        library = Plan(
            name="library",
            endpoints=addresses,
            topic="storm",
            clients=_CLIENTS,
            under_way=5,
            seconds=_SECONDS,
        )
        async with watched(gauges):
            started = await asyncio.gather(*[crowds.gather(plan) for plan in (naive, library)])
            began = scene.now()
            await scene.settle(_BEFORE)
            stopped = await scene.target.followers()
            with scene.fault("pause", ",".join(stopped), "both followers, so nothing can be stored"):
                for node in stopped:
                    await scene.target.pause(node)
                await scene.settle(_STOPPED)
                for node in stopped:
                    await scene.target.resume(node)
            resumed = scene.now()
            await scene.until_acked()
            scene.facts["back_s"] = round(scene.now() - resumed, 2)
            reports = [
                await crowds.report(process, plan)
                for process, plan in zip(started, (naive, library), strict=True)
            ]
        crowds.plot(reports)
        zero = crowds.zero()
        ends = sorted(stored.ended - zero for report in reports for stored in report.stored)

        def rate(since: float, until: float) -> float:
            return sum(since <= moment < until for moment in ends) / max(until - since, 0.1)

        # One crowd began a little before the other: until then both publish.
        end = min(report.stored[0].begun if report.stored else 0.0 for report in reports) - zero + _SECONDS
        before = rate(began + 1.0, began + _BEFORE)
        after = rate(resumed + _RECOVERY, end)
        retries = reports[1].retries
        budget = _CLIENTS * (_SAVED + PER_SECOND * reports[1].seconds) + _SHARE * len(reports[1].stored)
        scene.facts |= {
            "before_s": round(before),
            "after_s": round(after),
            "naive_retries": reports[0].retries,
            "retries": retries,
        }
        scene.require(reports[0].retries > 0, "storm-there-is", "no call was repeated")
        scene.require(
            after >= _RECOVERED * before,
            "storm-ends",
            f"{before:.0f} records/s before, {after:.0f} from {_RECOVERY:g} s after it on; {gauges.others()}",
        )
        scene.require(
            retries <= budget,
            "retries-are-bounded",
            f"{retries} of the library's clients; at most {budget:.0f}",
        )
        gauges.check_answers(but=stopped)
        # A leader that hears nobody gives way, and is elected again or another one.
        gauges.check_elections(most=3)
        await crowds.judge(reports, once=False)
