"""Counts what falls into a group's load in steps, because runs in which nothing does say nothing about it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from holdfast.chaos.sim.bugs.planting import replaced, together
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.cluster.commands import decode_entry
from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.live_groups import LiveGroups
from holdfast.cluster.state.machine import Applied, StateMachine
from holdfast.errors import StorageError
from holdfast.storage import groups, topics
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.port import Reader, Writer
from holdfast.v1 import log_pb2

#: These actions must fall into a load. Each has the guest whose runs aim at that.
AIMED_BY = {
    "pause": "recalls",
    "erase": "recalls",
    "seek": "operator",
    "restore": "operator",
    "election": "operator",
}
#: Many runs have no load at all, so only this many runs with tiny steps and one guest are judged together.
_ENOUGH_RUNS = 60
_ACTIONS = {"pause_group": "pause", "seek_group": "seek", "restore": "restore"}


class GroupLoads:
    """Follows the loads of the newest leader.

    Attributes:
        counts: how often each action has fallen into a load.
    """

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self._term = 0
        self._leaders: list[LiveGroups] = []  # A test bus makes two in each term.
        self._counted_index = 0
        self._step_times: list[float] = []

    @property
    def under_way(self) -> list[str]:
        """Return the names of the groups that are being loaded."""
        return [name for it in self._leaders for name, group in it.groups.items() if group.is_loading]

    def steps_between(self, first: float, last: float) -> int:
        """Count the steps of loads between two times. Each of them has waited for one pause at most."""
        return sum(first < at <= last for at in self._step_times)

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Watch all leaders and state machines while the context is open."""
        stock_begin, stock_step, stock_apply = LiveGroups.__init__, LiveGroup.load_step, StateMachine.apply

        def begin(leader: LiveGroups, *given: Any) -> None:
            stock_begin(leader, *given)
            if leader.term > self._term:
                self.counts["election"] += bool(self.under_way)
                self._term, self._leaders = leader.term, []
            self._leaders.append(leader)

        def load_step(group: LiveGroup, now: float) -> None:
            self._step_times.append(now)
            stock_step(group, now)

        def apply(machine: StateMachine, w: Writer, index: int, entry: bytes) -> Applied:
            if index > self._counted_index:  # Every broker applies the entry.
                self._counted_index = index
                for group in self.under_way:
                    with suppress(StorageError, DamagedRowError):  # Faults damage entries and rows.
                        actions = (_action(w, it.op, group) for it in decode_entry(entry)[1])
                        self.counts.update(filter(None, actions))
            return stock_apply(machine, w, index, entry)

        with together(
            replaced(LiveGroups, "__init__", begin),
            replaced(LiveGroup, "load_step", load_step),
            replaced(StateMachine, "apply", apply),
        ):
            yield


def _action(reader: Reader, op: log_pb2.Op, group: str) -> str:
    """Name what an operation does to a group, or return an empty string."""
    op = op.audited.op if op.HasField("audited") else op
    kind = op.WhichOneof("op") or ""
    if kind in _ACTIONS and getattr(op, kind).group == group:
        return _ACTIONS[kind] if kind != "pause_group" or op.pause_group.paused else ""
    if kind == "erase":
        read = (topics.read(reader, it.topic_id) for it in groups.offsets(reader, group))
        if any(topic.name in op.erase.topics for topic in filter(None, read)):
            return "erase"
    return ""


def missed_actions(runs: Sequence[tuple[Plan, Mapping[str, int]]]) -> list[str]:
    """Name the actions that have fallen into no load, although enough of these runs have aimed at that."""
    return [
        action
        for action, guest in AIMED_BY.items()
        if sum(plan.load_steps is not None and guest in plan.guests for plan, _ in runs) >= _ENOUGH_RUNS
        and not any(counts.get(action) for _, counts in runs)
    ]
