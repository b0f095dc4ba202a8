"""Holds what happened in a run: the records, their deliveries and calls, and what the operator did."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field

from holdfast.chaos.sim.checks.group_loads import GroupLoads
from holdfast.client.handlers.scheduling.core import CANCEL_GRACE

from .drawing import Mix

#: The handler never gets past a record of these kinds, until the run cures them.
STUCK = {"fails", "fails_slowly", "hangs", "kills", "rejected", "parked", "postponed", "fatal_error"}
#: The handler's function is never called with a record of these kinds.
UNFIT = {"undecodable", "unknown_type", "filter_error"}


@dataclass(eq=False)
class Item:
    """Describes a published record.

    Attributes:
        is_wanted: the group reads the record's topic from before the record, and its filter selects it.
        is_old: the record is in the history that a replay reads.
        is_brief: its call is short enough for a stock.
        is_given_up: an operator has skipped, discarded or erased it.
        is_moved: an operator has made it come again out of order.
        restored_at: when an operator first asked for its delivery while it was parked.
    """

    id: int
    kind: str
    topic: str
    key: bytes
    tenant: str
    at: float
    is_wanted: bool
    is_old: bool
    partition: int = 0
    offset: int = 0
    is_brief: bool = False
    is_given_up: bool = False
    is_moved: bool = False
    restored_at: float = math.inf

    def __repr__(self):
        return f"{self.kind} record {self.id} ({self.topic}[{self.partition}]@{self.offset}, {self.key})"

    def is_bad(self, *, is_replayed):
        """Tell whether the handler fails with this record for as long as it is not cured."""
        return self.kind in STUCK | UNFIT or (is_replayed and self.kind == "fails_in_replay")


@dataclass
class Delivery:
    """Describes one record that the leader sent. ``attempts`` counts its earlier failures."""

    at: float
    item: Item
    is_replayed: bool
    attempts: int


@dataclass(eq=False)
class Handling:
    """Describes one record in one call of the handler. The records of a batch share ``call``.

    Attributes:
        outcome: "ok", "failed", or "cut" by a timeout, a shutdown or a kill; empty while the call runs.
        ignored_at: when the call first ignored a cancellation.
    """

    item: Item
    call: int
    worker: str
    is_replayed: bool
    attempt: int
    is_alone: bool
    began: float
    ended: float = math.inf
    outcome: str = ""
    ignored_at: float = math.inf

    @property
    def awaited_until(self):
        """Return when the call ended, or from when its worker may have abandoned it."""
        return min(self.ended, self.ignored_at + CANCEL_GRACE)


@dataclass
class Stop:
    """Describes an operator's action after which some calls must not begin.

    Attributes:
        kind: "pause", "limit" for a lower limit, or the way in which ``items`` were removed.
        until: when the operator undid the action.
    """

    kind: str
    at: float
    items: list[Item] | None = None
    until: float = math.inf


@dataclass
class History:
    """Collects the events of a run, and the violations that were noticed on the way.

    Attributes:
        limits: each change of a limit, as (time, name, records per second or at once; 0 means no limit).
        events: the time and name of each action, crash and partition hook.
        unused: the drawn names that had no effect: actions without an object, and limits that never bound.
        deaf_kind: the kind of records whose calls ignore their cancellation at present.
        handovers: each request to give up a partition, as (time, worker, topic, partition, is replayed).
        fast_deliveries: how many deliveries took the fast path.
        collections: how often a worker has let its acks wait in a backlog.
        loads: counts the steps of loads, and the actions that fall into them.
    """

    mix: Mix
    items: list[Item] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    handlings: list[Handling] = field(default_factory=list)
    limits: list[tuple[float, str, float]] = field(default_factory=list)
    events: list[tuple[float, str]] = field(default_factory=list)
    stops: list[Stop] = field(default_factory=list)
    handovers: list[tuple[float, str, str, int, bool]] = field(default_factory=list)
    unused: set[str] = field(default_factory=set)
    violations: list[str] = field(default_factory=list)
    is_cured: bool = False
    deaf_kind: str | None = None
    fast_deliveries: int = 0
    collections: int = 0
    loads: GroupLoads = field(default_factory=GroupLoads)

    def require(self, holds, text):
        """Note a violation. Its text begins with the name of the broken rule, and a colon."""
        if not holds:
            self.violations.append(text)

    def times_of(self, *names):
        return [at for at, name in self.events if name in names]

    @property
    def rewinds(self):
        """Return the times of the actions after which handled records may come again."""
        return self.times_of("seek_group", "delete_group")

    def sent_times(self):
        """Map each handling to the time of its record's last delivery before the call."""
        times = defaultdict(list)
        for it in self.deliveries:
            times[it.item, it.is_replayed].append(it.at)
        return {
            it: max((at for at in times[it.item, it.is_replayed] if at <= it.began), default=it.began)
            for it in self.handlings
        }

    def successes(self, *, is_replayed):
        return [it for it in self.handlings if it.outcome == "ok" and it.is_replayed == is_replayed]

    def tenant_of(self, item):
        return item.key if self.mix.has("fair_by=key") else item.tenant

    def queue_of(self, item):
        """Return what the records share that the group keeps in order with this one."""
        if self.mix.has("ordering=none") or (self.mix.has("ordering=key") and not item.key):
            return item.id
        return item.topic, item.key if self.mix.has("ordering=key") else item.partition

    def in_replay(self, item):
        """Tell whether the named replay covers a record, by the arguments that ``Operator`` gives it."""
        has = self.mix.has
        return (
            item.is_old
            # The records before a group's start count as settled, so a replay from the earliest has them.
            and (item.is_wanted or (item.kind == "early" and not has("replay.start")))
            and not (has("replay.where") and item.id % 4 == 0)
            and not (has("replay.topics") and item.topic != "t.a")
        )
