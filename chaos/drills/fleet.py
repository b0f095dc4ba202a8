"""Runs the drill ``fleet``. ``chaos/drills.md`` explains its steps and its variables."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from typing import NamedTuple

from holdfast.chaos import disk
from holdfast.chaos.checker.history import Violation
from holdfast.chaos.drills.curves import Curve
from holdfast.chaos.drills.fleet_outage import outage
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.processors import ProcessorClock
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.drills.variables import read_number, read_release, read_steps
from holdfast.chaos.drills.volumes import move_to_volumes
from holdfast.chaos.fleet.capacity import Trial, find_capacity, try_rate
from holdfast.chaos.fleet.control import Fleet, running_fleet
from holdfast.chaos.fleet.judge import LAG_SECONDS, judge, judge_elections, repeats
from holdfast.chaos.fleet.ledger import Ledger
from holdfast.chaos.fleet.old_keys import count_forgotten, store_keys
from holdfast.chaos.fleet.on_holdfast import create_topics
from holdfast.chaos.fleet.recovery import drain, recovery_seconds
from holdfast.chaos.fleet.shape import Shape
from holdfast.cluster.levels import LATEST
from holdfast.errors import DeadlineExceededError

_TRIAL_SECONDS = 4.0
_PRECISION = 1.2
_GRACE_SECONDS = 2.0
#: The fleet runs undisturbed for this long before the first step, and after each step.
_CALM_SECONDS = 1.5
#: The report shows this many violations of each kind.
_EXAMPLES = 5


async def _deploy(scene: Scene, fleet: Fleet) -> None:
    with scene.fault("deploy", "workers", "a quarter at a time", recovers=False):
        await fleet.deploy(_GRACE_SECONDS)


async def _restart(scene: Scene, fleet: Fleet) -> None:
    target = scene.target
    for node in [*await target.followers(), await target.leader()]:
        with scene.fault("restart", node, "SIGTERM, then started again"):
            await target.stop(node)
            await _bring_back(scene, node)


async def _kill(scene: Scene, fleet: Fleet) -> None:
    leader = await scene.target.leader()
    with scene.fault("kill", leader, "the leader, kill -9"):
        await scene.target.kill(leader)
        await fleet.catch_up()
        await _bring_back(scene, leader)


async def _freeze(scene: Scene, fleet: Fleet) -> None:
    leader = await scene.target.leader()
    with scene.fault("pause", leader, "the leader, SIGSTOP"):
        await scene.target.pause(leader)
        # The fleet must recover while the old leader is frozen, with the events that are due from now on.
        await scene.until_acked()
        await scene.settle(_CALM_SECONDS)
        await fleet.catch_up()
        await scene.target.resume(leader)
        await _bring_back(scene, leader)


async def _bring_back(scene: Scene, node: str) -> None:
    """Start a broker unless it runs, and wait until it has caught up."""
    await scene.target.start(node)
    await scene.target.until_serving(node)
    await scene.until_applied(node, await scene.commit_index())


class _Step(NamedTuple):
    """Holds what a step does, and the number of elections that it needs."""

    run: Callable[[Scene, Fleet], Awaitable[None]]
    elections: int


STEPS = {
    "deploy": _Step(_deploy, 0),
    "restart": _Step(_restart, 1),
    "kill": _Step(_kill, 1),
    "freeze": _Step(_freeze, 1),
    "outage": _Step(outage, 1),
}


class FleetDrill(Drill):
    name = "fleet"
    summary = "600 members of 200 groups go through a deploy, three kinds of changes of leader, and an outage"
    needs = frozenset({"local"})
    plan = LoadPlan(singles=1, single_rate=2.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = None

    def __init__(self) -> None:
        number = partial(read_number, os.environ)
        self._shape = read_shape()
        self._rate = number("DRILL_RATE", 0, 0)
        self._iops, self._keys = number("DRILL_IOPS", 0, 0), number("DRILL_KEYS", 0, 0)
        self._steps = read_steps(os.environ, STEPS)
        #: The start and the end of each step so far, by the monotonic clock.
        self._periods: dict[str, tuple[float, float]] = {}

    def unable(self, target: Target) -> str:
        return super().unable(target) or (disk.missing() if self._iops else "") or ""

    def find_releases(self) -> None:
        self._brokers_of = read_release(os.environ, "DRILL_BROKERS_OF")
        self._clients_of = read_release(os.environ, "DRILL_CLIENTS_OF")

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        assert isinstance(target, LocalTarget)
        for node in target.nodes:
            target.broker(node).release = self._brokers_of
        # The volumes stay mounted until the brokers have ended.
        with ExitStack() as self._mounted:
            yield

    async def run(self, scene: Scene) -> None:
        target, shape = scene.target, self._shape
        if self._brokers_of is None:
            await scene.until_level(LATEST)
        bus = await scene.load.connect()
        await create_topics(bus, shape)
        # The keys come first, because the machine's own disk takes them far sooner than a volume.
        old_keys = await store_keys(bus, shape, self._keys, scene.say) if self._keys else {}
        volumes = await move_to_volumes(scene, self._iops, self._mounted) if self._iops else []
        endpoints, seed = list(target.endpoints.values()), scene.load.seed
        clock = ProcessorClock([*map(target.pid, target.nodes), *(each.pid for each in volumes)])
        async with running_fleet(
            shape,
            endpoints,
            scene.directory,
            seed=seed,
            releases=[self._clients_of],
            has_keys=bool(self._keys),
        ) as fleet:
            scene.say(f"the fleet runs: {shape}")
            scene.facts["rate"] = rate = self._rate or round(await _measure_capacity(scene, fleet) / 2)
            # The search has overloaded the machine on purpose, so its starved workers were not healthy.
            fleet.forget()
            for part in (partial(self._go_through_steps, scene, fleet, rate), fleet.finish):
                try:
                    await part()
                except DeadlineExceededError as error:  # The judge then names the events that are left.
                    scene.require(False, "fleet-recovers", str(error))
            self._report(scene, fleet.ledger)
            brokers = filter(None, map(target.pid, target.nodes))
            others = clock.others([*fleet.pids, *brokers, *(each.pid for each in volumes)])
            scene.facts["others_cpu"] = f"{others:.0%}"
        if old_keys:
            forgotten = await count_forgotten(bus, old_keys)
            scene.require(
                not forgotten, "old-keys-stay", f"{forgotten} topics have forgotten their oldest key"
            )
            scene.facts["old_keys"] = self._keys
        if states := [each.state() for each in volumes]:
            scene.facts["write_requests"] = max(each["write_requests"] for each in states)
            scene.facts["volume_wait_ms"] = round(1e3 * max(each["longest_wait"] for each in states))

    async def _go_through_steps(self, scene: Scene, fleet: Fleet, rate: float) -> None:
        scene.say(f"{rate} events a second from now on")
        await fleet.start_jobs()
        await fleet.set_rate(rate)
        before = known = set(scene.led_terms)
        await scene.settle(_CALM_SECONDS)
        await fleet.catch_up()
        for name in self._steps:
            began = time.monotonic()
            await STEPS[name].run(scene, fleet)
            await drain(fleet.catch_up)
            await scene.settle(_CALM_SECONDS)
            self._periods[name] = began, time.monotonic()
            scene.say(f"{name}: the fleet has caught up")
            terms, known = scene.led_terms - known, set(scene.led_terms)
            scene.violations += judge_elections(name, STEPS[name].elections, terms)
        scene.facts["elections"] = len(known - before)

    def _report(self, scene: Scene, ledger: Ledger) -> None:
        """Add the verdict, the figures and the plots to the scene."""
        zero = time.monotonic() - scene.now()
        kinds = add_examples(scene, judge(ledger))
        # A fault that meets no running job cannot show that jobs survive it.
        jobs = [ledger.jobs_running(fault.at + zero) for fault, _ in scene.load.faults]
        scene.require(all(jobs), "jobs-are-running", f"the faults met these numbers of running jobs: {jobs}")
        repeated = [later.event for _, later in repeats(ledger)]
        scene.facts |= {
            "events": len(ledger.events),
            "events_lost": kinds["lost-event"],
            "reordered": kinds["reordered-event"],
            "repeated_calls": len(repeated),
            "repeated_jobs": sum(bool(event.job_seconds) for event in repeated),
            "running_jobs": min(jobs, default=0),
        }
        for name, (began, ended) in self._periods.items():
            delays = ledger.delays(began, ended)
            scene.facts[f"{name}_delay_s"] = round(max((s for _, s in delays), default=0), 1)
            scene.facts[f"{name}_recovery_s"] = round(recovery_seconds(delays, began), 1)
        scene.facts["client_lag_s"] = round(ledger.longest_lag(), 2)
        delays = sorted((due - zero, seconds) for due, seconds in ledger.delays())
        lags = sorted((lag.at - zero, lag.seconds) for lag in ledger.lags)
        scene.curves.append(Curve("from an event's due time to its first call, s", {"delay": delays}))
        scene.curves.append(Curve("lag of the clients' event loops, s", {"lag": lags}, bound=LAG_SECONDS))


def read_shape(fewest_publishers: int = 1) -> Shape:
    """Return the size of the fleet that the environment asks for."""
    number, usual = partial(read_number, os.environ), Shape()
    return Shape(
        topics=number("DRILL_TOPICS", usual.topics, 2),
        groups=number("DRILL_GROUPS", usual.groups, 2),
        members=number("DRILL_MEMBERS", usual.members, 2),
        publishers=number("DRILL_PUBLISHERS", usual.publishers, fewest_publishers),
    )


def add_examples(scene: Scene, violations: Iterable[Violation]) -> Counter[str]:
    """Add the first violations of each kind to the scene, in the scene's time, and count all of them."""
    zero = time.monotonic() - scene.now()
    kinds: Counter[str] = Counter()
    for found in violations:
        kinds[found.promise] += 1
        if kinds[found.promise] <= _EXAMPLES:
            at = found.at - zero
            scene.violations.append(Violation(found.promise, f"at {at:.2f} s, {found.detail}", at))
    return kinds


async def _measure_capacity(scene: Scene, fleet: Fleet) -> float:
    async def attempt(rate: float) -> Trial:
        trial = await try_rate(fleet, rate, _TRIAL_SECONDS)
        scene.say(str(trial))
        return trial

    await fleet.start_jobs()
    best = await find_capacity(attempt, _PRECISION)
    await fleet.finish()
    return best.rate
