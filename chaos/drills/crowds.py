"""Crowds of a drill: processes of many clients that send more than fits, and what became of their records."""

from __future__ import annotations

import asyncio
import time
from asyncio.subprocess import Process
from collections import Counter
from collections.abc import Sequence

import msgspec

from holdfast.chaos.crowd.plan import Plan, Report, id_of
from holdfast.chaos.drills.curves import Curve, rates
from holdfast.chaos.drills.plot import quantile
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.scene import Scene
from holdfast.errors import InternalError

#: A crowd may take so long to connect, and after its time to get its last answers.
_GATHERING_S = 240.0
_ENDING_S = 45.0
_WARM_UP_S = 2.0


class Crowds:
    """Starts crowds, and reads back what they were told is stored."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._programs = Programs(scene, "holdfast.chaos.crowd", [])

    async def gather(self, plan: Plan, *, begin: bool = True) -> Process:
        """Start a crowd, and wait until all its clients are connected.

        Args:
            begin: it publishes from then on; otherwise only after ``begin``.

        Raises:
            InternalError: it has ended instead.
        """
        process = await self._programs.run(plan.name, msgspec.json.encode(plan).decode())
        assert process.stdout is not None
        async with asyncio.timeout(_GATHERING_S):
            line = await process.stdout.readline()
        if line != b"ready\n":
            log = await asyncio.to_thread(_tail, self._programs.log_name)
            raise InternalError(f"crowd {plan.name} did not connect:\n{log}")
        self._scene.say(f"{plan.clients} clients of {plan.name} are connected")
        if begin:
            self.begin(process, plan)
        return process

    def begin(self, process: Process, plan: Plan) -> None:
        """Have a crowd publish from now on."""
        assert process.stdin is not None
        process.stdin.write(b"begin\n")
        self._scene.say(f"{plan.clients} clients of {plan.name} publish")

    async def report(self, process: Process, plan: Plan) -> Report:
        """Wait for the end of a crowd.

        Raises:
            InternalError: it ended without a report.
        """
        async with asyncio.timeout(plan.seconds + _ENDING_S):
            output, _ = await process.communicate()
        if process.returncode != 0:
            log = await asyncio.to_thread(_tail, self._programs.log_name)
            raise InternalError(f"crowd {plan.name} failed with status {process.returncode}:\n{log}")
        report = msgspec.json.decode(output, type=Report)
        self._scene.say(
            f"{plan.name}: {len(report.stored)} stored, {report.failed} given up, "
            f"{report.refusals} refusals, {report.retries} tries again"
        )
        return report

    async def run(self, *plans: Plan, gather_in_turn: bool = False) -> list[Report]:
        """Have crowds publish at the same time, and wait for their ends."""
        # One that publishes already would hold up those that still connect.
        gatherings = (self.gather(plan, begin=False) for plan in plans)
        processes = [await one for one in gatherings] if gather_in_turn else await asyncio.gather(*gatherings)
        for process, plan in zip(processes, plans, strict=True):
            self.begin(process, plan)
        found = await asyncio.gather(
            *[self.report(process, plan) for process, plan in zip(processes, plans, strict=True)]
        )
        return list(found)

    async def end(self) -> None:
        """End the processes that still run."""
        await self._programs.end()

    def plot(self, reports: Sequence[Report]) -> None:
        """Show the rate and the latency of each crowd in the drill's report."""
        zero = self.zero()
        self._scene.curves.append(
            Curve(
                "records of crowds that were acknowledged, in a second",
                {r.plan.name: rates(stored.ended - zero for stored in r.stored) for r in reports},
            )
        )

    def zero(self) -> float:
        """The moment of the machine's monotonic clock at which the drill's own clock was 0."""
        return time.monotonic() - self._scene.now()

    async def judge(self, reports: Sequence[Report], *, once: bool = True) -> None:
        """Read the crowds' topics, and require that all that was acknowledged is there.

        Args:
            once: nothing may be there twice. Naive clients have no such promise.
        """
        scene = self._scene
        bus = await scene.load.connect()
        there: Counter[tuple[str, int, int]] = Counter()
        for topic in {report.plan.topic for report in reports}:
            async for record in bus.replay(topic, linearizable=True):
                there[id_of(record.value)] += 1
        acked = [(r.plan.name, stored.client, stored.number) for r in reports for stored in r.stored]
        lost = [record for record in acked if record not in there]
        twice = [record for record, count in there.items() if count > 1]
        scene.facts["crowd_acked"] = len(acked)
        scene.require(bool(acked), "crowd-is-served", "nothing of any crowd was acknowledged")
        scene.require(not lost, "lost-record", f"{len(lost)} acknowledged records of crowds: {lost[:3]}")
        if once:
            scene.require(not twice, "duplicated-record", f"{len(twice)} records of crowds: {twice[:3]}")


def rate_of(reports: Sequence[Report]) -> float:
    """How many records were stored in a second, while all of these crowds published; see ``steady_acks``."""
    begun, ended = steady_time(reports)
    count = sum(begun <= stored.ended < ended for report in reports for stored in report.stored)
    return count / (ended - begun) if ended > begun else 0.0


def steady_acks(reports: Sequence[Report]) -> list[tuple[float, float]]:
    """Times (begun, ended) of what was published while all of these crowds did.

    The beginning is left out, in which clients find the leader and brokers how much they can take.
    """
    begun, ended = steady_time(reports)
    return [
        (stored.begun, stored.ended)
        for report in reports
        for stored in report.stored
        if begun <= stored.begun < ended
    ]


def steady_time(reports: Sequence[Report]) -> tuple[float, float]:
    """From when to when all of these crowds published, without the beginning; of the monotonic clock."""
    starts = [min((stored.begun for stored in report.stored), default=0.0) for report in reports]
    if not all(starts):
        return 0.0, 0.0
    ends = [start + report.plan.seconds for start, report in zip(starts, reports, strict=True)]
    return max(starts) + _WARM_UP_S, min(ends)


def latency_ms(acks: Sequence[tuple[float, float]], share: float = 0.99) -> float:
    """The milliseconds within which this share of (begun, ended) publishes was acknowledged."""
    return quantile([(ended - begun) * 1e3 for begun, ended in acks], share)


def _tail(name: str) -> str:
    with open(name, encoding="utf-8", errors="replace") as log:
        return "".join(log.readlines()[-15:])
