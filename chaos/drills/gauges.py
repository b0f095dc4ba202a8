"""What brokers show under load: their memory, their terms, and how long status calls take."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection
from itertools import pairwise

from holdfast.chaos.drills.curves import Curve
from holdfast.chaos.drills.processors import ProcessorClock
from holdfast.chaos.drills.scene import Scene

_MIB = 1 << 20
_INTERVAL_S = 0.25
#: A status call without an answer by then has failed.
_PATIENCE_S = 10.0
#: Under load all are answered within this time.
_ANSWER_S = 5.0


class Gauges:
    """Looks at every broker that runs, several times a second, from ``start`` to ``stop``.

    Attributes:
        memory: (seconds, MiB) by node.
        answers: (seconds, milliseconds that a status call took) by node.
        unanswered: (seconds, node) of status calls without an answer, though the broker ran.
        terms: every term that was seen, in order.
        others_share: of the processors' time, taken by programs that are not the drill's; see ``stop``.
    """

    def __init__(self, scene: Scene) -> None:
        self.memory: dict[str, list[tuple[float, float]]] = {node: [] for node in scene.target.nodes}
        self.answers: dict[str, list[tuple[float, float]]] = {node: [] for node in scene.target.nodes}
        self.unanswered: list[tuple[float, str]] = []
        self.terms: list[int] = []
        self.others_share = 0.0
        self._clock = ProcessorClock()
        self._scene = scene
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begin to look."""
        self._clock = ProcessorClock(self._pids())
        self._tasks = [asyncio.ensure_future(self._look(node)) for node in self.memory]

    async def stop(self) -> None:
        """End, and put the plots into the report. Programs that the drill started for its load have ended."""
        self.others_share = self._clock.others(self._pids())
        self._scene.facts["others_cpu"] = f"{self.others_share:.0%}"
        for task in self._tasks:
            task.cancel()
        for result in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(result, Exception):
                raise result
        self._scene.curves.append(Curve("brokers' own memory, MiB", self.memory))
        self._scene.curves.append(Curve("answers to status calls, ms", self.answers))

    def most_memory(self) -> float:
        """The most memory of any broker, in MiB."""
        return max((value for line in self.memory.values() for _, value in line), default=0.0)

    def elections(self) -> int:
        """How many times the term rose since ``start``."""
        return sum(after > before for before, after in pairwise(self.terms))

    def check_answers(self, *, within: float = _ANSWER_S, but: Collection[str] = ()) -> None:
        """Require that every status call was answered.

        Args:
            within: seconds.
            but: nodes that could not answer, because the drill has stopped them.
        """
        unanswered = [(at, node) for at, node in self.unanswered if node not in but]
        slowest = max(
            (took for node, line in self.answers.items() if node not in but for _, took in line), default=0.0
        )
        self._scene.facts["status_ms"] = round(slowest)
        self._scene.require(
            any(self.answers.values()) and not unanswered and slowest <= within * 1e3,
            "status-calls-are-answered",
            f"the slowest answer took {slowest:.0f} ms, at most {within * 1e3:.0f} are allowed; "
            f"no answer to (seconds, node) {unanswered[:5]}; {self.others()}",
        )

    def check_memory(self, bound: float) -> None:
        """Require that no broker had more than so many MiB."""
        most = self.most_memory()
        self._scene.facts["memory_mib"] = round(most)
        self._scene.require(most <= bound, "memory-is-bounded", f"{most:.0f} MiB; {bound:.0f} are allowed")

    def check_elections(self, most: int = 0) -> None:
        """Require that the term rose no more often than the drill's faults explain."""
        self._scene.require(
            bool(self.terms) and self.elections() <= most,
            "load-causes-no-election",
            f"terms {self.terms}, where {most} changes are explained; {self.others()}",
        )

    def others(self) -> str:
        """Say how busy other programs kept the machine: with no time left for brokers, times mean little."""
        watching = any(not task.done() for task in self._tasks)
        share = self._clock.others(self._pids()) if watching else self.others_share
        return f"other programs took {share:.0%} of the processors"

    def _pids(self) -> list[int]:
        return [pid for node in self.memory if (pid := self._scene.target.pid(node))]

    async def _look(self, node: str) -> None:
        scene, target = self._scene, self._scene.target
        serving = target.pid(node)
        while True:
            if not target.pid(node):
                await asyncio.sleep(_INTERVAL_S)
                continue
            at, began = scene.now(), time.monotonic()
            self.memory[node].append((at, target.memory(node) / _MIB))
            status = await asyncio.to_thread(target.status, node, _PATIENCE_S)
            took = time.monotonic() - began
            if status is not None:
                # A call to a broker that is killed, or just starts, waits until one listens.
                if target.pid(node) == serving:
                    self.answers[node].append((at, took * 1e3))
                serving = target.pid(node)
                if not self.terms or status.term > self.terms[-1]:
                    self.terms.append(status.term)
            elif took >= _PATIENCE_S / 2 and target.pid(node) == serving:
                # It did not just start or end.
                self.unanswered.append((round(at, 2), node))
            await asyncio.sleep(_INTERVAL_S)
