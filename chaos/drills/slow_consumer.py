"""slow-consumer."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import holdfast
from holdfast.chaos.crowd.plan import Plan
from holdfast.chaos.drills.crowds import Crowds
from holdfast.chaos.drills.curves import Curve
from holdfast.chaos.drills.gauges import Gauges
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.under_load import UnderLoad, watched

#: A broker may grow by this much while consumers do not read; what waits for them lies on disk.
_GROWTH_BYTES = 96 << 20
_SILENT_SECONDS = 5.0

#: Records that a group may be behind, and how many it handles in a second: more than 10 s of work.
_LIMIT = 2_000
_PACE = 200
_SECONDS = 14.0
_PRODUCERS, _UNDER_WAY = 4, 10
_TAKE = 10
_TOPIC, _GROUP = "paced", "slow"


class SlowConsumer(UnderLoad):
    name = "slow-consumer"
    summary = (
        "one reads nothing for seconds, one never acknowledges, one is slow and has producers wait for it"
    )
    # Records large enough that what a broker kept in memory for them would show.
    plan = LoadPlan(burst_rate=400.0, value_bytes=2000)

    async def press(self, scene: Scene, crowds: Crowds, gauges: Gauges) -> None:
        await _disturb_nobody(scene)
        async with watched(gauges):
            await _push_back(scene, crowds)
        gauges.check_answers()
        gauges.check_elections()


async def _disturb_nobody(scene: Scene) -> None:
    """Without a backlog limit publishers do not wait for consumers, and brokers keep nothing in memory."""
    load = scene.load
    before = {node: scene.target.memory(node) for node in scene.target.nodes}
    reading = False
    sleeper = await load.add_member("sleeper", "sleepers", reads=lambda: reading, max_in_flight=10_000)
    hoarder = await load.add_member("hoarder", "hoarders", acks=False, max_in_flight=500)
    begun = scene.now()
    with scene.fault("slow-consumer", "sleeper", "reads nothing", recovers=False):
        with scene.fault("no-acks", "hoarder", "acknowledges nothing"):
            await scene.settle(_SILENT_SECONDS)
        slowest = scene.longest_silence(begun)
        after = {node: scene.target.memory(node) for node in scene.target.nodes}
        reading = True
    for node, bytes_before in before.items():
        grown = after[node] - bytes_before
        scene.require(grown < _GROWTH_BYTES, "bounded-memory", f"{node} grew by {grown >> 20} MiB")
    scene.require(slowest < 1.0, "publishers-undisturbed", f"nothing was acknowledged for {slowest:.2f} s")
    scene.require(
        hoarder.received <= 500,
        "bounded-delivery",
        f"{hoarder.received} records without an acknowledgement",
    )
    scene.require(hoarder.received > 0, "hoarder-served", "the consumer that never acks got nothing at all")
    # The sleeper has to be given everything, from the first record on.
    await scene.until(
        lambda: not load.behind("sleepers", slack=500),
        20.0,
        "the sleeper does not catch up",
        sleeper.name,
    )


async def _push_back(scene: Scene, crowds: Crowds) -> None:
    """With a backlog limit producers come to publish as fast as the group consumes."""
    bus = await scene.load.connect()
    limit = holdfast.BacklogLimit(_GROUP, max_records=_LIMIT)
    await bus.create_topic(_TOPIC, partitions=1, backlog=[limit])
    plan = Plan(
        name="eager",
        endpoints=list(scene.target.endpoints.values()),
        topic=_TOPIC,
        clients=_PRODUCERS,
        under_way=_UNDER_WAY,
        seconds=_SECONDS,
    )
    handled: list[float] = []
    async with _reading(scene, handled):
        with scene.fault("slow-group", _GROUP, f"handles {_PACE} records a second", recovers=False):
            reports = await crowds.run(plan)
    crowds.plot(reports)
    (report,) = reports
    zero = crowds.zero()
    stored = sorted(each.ended - zero for each in report.stored)
    backlog = [
        (moment, float(number - bisect_right(handled, moment)))
        for number, moment in enumerate(stored, start=1)
    ]
    scene.curves.append(Curve("records that the slow group is behind", {_GROUP: backlog}, bound=_LIMIT))
    most = max((behind for _, behind in backlog), default=0.0)
    late = [moment for moment in stored if moment > stored[-1] - _SECONDS / 3] if stored else []
    pace = len(late) / (_SECONDS / 3)
    scene.facts |= {"most_behind": round(most), "paced_to": round(pace), "refusals": report.refusals}
    scene.require(
        most >= _LIMIT / 2,
        "backlog-is-reached",
        f"the group was {most:.0f} records behind at most: the load has to grow",
    )
    # Requests under way are stored, and a follower learns of the backlog a moment late.
    scene.require(
        most <= 1.5 * _LIMIT, "backlog-is-bounded", f"{most:.0f} records behind; the limit is {_LIMIT}"
    )
    scene.require(
        _PACE / 2 <= pace <= 1.5 * _PACE and report.refusals <= _PRODUCERS,
        "producers-are-paced",
        f"{pace:.0f} records/s in the last third of the time, and {report.refusals} refusals",
    )
    await crowds.judge(reports)


@asynccontextmanager
async def _reading(scene: Scene, handled: list[float]) -> AsyncIterator[None]:
    """A member that handles records at its pace while the block runs, and notes when."""
    bus = await scene.load.connect()

    async def read() -> None:
        async with bus.subscribe(_TOPIC, _GROUP, initial="earliest", max_in_flight=100) as records:
            while batch := await records.take(_TAKE):
                await asyncio.sleep(len(batch) / _PACE)
                for record in batch:
                    records.ack(record)
                handled.extend([scene.now()] * len(batch))

    reader = asyncio.ensure_future(read())
    try:
        yield
    finally:
        failed = reader.done()
        reader.cancel()
        (result,) = await asyncio.gather(reader, return_exceptions=True)
        if failed and isinstance(result, Exception):
            raise result
