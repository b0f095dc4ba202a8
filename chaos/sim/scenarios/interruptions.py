"""Interrupts the operations that take several log entries, between two of their entries."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

from holdfast.chaos.sim.checks.replicas import differing_rows
from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import Sabotage
from holdfast.chaos.sim.scenarios.long_operations import OPERATIONS, Operation
from holdfast.chaos.sim.scenarios.restores import CLIENT_OPTIONS, Restores
from holdfast.chaos.sim.services import ClientProcess
from holdfast.client.client import Client
from holdfast.cluster.commands import decode_entry
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.cluster.state.retention import plan_trims
from holdfast.cluster.state.sweep import plan_sweep
from holdfast.errors import HoldfastError
from holdfast.storage.port import Writer

#: A blow kills the leader, the operation's caller, or both.
BLOWS = ("leader", "caller", "both")
_TINY = StateLimits(step_rows=2, scan_rows=4)
_OPERATIONS_IN_A_RUN = 8
#: The blow follows one of an operation's first entries, up to this one.
_LATEST_ENTRY = 3
#: A job of the leader proposes its next entry within this many seconds.
_NEXT_ENTRY_S = 2.5
#: Work in the background ends, and due records arrive, within this many seconds.
_WORK_S = 40.0


def _holds(entry: bytes, kinds: tuple[str, ...]) -> bool:
    ops = (it.op.audited.op if it.op.HasField("audited") else it.op for it in decode_entry(entry)[1])
    return any(op.WhichOneof("op") in kinds for op in ops)


class _TinySteps(StateMachine):
    def apply(self, w: Writer, index: int, entry: bytes) -> Applied:
        """Apply an entry in tiny steps. A rewrite keeps its size, because the leader has planned it."""
        self.limits = None if _holds(entry, ("erase_step", "rewrite")) else _TINY
        return super().apply(w, index, entry)


class Interruptions(Restores):
    """Runs operations in tiny steps, strikes between two entries, and judges before and after a repeat.

    Attributes:
        split: the operations that had entries on both sides of their blow.
    """

    machine = _TinySteps

    def __init__(self, plan: Plan, sabotage: Sabotage) -> None:
        super().__init__(plan, sabotage)
        self.split: list[str] = []
        self._kinds: tuple[str, ...] = ()
        #: The log indexes of the present operation's entries.
        self._entries: set[int] = set()

    def summary(self) -> str:
        """Return a line about the run, for people."""
        return f"{super().summary()} split={','.join(self.split)}"

    def applying(self, node: SimNode, index: int, entry: bytes) -> None:
        """Note the entries of the present operation."""
        if _holds(entry, self._kinds):
            self._entries.add(index)

    def execute(self) -> None:
        """Draw the operations, their blows and the entries that the blows follow."""
        rng = self.cluster.world.stream("interruptions")
        names = rng.sample(list(OPERATIONS), _OPERATIONS_IN_A_RUN)
        self.play([(name, rng.choice(BLOWS), rng.randint(1, _LATEST_ENTRY)) for name in names])

    def play(self, rounds: Iterable[tuple[str, str, int]]) -> None:
        """Interrupt each named operation with a blow, after a number of its entries."""
        self.found()
        for name, blow, entries in rounds:
            self.timeline.note("operation", name)
            self._play(OPERATIONS[name](name, self.cluster), blow, entries)
            if self.violations:
                return
        self.cluster.settle()
        for difference in differing_rows(self.cluster):
            self.violate("state-rows", difference)

    def _play(self, operation: Operation, blow: str, entries: int) -> None:
        operate = partial(self._operate, self.front.endpoints)
        operate(operation.prepare)
        whole = operate(operation.left)
        worker = self._start("worker", operation.work)[0] if operation.has_worker else None
        self._kinds, self._entries = operation.kinds, set()
        has_returned, before = self._interrupt(operation, blow, entries)
        operate(partial(self._judge, operation, whole, has_returned))
        if worker is not None:
            worker.kill()
        if not self.cluster.run_until(self._is_swept, _WORK_S):
            self.violate("operation-stuck", f"{operation.name} has left rows that nothing needs")
        if 0 < before < len(self._entries):
            self.split.append(operation.name)

    def _start(
        self, name: str, work: Callable[[Client], Awaitable[object]]
    ) -> tuple[ClientProcess, asyncio.Task[bool]]:
        """Start a program. Its task tells whether the work has returned without an error."""
        process = self.front.process(name)

        async def program() -> bool:
            async with process.client(CLIENT_OPTIONS) as bus:
                with suppress(HoldfastError):
                    await work(bus)
                    return True
            return False

        return process, process.loop.create_task(program())

    def _interrupt(self, operation: Operation, blow: str, entries: int) -> tuple[bool, int]:
        """Call an operation and strike. Return whether the call has succeeded, and the entries so far."""
        cluster, leader = self.cluster, self.cluster.elect()
        caller, call = self._start("caller", operation.act)

        def committed() -> int:
            assert leader.engine is not None
            return sum(index <= leader.engine.core.commit_index for index in self._entries)

        cluster.run_until(lambda: committed() > 0, _WORK_S)
        cluster.run_until(lambda: committed() >= entries, _NEXT_ENTRY_S)
        before, has_returned = committed(), call.done() and call.result()
        self.timeline.note("blow", f"{blow} after {before} entries")
        if blow != "leader":
            caller.kill()
        if blow != "caller":
            cluster.crash(leader.node_id)
            cluster.elect(10.0)
            cluster.start(leader.node_id)
        if blow == "leader":
            if not cluster.run_until(call.done, _WORK_S):
                self.violate("clients-hang", f"{operation.name} does not return")
            has_returned = call.done() and call.result()
        # The steps of a dead caller may go on for a moment.
        cluster.run_for(0.2)
        return has_returned, before

    async def _judge(self, operation: Operation, whole: int, has_returned: bool, bus: Client) -> None:
        name, left = operation.name, await operation.left(bus)
        if operation.effect == "at once" and left not in (whole, 0):
            self.violate("half-done", f"{name} has left {left} of {whole}")
        if not has_returned and left and operation.effect != "in the background":
            await operation.act(bus)
        with suppress(TimeoutError):
            async with asyncio.timeout(_WORK_S):
                while left := await operation.left(bus):
                    await asyncio.sleep(0.5)
                await operation.finish(bus)
        if left:
            self.violate("operation-stuck", f"{name} has left {left} of {whole} for good")
        elif lost := operation.due - set(operation.got):
            self.violate("half-done", f"after {name}, the group has not got {sorted(lost)}")
        if wrong := set(operation.got) - operation.due:
            self.violate("half-done", f"{name} has let the group get {sorted(wrong)}")

    def _is_swept(self) -> bool:
        leader = self.cluster.elect()
        with leader.store.read() as reader:
            return plan_sweep(reader)[0] is None and not plan_trims(reader, leader.clock.wall_us())
