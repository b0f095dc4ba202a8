"""The load, which runs in a pod: the drills' publishers and members, and a handler.

The program is the pod's main process, and answers the questions of ``questions.py`` until the pod is deleted.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

import msgspec

import holdfast
from holdfast.chaos.checker import Tally, judge
from holdfast.chaos.checker.history import History, Outcome, Publish
from holdfast.chaos.drills.load import Load, LoadPlan
from holdfast.chaos.drills.rest import read_replicas
from holdfast.chaos.kubernetes import questions

#: This is longer than a publisher keeps trying.
_CATCH_UP_SECONDS = 90.0


class Pauses(msgspec.Struct, frozen=True):
    """What the clients noticed of one step.

    Attributes:
        failed: the publishes that were not acknowledged.
        publish: the longest time from a publish to its answer, in seconds.
        handler: the longest time from a publish to the handler's call, in seconds.
    """

    published: int
    failed: int
    publish: float
    handler: float


class Verdict(msgspec.Struct, frozen=True):
    """What became of all records."""

    tally: Tally
    violations: list[str]


def measure(publishes: list[Publish], handled: dict[str, float], now: float) -> Pauses:
    """Find the longest pauses. A record that still waits has waited until now."""
    acked = [each for each in publishes if each.outcome is Outcome.OK]
    return Pauses(
        published=len(publishes),
        failed=len(publishes) - len(acked),
        publish=max(((each.ended or now) - each.started for each in publishes), default=0.0),
        handler=max((handled.get(each.value, now) - each.started for each in acked), default=0.0),
    )


class Clients:
    """Publishes and consumes through the Services, as an application does."""

    def __init__(self, rate: float) -> None:
        plan = LoadPlan(singles=2, single_rate=rate / 2, bursts=0, impatient=0, members=1, replayers=0)
        services = {name: f"{name}:7450" for name in ("holdfast", "holdfast-brokers")}
        self._load = Load(services, History(), plan, discover=True)
        self._handled: dict[str, float] = {}
        self._reported = 0

    async def run(self) -> None:
        """Run the load, and answer questions."""
        load = self._load
        try:
            await load.start()
            worker = await load.connect()

            @worker.subscriber(load.topic, group="handlers", ordering="key", start="earliest")
            async def handle(value: str) -> None:
                self._handled.setdefault(value, load.now())

            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(worker.run(signals=False))
                await _until(lambda: bool(self._handled))
                while True:
                    name = await questions.next_question()
                    found = await (self._verdict(worker) if name == questions.VERDICT else self._pauses())
                    questions.answer(name, found)
        finally:
            await load.close()

    async def _pauses(self) -> Pauses:
        publishes = self._publishes()[self._reported :]
        self._reported += len(publishes)
        await _until(lambda: all(each.ended for each in publishes) and not self._unhandled(publishes))
        return measure(publishes, self._handled, self._load.now())

    async def _verdict(self, bus: holdfast.Client) -> Verdict:
        await self._load.stop_publishing()
        load, publishes = self._load, self._publishes()
        await _until(lambda: not load.behind() and not self._unhandled(publishes))
        brokers = {member.node_id: member.client_address for member in (await bus.status()).members}
        await read_replicas(brokers, load.topic, load.history)
        found, tally = judge(load.history)
        violations = [str(each) for each in found]
        if behind := load.behind():
            violations.append(f"the group has not reached the end: (partition, at, end) {behind}")
        if unhandled := self._unhandled(publishes):
            violations.append(f"the handler never got {unhandled} acknowledged records")
        return Verdict(tally, violations)

    def _publishes(self) -> list[Publish]:
        return [event for event in self._load.history.events if isinstance(event, Publish)]

    def _unhandled(self, publishes: list[Publish]) -> int:
        return sum(each.outcome is Outcome.OK and each.value not in self._handled for each in publishes)


async def _until(holds: Callable[[], bool]) -> None:
    """Wait for a condition, but not for ever. The caller reports what is still missing."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _CATCH_UP_SECONDS
    while not holds() and loop.time() < deadline:
        await asyncio.sleep(0.1)


async def _main(rate: float) -> None:
    await Clients(rate).run()


if __name__ == "__main__":
    asyncio.run(_main(float(sys.argv[1])))
