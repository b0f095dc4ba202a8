"""Defines the drill ``cold-data``, in which old data is read and removed beside live clients."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import NamedTuple

import holdfast
from holdfast.chaos import proc, released
from holdfast.chaos.cgroups import Confinement, confined
from holdfast.chaos.drills.cold import data, probe
from holdfast.chaos.drills.cold.options import read_options
from holdfast.chaos.drills.cold.steps import STEPS, Actions
from holdfast.chaos.drills.cold.verdict import Figures, violations
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.page_cache import evict_data
from holdfast.chaos.drills.procedure import STALL_SECONDS, cluster_environment
from holdfast.chaos.drills.processors import ProcessorClock
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.chaos.drills.target import LocalTarget
from holdfast.errors import HoldfastError, UnavailableError

_SPARE_QUOTA = 256 << 20
_QUOTA_PER_KEY = 500


class _Counters(NamedTuple):
    """Holds one broker's totals."""

    read_bytes: int
    reads: int
    watchdog: int
    term: int


class ColdData(Drill):
    name = "cold-data"
    summary = "data that is larger than the memory is read and removed on slow disks, beside live clients"
    needs = frozenset({"local"})
    plan = LoadPlan(singles=1, single_rate=5.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = None

    def __init__(self) -> None:
        self._options = read_options(os.environ, STEPS)
        self.size = self._options.brokers
        self._confinements: dict[str, Confinement] = {}

    def unable(self, target: Target) -> str:
        return super().unable(target) if sys.platform == "linux" else "only Linux can evict a file's pages"

    def find_releases(self) -> None:
        if self._options.release:
            released.source(self._options.release)

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        assert isinstance(target, LocalTarget)
        self._target, options = target, self._options
        quota = 3 * options.data_bytes + _QUOTA_PER_KEY * options.keys + _SPARE_QUOTA
        with ExitStack() as stack:
            for node in target.nodes:
                made = stack.enter_context(confined(node, target.directory, options.limits, options.cgroup))
                self._confinements[node], broker = made, target.broker(node)
                broker.prefix = made.prefix()
                broker.env |= {
                    "HOLDFAST_QUOTA_BYTES": str(quota),
                    "HOLDFAST_MAINTENANCE_INTERVAL_MS": "1000",
                    # The scrub would warm the data, and its reads would count as a step's.
                    "HOLDFAST_MAINTENANCE_SCRUB_MIB_PER_S": "0",
                }
                if options.release:
                    broker.release = released.source(options.release)
            yield

    async def run(self, scene: Scene) -> None:
        options, confinement = self._options, self._confinements["n1"]
        for limit, reason in confinement.missing.items():
            scene.say(f"the brokers' {limit} has no limit ({reason}); their files are still evicted")
        scene.facts["limits"] = "+".join(confinement.groups) or "eviction-only"
        await scene.until_level(options.level)
        bus, keys = await scene.load.connect(), options.keys if "keys" in options.steps else 0
        await data.fill(bus, options.data_bytes // data.BATCH_BYTES, keys, scene.say)
        seen = []
        for name in options.steps:
            if STEPS[name].stop_follower and self.size < 3:
                scene.say(f"{name}: skipped, because it needs three brokers")
            else:
                seen.append(await self._run_step(scene, name))
        scene.require(
            any(each.read_bytes for each in seen),
            "data-is-cold",
            f"no step has read from a disk; if {scene.directory} is in memory, set TMPDIR",
        )
        scene.facts |= {
            "level": (await bus.status()).level,
            "steps": len(seen),
            "elections": sum(each.elections for each in seen),
            "watchdog": sum(each.watchdog for each in seen),
            "publish_ms": round(1e3 * max((each.publish_s for each in seen), default=0)),
            "delivery_ms": round(1e3 * max((each.delivery_s for each in seen), default=0)),
        }

    async def _run_step(self, scene: Scene, name: str) -> Figures:
        target = self._target
        await self._restart_cold(scene)
        leader = await target.leader()
        follower = next((node for node in target.nodes if node != leader), "")
        async with holdfast.connect(target.endpoints[leader], discover=False) as bus:
            actions = Actions(scene, self._options, bus, follower)
            if stop_follower := STEPS[name].stop_follower:
                await stop_follower(actions)
                await asyncio.to_thread(evict_data, target)
            programs = Programs(scene, probe.__name__, [], cluster_environment(scene))
            try:
                return await self._measure(scene, name, actions, programs)
            finally:
                await programs.end()

    async def _restart_cold(self, scene: Scene) -> None:
        """Restart all brokers without cached data. The kernel evicts no page that a process has mapped."""
        target, index = self._target, await scene.commit_index()
        for node in target.nodes:
            await scene.until_applied(node, index, STALL_SECONDS)
        await asyncio.gather(*map(target.stop, target.nodes))
        await asyncio.to_thread(evict_data, target)
        for node in target.nodes:
            if self._options.upgrades:
                target.broker(node).release = None
            await target.start(node)
        for node in target.nodes:
            await target.until_serving(node, STALL_SECONDS)
        await scene.until_acked(timeout=STALL_SECONDS)

    async def _measure(self, scene: Scene, name: str, actions: Actions, programs: Programs) -> Figures:
        target, work = self._target, None
        live = await programs.run("probe")
        assert live.stdin is not None
        assert live.stdout is not None
        await live.stdout.readline()
        before = await asyncio.to_thread(self._count)
        processors = ProcessorClock(map(target.pid, target.nodes))
        with scene.fault(name, ",".join(target.nodes), recovers=False) as fault:
            try:
                work = await STEPS[name].run(actions)
            except (HoldfastError, TimeoutError) as error:
                scene.require(False, "step-is-complete", f"{name}: {error!r}")
        seconds = scene.now() - fault.at
        live.stdin.close()
        if not (slowest := (await live.communicate())[0].split()):
            raise UnavailableError(f"the live client has failed; KEEP=1 keeps {programs.log_name}")
        if ended := [node for node in target.nodes if not target.running(node)]:
            raise UnavailableError(
                f"{ended[0]} has ended, perhaps out of memory\n{target.log_tail(ended[0])}"
            )
        after = await asyncio.to_thread(self._count)
        pairs = list(zip(before, after, strict=True))
        counts_reads = "disk" in self._confinements["n1"].groups
        seen = Figures(
            seconds=seconds,
            read_bytes=max(new.read_bytes - old.read_bytes for old, new in pairs),
            reads=max(new.reads - old.reads for old, new in pairs) if counts_reads else None,
            publish_s=float(slowest[0]),
            delivery_s=float(slowest[1]),
            elections=max(each.term for each in after) - max(each.term for each in before),
            watchdog=sum(new.watchdog - old.watchdog for old, new in pairs),
        )
        fault.detail = f"{seen} others_cpu={processors.others(map(target.pid, target.nodes)):.0%}"
        scene.say(f"{name}: {fault.detail}")
        if work is not None:
            for promise, detail in violations(seen, work, self._options.limits):
                scene.require(False, promise, f"{name}: {detail}")
        return seen

    def _count(self) -> list[_Counters]:
        found = []
        for node, confinement in self._confinements.items():
            broker = self._target.broker(node)
            status = self._target.status(node, STALL_SECONDS) if broker.running else None
            found.append(
                _Counters(
                    read_bytes=proc.read_bytes(broker.pid) if broker.running else 0,
                    reads=confinement.reads() or 0,
                    watchdog=broker.log_path.read_bytes().count(b"has been stuck for"),
                    term=0 if status is None else status.term,
                )
            )
        return found
