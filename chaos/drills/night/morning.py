"""Takes an operator through the steps of the drill ``bad-night``."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager

from holdfast import Client, GroupDefinition
from holdfast.chaos.drills.night import totals
from holdfast.chaos.drills.night.figures import Phase
from holdfast.chaos.drills.night.groups import Group
from holdfast.chaos.drills.night.ledger import Kind, Stage
from holdfast.chaos.drills.night.observers import Observers
from holdfast.chaos.drills.night.totals import Totals
from holdfast.chaos.drills.procedure import STALL_SECONDS, Operator
from holdfast.chaos.drills.scene import Scene
from holdfast.errors import FailedPreconditionError

#: The drill asks for so many elections.
ELECTIONS = 2
#: A report has this long to show the true totals, which is the time of two scrapes.
_REPORT_SECONDS = 30.0
_HELD_JOBS = 8
_FLAPPING_RECORDS = 4
#: A command for all records may take this long.
_COMMAND_SECONDS = 3600.0
#: For each stage, the name of its phase, its command, and the field in which that command prints its count.
_REMEDIES = {
    Stage.RESTORE: ("restore", "group restore {group} --all", "restored"),
    Stage.RETRY: ("retry", "group retry {group} --all", "retried"),
    Stage.REDRIVE: ("redrive", "dead-letter redrive {dead} --rate 100000/s --yes", "redriven"),
}


class Morning:
    """Takes the operator's steps, and notes when each of them ran.

    Attributes:
        phases: the phases that have ended, by name.
    """

    def __init__(self, scene: Scene, bus: Client, operator: Operator) -> None:
        self.phases: dict[str, Phase] = {}
        self._scene, self._bus, self._operator = scene, bus, operator

    @asynccontextmanager
    async def phase(self, name: str, records: int = 0) -> AsyncIterator[str]:
        """Note a block as a phase, and give it the broker that leads at its start."""
        target = self._scene.target
        leader = await target.leader(STALL_SECONDS)
        began = time.monotonic()
        with self._scene.fault(name, leader, recovers=name in ("lead", "kill")):
            yield leader
        ended = time.monotonic()
        self.phases[name] = Phase(began, ended, (leader, await target.leader(STALL_SECONDS)), records)

    async def let_fall_behind(self, name: str) -> Totals:
        """Create a small group without a worker, whose first record is parked. Return its totals."""
        bus, lag = self._bus, 700
        await bus.create_topic(name, partitions=1)
        await bus.create_group(name, GroupDefinition(topics=name, ordering="key"))
        await bus.publish(name, b"", key="first")
        async with bus.join(name) as member:
            await member.park(await anext(aiter(member)), error="the address is unknown")
        await bus.publish_many(name, [b""] * (lag - 1))
        return Totals(name, lag, retrying=1, parked=1)

    async def check_reports(self, observers: Observers, groups: Sequence[Totals]) -> None:
        """Require that each report shows the true totals of these groups."""

        async def metrics() -> Iterable[str]:
            return totals.in_metrics(await observers.scrape(await self._scene.target.leader()), groups)

        async def doctor() -> Iterable[str]:
            status, output = await self._operator.run_once("doctor --json")
            return totals.in_doctor(output, groups) if output else [f"it has failed with status {status}"]

        async def describe() -> Iterable[str]:
            status, output = await self._operator.run_once(f"group describe {groups[0].group} --json")
            return (
                [f"it has failed with status {status}"]
                if status
                else totals.in_description(output, groups[0])
            )

        async def overview() -> Iterable[str]:
            return totals.in_overview(await observers.page("/"), groups)

        async def group_page() -> Iterable[str]:
            return totals.in_group_page(await observers.page(f"/groups/{groups[0].group}"), groups[0])

        for report in (metrics, doctor, describe, overview, group_page):
            await self._until_true(report)

    async def _until_true(self, report: Callable[[], Awaitable[Iterable[str]]]) -> None:
        name, began = report.__name__.replace("_", " "), time.monotonic()
        while True:
            is_last = time.monotonic() > began + _REPORT_SECONDS
            wrong = "; ".join(await report())
            if is_last or not wrong:
                break
            await asyncio.sleep(1.0)
        self._scene.require(not wrong, "totals-are-true", f"{name}: {wrong}")
        if not wrong:
            self._scene.say(f"{name}: the totals are true after {time.monotonic() - began:.1f} s")

    async def disturb(self, group: Group) -> None:
        """Deploy, pause, resume, and change the leader twice, while a few records keep failing."""
        scene, target = self._scene, self._scene.target
        async with self.phase("deploy"):
            await group.stop_worker()
            await group.start_worker()
        async with self.phase("pause"):
            await self._command(f"group pause {group.name} --wait")
            probes = await group.publish_probes()
            await scene.settle(1.0)
            early = len(probes) - group.ledger.attempts(probes).count(0)
            scene.require(not early, "pause-holds", f"{early} records were handled during the pause")
        async with self.phase("resume"):
            await self._command(f"group resume {group.name}")
            await group.until_called(probes)
        await group.until_called(await group.publish([Kind.HELD] * _HELD_JOBS))
        await group.until_called(await group.publish([Kind.FLAPPING] * _FLAPPING_RECORDS))
        async with self.phase("lead") as leader:
            await self._command("cluster lead")
            await target.leader(STALL_SECONDS, other_than=leader)
            await group.until_called(await group.publish_probes())
        async with self.phase("kill") as leader:
            await target.kill(leader)
            await target.leader(STALL_SECONDS, other_than=leader)
            await group.until_called(await group.publish_probes())
        async with self.phase("restart"):
            await target.start(leader)
            await target.until_serving(leader, STALL_SECONDS)
            await scene.until_applied(leader, await scene.commit_index(), STALL_SECONDS)
            group.ledger.release(len(group.kinds))
            await group.until_stored(Stage.MORNING)

    async def seek_and_undo(self, group: Group) -> None:
        """Skip all of a running group's records by mistake, and undo that after it has handled new ones.

        The ledger shows at the end whether a finished or a parked record has run because of this.
        """
        async with self.phase("seek"):
            moved = await self._command(f"group seek {group.name} --to latest --yes --json")
            left = sum(each.retrying for each in (await self._bus.group(group.name)).partitions)
            self._scene.require(not left, "seek-is-whole", f"{left:,} failed records are left after the seek")
            await group.until_called(await group.publish_probes())
            await group.until_caught_up()
        async with self.phase("undo"):
            former = json.loads(moved.splitlines()[-1])["former_position"]
            await self._command(f"group seek {group.name} --to {former} --yes")
            await group.until_called(await group.publish_probes())
            await group.until_stored(Stage.MORNING)

    async def mend(self, group: Group, stage: Stage, prefix: str = "") -> None:
        """Run the command of a stage, check its count, and wait until its records are handled."""
        name, line, field = _REMEDIES[stage]
        line, due = line.format(group=group.name, dead=totals.dead_topic(group.name)), group.due_in(stage)
        async with self.phase(prefix + name, due):
            group.ledger.stage = stage
            count = json.loads((await self._command(f"{line} --json")).splitlines()[-1])[field]
            self._scene.require(count == due, "counts-are-true", f"{line} counts {count} of {due} records")
            await group.until_done(stage)

    async def _command(self, line: str) -> str:
        """Run a command once, with its default timeout, and return its output.

        Raises:
            FailedPreconditionError: the command has failed.
        """
        status, output = await self._operator.run_once(line, _COMMAND_SECONDS)
        if status:
            last_line = (await self._operator.log_tail()).strip().rpartition("\n")[2]
            raise FailedPreconditionError(f"holdfast {line} has ended with status {status}: {last_line}")
        return output
