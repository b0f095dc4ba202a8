"""The drill ``overload``: ten times the load that fits."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from statistics import fmean
from typing import Literal

from holdfast.chaos.crowd.plan import Plan, Report
from holdfast.chaos.drills.critical_probe import CriticalProbe
from holdfast.chaos.drills.crowds import Crowds, latency_ms, rate_of, steady_acks, steady_time
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.page_cache import bounded_page_cache
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.under_load import UnderLoad, watched
from holdfast.cluster.engine import EngineSettings
from holdfast.rpc.settings import Limits

_MIB = 1 << 20
_PRIORITIES = ("normal", "bulk")
#: Clients of each priority, and the bytes of a record.
_CLIENTS, _BYTES = 30, 4_000
#: Records of each client that wait for their answer: as many as fit, and ten times that.
_FITS, _TOO_MANY = 20, 200
_FITTING_SECONDS, _SECONDS = 6.0, 8.0
#: Both loads whose throughputs are compared run so often, in turn: a single pair differs by a quarter with
#: the speed of a shared machine.
_ROUNDS = 4
#: Of both loads whose latencies are compared. In 8 s a slow machine's slowest hundredth is a single publish.
_CALM_SECONDS = 20.0
#: The load to compare latencies with, as a share of that throughput. Its publishes are as large as those of
#: the flood: 200 records take longer than 20, whatever the load.
_CALM = 0.7
#: By how much a broker's memory may exceed what its settings allow.
_SLACK = 1.5
#: All critical records are acknowledged within the second time, and 99 % of them within the first, once the
#: flood has gone on for a moment: it begins with all its publishes at once.
_CRITICAL_MS, _CRITICAL_MOST_MS = 1_000, 5_000
#: Of the throughput of a load that fits, this share is left when ten times as much is sent.
_LEFT = 0.9
#: The slowest hundredth of admitted publishes takes at most so many times as long as with the calm load.
_SLOWER = 3.0
_GROUPS_BEHIND = 20


class Overload(UnderLoad):
    name = "overload"
    summary = (
        "ten times the load that fits, normal and bulk records; throughput holds, and critical records pass"
    )
    limit_seconds = 480.0

    async def press(self, scene: Scene, crowds: Crowds, gauges: Gauges) -> None:
        bus = await scene.load.connect()
        # From here on the usual load is what must go on.
        await bus.update_topic(scene.load.plan.topic, priority="critical")
        for priority in _PRIORITIES:
            await bus.create_topic(f"crowd-{priority}", partitions=4, priority=priority)
        idle = max(scene.target.memory(node) for node in scene.target.nodes) / _MIB
        probe = CriticalProbe(scene)
        async with watched(gauges), probe.running():
            async with bounded_page_cache(scene.target):
                everything = await _flood(scene, crowds, gauges)
            await _catch_up(scene, crowds)
        _check_probe(scene, gauges, probe)
        gauges.check_memory(idle + _SLACK * _allowed_bytes(len(_PRIORITIES) * _CLIENTS) / _MIB)
        gauges.check_answers()
        gauges.check_elections()
        await crowds.judge(everything)


async def _flood(scene: Scene, crowds: Crowds, gauges: Gauges) -> list[Report]:
    """Compare loads that fit with ten times as much, and return the reports of all crowds."""
    fitting = await crowds.run(*_plans(scene, "fitting", _FITS, _FITTING_SECONDS))
    few = [await _run_few(scene, crowds, "few")]
    rate = _CALM * max(rate_of(fitting), rate_of(few[0])) / (len(_PRIORITIES) * _CLIENTS)
    # What waits in a client has not been admitted: crowds whose latencies are compared let nothing wait.
    calm = await crowds.run(*_plans(scene, "calm", _TOO_MANY, _CALM_SECONDS, rate=rate, when_refused="fail"))
    began = scene.now()
    with scene.fault("overload", "brokers", "ten times what fits", recovers=False):
        reports = await crowds.run(*_plans(scene, "flood", _TOO_MANY, _SECONDS))
        admitted = await crowds.run(*_plans(scene, "admitted", _TOO_MANY, _CALM_SECONDS, when_refused="fail"))
    floods = [reports]
    for number in range(2, _ROUNDS + 1):
        few.append(await _run_few(scene, crowds, f"few{number}"))
        with scene.fault("overload", "brokers", "ten times what fits", recovers=False):
            floods.append(await crowds.run(*_plans(scene, f"flood{number}", _TOO_MANY, _SECONDS)))
    everything = list(chain(fitting, calm, admitted, *few, *floods))
    crowds.plot(everything)
    critical = [ack for ack in scene.load.acks if ack[0] >= began]
    begun, ended = (moment - crowds.zero() for moment in steady_time(reports))
    _check_critical(scene, gauges, critical, [ack for ack in critical if begun <= ack[0] < ended])
    _check_throughput(scene, gauges, max(rate_of(fitting), fmean(map(rate_of, few))), floods)
    _check_latency(scene, gauges, calm, admitted)
    _check_order(scene, *reports)
    return everything


async def _run_few(scene: Scene, crowds: Crowds, name: str) -> list[Report]:
    """Run a load that fits, in the flood's large publishes: the flood has ten times these clients."""
    return await crowds.run(*_plans(scene, name, _TOO_MANY, _FITTING_SECONDS, clients=_CLIENTS // 10))


async def _catch_up(scene: Scene, crowds: Crowds) -> None:
    """Have new groups read the flood's records as fast as they can."""
    plan = Plan(
        name="behind",
        endpoints=list(scene.target.endpoints.values()),
        topic="crowd-normal",
        clients=_GROUPS_BEHIND,
        groups=_GROUPS_BEHIND,
        under_way=0,
        seconds=_SECONDS,
    )
    with scene.fault("backlog", "brokers", f"{_GROUPS_BEHIND} groups catch up", recovers=False):
        (report,) = await crowds.run(plan)
    scene.facts["caught_up"] = report.received
    scene.require(report.received > 0, "groups-catch-up", "no record of the backlog was delivered")


def _check_probe(scene: Scene, gauges: Gauges, probe: CriticalProbe) -> None:
    for name, times in (("delivery", probe.deliveries), ("transaction", probe.transactions)):
        slow, slowest = latency_ms(times), latency_ms(times, 1.0)
        scene.facts |= {f"{name}_p99_ms": round(slow), f"{name}_most_ms": round(slowest)}
        scene.require(
            bool(times) and slowest <= _CRITICAL_MOST_MS,
            f"critical-{name}-goes-on",
            f"the slowest of {len(times)} took {slowest:.0f} ms; {gauges.others()}",
        )


def _allowed_bytes(streams: int) -> int:
    """What a broker may hold by default: of publishes, of streams that it has not read, of the log's end."""
    limits = Limits()
    bounds = limits.max_inflight_bytes + limits.max_queued_bytes + streams * limits.read_ahead_bytes
    return bounds + EngineSettings().cache_bytes


def _plans(
    scene: Scene,
    name: str,
    under_way: int,
    seconds: float,
    *,
    clients: int = _CLIENTS,
    rate: float = 0.0,
    when_refused: Literal["wait", "fail"] = "wait",
) -> list[Plan]:
    return [
        Plan(
            name=f"{name}-{priority}",
            endpoints=list(scene.target.endpoints.values()),
            topic=f"crowd-{priority}",
            clients=clients,
            under_way=1,
            together=under_way,
            value_bytes=_BYTES,
            rate=rate,
            seconds=seconds,
            when_refused=when_refused,
            warm=True,
        )
        for priority in _PRIORITIES
    ]


def _check_critical(
    scene: Scene, gauges: Gauges, acks: Sequence[tuple[float, float]], steady: Sequence[tuple[float, float]]
) -> None:
    slow, slowest = latency_ms(steady), latency_ms(acks, 1.0)
    scene.facts |= {"critical_p99_ms": round(slow), "critical_most_ms": round(slowest)}
    scene.require(
        bool(steady) and slow <= _CRITICAL_MS and slowest <= _CRITICAL_MOST_MS,
        "critical-records-go-on",
        f"99 % of {len(steady)} within {slow:.0f} ms, all within {slowest:.0f} ms; {gauges.others()}",
    )


def _check_throughput(scene: Scene, gauges: Gauges, best: float, floods: Sequence[Sequence[Report]]) -> None:
    rate = fmean(map(rate_of, floods))
    refusals = sum(report.refusals for report in chain(*floods))
    scene.facts |= {"fitting_per_s": round(best), "overload_per_s": round(rate), "refusals": refusals}
    scene.require(refusals > 0, "load-does-not-fit", "no publish was refused: the load has to grow")
    scene.require(
        rate >= _LEFT * best,
        "throughput-is-kept",
        f"{rate:.0f} records/s were stored, and {best:.0f} with a load that fits; {gauges.others()}",
    )


def _check_latency(scene: Scene, gauges: Gauges, calm: Sequence[Report], admitted: Sequence[Report]) -> None:
    before, after = latency_ms(steady_acks(calm)), latency_ms(steady_acks(admitted))
    scene.facts["calm_per_s"] = round(rate_of(calm))
    scene.facts |= {"calm_p99_ms": round(before), "admitted_p99_ms": round(after)}
    scene.require(
        after <= _SLOWER * before,
        "admitted-publishes-are-fast",
        f"99 % within {after:.0f} ms, and {before:.0f} ms with a load that fits; {gauges.others()}",
    )


def _check_order(scene: Scene, normal: Report, bulk: Report) -> None:
    """Require that bulk records made way, for as long as both crowds published."""
    since = max(report.stored[0].begun if report.stored else 0.0 for report in (normal, bulk))
    counts = [
        sum(since <= stored.ended < since + _SECONDS / 2 for stored in report.stored)
        for report in (normal, bulk)
    ]
    scene.facts |= dict(zip(_PRIORITIES, counts, strict=True))
    scene.require(
        counts[1] <= counts[0] / 2,
        "bulk-makes-way",
        f"{counts[1]} bulk records were stored in the time of {counts[0]} normal ones",
    )
