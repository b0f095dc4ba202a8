"""Defines the drill ``bad-night``, in which an operator meets a group that has failed all night."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, ClassVar

from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.night import loop_times
from holdfast.chaos.drills.night.figures import Figures
from holdfast.chaos.drills.night.groups import SPARE_RECORDS, Group, night_of, running_group
from holdfast.chaos.drills.night.ledger import Kind, Stage
from holdfast.chaos.drills.night.morning import ELECTIONS, Morning
from holdfast.chaos.drills.night.observers import observing
from holdfast.chaos.drills.night.options import read_options
from holdfast.chaos.drills.night.verdict import judge
from holdfast.chaos.drills.procedure import operating
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.drills.variables import read_release
from holdfast.chaos.ports import free_ports
from holdfast.chaos.security import Security
from holdfast.cluster.levels import LATEST

_JOB_INTERVAL_SECONDS = 0.2


class BadNight(Drill):
    name = "bad-night"
    summary = (
        "a large group fails all night; an operator looks, deploys, changes the leader and retries it all"
    )
    needs = frozenset({"local"})
    settings: ClassVar[Mapping[str, str]] = {"HOLDFAST_TELEMETRY_ENABLED": "true"}
    plan = LoadPlan(singles=1, single_rate=5.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = None

    def __init__(self) -> None:
        self._options = read_options(os.environ)
        self._release: Path | None = None
        #: The address of each broker's metrics, and the file with the steps of its loop.
        self._metrics: dict[str, str] = {}
        self._loop_times: dict[str, Path] = {}
        #: The records that have broken each promise, in all groups.
        self._broken: Counter[str] = Counter()

    def unable(self, target: Target) -> str:
        if Security.shared():
            return "the drill cannot sign in to the console of a secure cluster"
        return super().unable(target)

    def find_releases(self) -> None:
        self._release = read_release(os.environ, "DRILL_CLIENTS_OF")

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        assert isinstance(target, LocalTarget)
        for node, port in zip(target.nodes, free_ports(len(target.nodes)), strict=True):
            self._metrics[node] = f"127.0.0.1:{port}"
            self._loop_times[node] = target.directory / f"{node}.steps"
            broker = target.broker(node)
            broker.module = loop_times.__name__
            broker.env |= {
                **self.settings,
                "HOLDFAST_TELEMETRY_PROMETHEUS": self._metrics[node],
                loop_times.FILE_VARIABLE: str(self._loop_times[node]),
            }
        yield

    async def run(self, scene: Scene) -> None:
        await scene.until_level(LATEST)
        terms = len(scene.led_terms)
        async with operating(scene) as operator, running_group(scene, "mail", 4, 0, self._release) as mail:
            morning = Morning(scene, await scene.load.connect(), operator)
            is_over = asyncio.Event()
            await mail.start_worker()
            try:
                async with _beside(_publish_jobs(mail, is_over)) as jobs:
                    await self._rehearse(scene, morning)
                    await self._play(scene, morning)
                    is_over.set()
                    await jobs
                await mail.until_stored(Stage.NIGHT)
                await self._finish(scene, mail)
            finally:
                # The figures of the finished phases help to explain a failure.
                steps = {node: loop_times.read_steps(path) for node, path in self._loop_times.items()}
                figures = Figures(morning.phases, steps)
                for line in figures.table():
                    scene.say(line)
        needless = len(scene.led_terms) - terms - ELECTIONS
        scene.require(needless == 0, "needless-election", f"the terms {sorted(scene.led_terms)} had leaders")
        scene.facts |= {
            "records": self._options.records,
            "jobs": len(mail.kinds),
            "longest_step_s": f"{max(map(figures.longest_step, morning.phases)):.3f}",
            "load_s": f"{max(figures.seconds('lead'), figures.seconds('kill')):.2f}",
            "needless_elections": needless,
            "repeated_jobs": self._broken["repeated-job"],
            "extra_attempts": self._broken["extra-attempt"],
            "restore_us": round(1e6 * figures.per_record("restore")),
            "restore_ratio": f"{figures.per_record('restore') / figures.per_record('tenth-restore'):.2f}",
            "observers_share": f"{figures.share('watched') - figures.share('unwatched'):.1%}",
        }

    async def _rehearse(self, scene: Scene, morning: Morning) -> None:
        """Let a group of a tenth of the size fail, and mend it, to compare the cost of each record."""
        night = night_of(self._options.records // 10)
        async with running_group(
            scene, "refunds", self._options.partitions, len(night), self._release
        ) as group:
            async with morning.phase("tenth-night"):
                await group.fail(night)
                await group.start_worker()
            for stage in (Stage.RESTORE, Stage.RETRY, Stage.REDRIVE):
                await morning.mend(group, stage, "tenth-")
            await self._finish(scene, group)

    async def _play(self, scene: Scene, morning: Morning) -> None:
        """Let the large group fail, and take the operator through the morning."""
        options, night = self._options, night_of(self._options.records)
        async with running_group(scene, "billing", options.partitions, len(night), self._release) as group:
            async with morning.phase("night"):
                await group.fail(night)
            async with morning.phase("first-worker"):
                await group.start_worker()
            async with morning.phase("unwatched"):
                await scene.settle(options.watch_seconds / 3)
            async with observing(scene, self._metrics) as observers:
                async with morning.phase("reports"):
                    bystander = await morning.let_fall_behind("receipts")
                    await morning.check_reports(observers, [group.totals(Stage.MORNING), bystander])
                async with _beside(observers.keep_open(["/", f"/groups/{group.name}"])):
                    async with morning.phase("watched"):
                        await scene.settle(options.watch_seconds)
                    await morning.disturb(group)
                    await morning.seek_and_undo(group)
                    async with morning.phase("reports-again"):
                        await morning.check_reports(observers, [group.totals(Stage.MORNING), bystander])
                    for stage in (Stage.RESTORE, Stage.RETRY, Stage.REDRIVE):
                        await morning.mend(group, stage)
                    async with morning.phase("reports-at-end"):
                        await morning.check_reports(observers, [group.totals(Stage.REDRIVE), bystander])
            await self._finish(scene, group)

    async def _finish(self, scene: Scene, group: Group) -> None:
        """Stop a group's worker, and judge the calls of the group's records."""
        await group.stop_worker()
        found = await asyncio.to_thread(judge, group.kinds, group.ledger)
        self._broken += found.counts
        for promise, count in found.counts.items():
            scene.require(False, promise, f"{count:,} in {group.name}; {found.examples[promise]}")
        died = group.workers.died
        scene.require(not died, "workers-survive", f"see {group.workers.log_name}: {died}")


async def _publish_jobs(group: Group, is_over: asyncio.Event) -> None:
    """Publish healthy jobs, so that some of them run at every moment."""
    while not is_over.is_set() and len(group.kinds) < SPARE_RECORDS:
        await group.publish([Kind.JOB])
        await asyncio.sleep(_JOB_INTERVAL_SECONDS)


@asynccontextmanager
async def _beside(work: Coroutine[Any, Any, None]) -> AsyncIterator[asyncio.Task[None]]:
    """Run a task beside a block. Cancel the task when the block ends, and raise the task's error."""
    task = asyncio.create_task(work)
    try:
        yield task
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
