"""requests."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from itertools import count

import holdfast
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.on_network import NetworkDrill
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.scene import Scene
from holdfast.common.feature_levels import REPLIES
from holdfast.common.tasks import cancel
from holdfast.errors import HoldfastError, RequestRejectedError, UnknownTopicError

#: The worker rejects each request whose number is a multiple of `_REJECTED_EVERY`.
_TOPIC, _REJECTED_EVERY = "wallet.debit", 7
#: Each client picks the broker of its reader by chance, so this many put a reader on nearly every broker.
_CALLERS = 9
_TIMEOUT, _PAUSE = 3.0, 0.2
#: While a follower is frozen or cut off, every caller must get a reply within this many seconds.
_FOLLOWER_SECONDS = 12.0
_RECOVERY_SECONDS = 40.0


class Requests(NetworkDrill):
    name = "requests"
    summary = "requests under once= through a killed leader, a frozen and a cut-off follower, a killed worker"
    needs = frozenset({"kill", "pause"})
    plan = LoadPlan(singles=1, single_rate=10.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = 300.0

    def __init__(self) -> None:
        #: The row id, the caller and the number in each reply.
        self._replies: list[tuple[int, str, int]] = []
        #: The time at which each caller began the last request that has its answer.
        self._answered = dict.fromkeys([f"c{number}" for number in range(_CALLERS)], -1.0)
        self._repeats, self._longest, self._stops = 0, 0.0, False

    async def run(self, scene: Scene) -> None:
        endpoints, path = list(scene.target.endpoints.values()), scene.directory / "wallet.db"
        async with holdfast.connect(endpoints) as bus:
            await bus.create_topic(_TOPIC, partitions=3)
        await scene.until_level(REPLIES.level)
        workers = Programs(
            scene, "holdfast.chaos.wallet", [",".join(endpoints), str(path), _TOPIC, str(_REJECTED_EVERY)]
        )
        callers = [asyncio.create_task(self._call(scene, endpoints, name)) for name in self._answered]
        try:
            await workers.start("worker")
            await self._until_all_answered(scene, _RECOVERY_SECONDS)
            self._longest = 0.0
            await self._faults(scene, workers)
            self._stops = True
            await asyncio.wait_for(asyncio.gather(*callers), _RECOVERY_SECONDS)
        finally:
            await cancel(callers)
            await workers.end()
        with closing(sqlite3.connect(path)) as database:
            rows = database.execute("SELECT id, caller, number FROM debits ORDER BY id").fetchall()
        differences = sorted(set(rows) ^ set(self._replies))
        text = f"{len(rows)} rows and {len(self._replies)} replies differ in {differences[:5]}"
        scene.require(rows == sorted(self._replies), "each-request-once", text)
        scene.require(not workers.died, "worker-lives", f"the worker has ended by itself: {workers.died}")
        scene.facts |= {"effects": len(rows), "repeats": self._repeats, "longest_s": round(self._longest, 1)}

    async def _faults(self, scene: Scene, workers: Programs) -> None:
        target = scene.target
        leader = await target.leader()
        with scene.fault("kill", leader, "the leader, kill -9"):
            await target.kill(leader)
            await self._until_all_answered(scene, _RECOVERY_SECONDS)
            await target.start(leader)
            await target.until_serving(leader)
        # The readers have left the broker of the last fault, so the next one goes to the other follower.
        for fault in (self._freeze, self._cut_off):
            followers = await target.followers()
            await fault(scene, leader := next(each for each in followers if each != leader))
        with scene.fault("kill", "worker", "the worker, kill -9", recovers=False):
            await workers.kill("worker")
            await scene.settle(_TIMEOUT)  # The callers time out, and repeat their requests.
            await workers.start("worker")
            await self._until_all_answered(scene, _RECOVERY_SECONDS)

    async def _freeze(self, scene: Scene, follower: str) -> None:
        with scene.fault("pause", follower, "a follower, SIGSTOP"):
            await scene.target.pause(follower)
            await self._until_all_answered(scene, _FOLLOWER_SECONDS)
            await scene.target.resume(follower)
        await scene.target.until_serving(follower)

    async def _cut_off(self, scene: Scene, follower: str) -> None:
        others = [node for node in scene.target.nodes if node != follower]
        with scene.fault("partition", follower, "a follower, silently, from both others") as fault:
            await self.cut(scene, fault, *((follower, other) for other in others))
            await self._until_all_answered(scene, _FOLLOWER_SECONDS)
            await self.heal_all()
        await scene.target.until_serving(follower)

    async def _until_all_answered(self, scene: Scene, seconds: float) -> None:
        """Wait until each caller has the answer to a request that it has begun after now."""
        since = scene.now()
        while (late := [name for name, at in self._answered.items() if at < since]) and (
            scene.now() < since + seconds
        ):
            await scene.settle(0.1)
        scene.require(not late, "requests-are-answered", f"no answer for {late} within {seconds:g} s")

    async def _call(self, scene: Scene, endpoints: Sequence[str], name: str) -> None:
        async with holdfast.connect(endpoints, connect_timeout=60) as bus:
            for number in count(1):
                if self._stops:
                    return
                began = scene.now()
                answer = await self._ask(bus, name, number)
                self._answered[name], self._longest = began, max(self._longest, scene.now() - began)
                own: object = f"{name} {number}"
                if number % _REJECTED_EVERY and isinstance(answer, dict):
                    self._replies.append((answer["id"], name, number))
                    own = {"id": answer["id"], "caller": name, "number": number}
                scene.require(answer == own, "own-reply", f"request {number} of {name} has got {answer!r}")
                await asyncio.sleep(_PAUSE)

    async def _ask(self, bus: holdfast.Client, name: str, number: int) -> object:
        """Return the reply or the reason of the rejection, and repeat the request until there is one."""
        order, once = {"caller": name, "number": number}, f"{name}-{number}"
        while True:
            try:
                return await bus.request(
                    _TOPIC, order, name, reply=dict, timeout=_TIMEOUT, idempotency_key=once
                )
            except RequestRejectedError as rejection:
                return rejection.message
            except HoldfastError as error:
                if not error.retriable and not isinstance(error, UnknownTopicError):
                    raise
                self._repeats += 1
