"""Runs the handler of a mix in a worker that notes its calls, and restarts after a crash."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Literal

from holdfast import Outcome, ParkRecord, Record, RejectRecord, RetryLater, Transaction, subscriber

from .history import Handling
from .table import BACKOFF, BRIEF, DEAF, GRACE, LIMITS, OPTIONS, QUICK, RESTART, TIMEOUT

GROUP, DEAD, RESULTS = "g", "dead", "results"
#: Only a group's definition has these options, or the mix uses them for something else.
_NOT_FOR_HANDLERS = ("topics", "patterns", "max_lease", "max_retrying", "workers")


@dataclass
class Job:
    type: Literal["job"]
    size: int


class Fatal(Exception):
    pass


_ERRORS = {
    "rejected": RejectRecord,
    "parked": ParkRecord,
    "postponed": lambda: RetryLater(3 * BACKOFF),
    "fatal_error": Fatal,
}


def id_of(value):
    return json.loads(value)["id"]


def topics_of(mix):
    """Return the names of the topics that a mix's group reads."""
    return ["t.a", "t.b"] if mix.has("topics", "patterns") else ["t.a"]


def topics_of_worker(mix, number):
    """Return what a worker's handler subscribes to."""
    if mix.has("own_topics"):
        return "t.a" if number else "t.b"
    return "t.*" if mix.has("patterns") else topics_of(mix)


def options_of(mix, cut, time):
    """Return the drawn options that need no worker, as ``subscriber`` and ``GroupDefinition`` take them."""
    options = {name: mix.get(name) for name in OPTIONS if mix.has(name)}
    supplied = {
        "exclude": ["t.x"],
        "start": {"cut": cut, "time": time}.get(mix.get("start"), "latest"),
        "prefetch": 120 if mix.has("prefetch=120") else mix.get("concurrency", 1) * mix.get("batch", 1),
        "payload": Job,
        "decode": lambda value: int(json.loads(value)["size"]),
        "dead_letter": DEAD,
        "fatal": Fatal,
        "classify": lambda error: Outcome.REJECT if isinstance(error, Fatal) else None,
        "where": "json.level > 0",
    }
    return {name: supplied.get(name, value) for name, value in options.items()}


class Worker:
    """Holds one member of the group. ``workers`` lists those that live, and a crash replaces this one."""

    def __init__(self, bus, history, options, workers, topics):
        self._topics = topics
        self._bus, self._history, self._options, self._workers = bus, history, options, workers
        self._assigned = set()
        self._inside_around = set()
        self._deaf_tasks = set()
        mix = history.mix
        own = {
            "around": self._around,
            "on_assigned": self._on_assigned,
            "on_revoked": self._on_revoked,
            "prune": self._prune,
            "on_replay": self._function(only_replays=True) if mix.has("on_replay=function") else "run",
        }
        given = {name: own.get(name, it) for name, it in options.items() if name not in _NOT_FOR_HANDLERS}
        self.name = bus.include(subscriber(topics, group=GROUP, **given)(self._function(only_replays=False)))
        # Asking for the members starts this one at once, so that it counts as a process of its own.
        assert self.name in bus.members
        workers.append(self)
        bus.when_ended(self.name, self._end_deaf_calls)

    def successor(self):
        """Start another worker. It names no limit or filter that would undo the operator's change."""
        has = self._history.mix.has
        # Until the operator has named a filter, a worker without ``where`` would end that of the handlers.
        has_new_filter = bool(self._history.times_of("filter"))
        changed = (*LIMITS, *["where"] * has_new_filter, *["fair_by"] * has("change_fair_by"))
        options = {name: value for name, value in self._options.items() if name not in changed}
        return Worker(self._bus, self._history, options, self._workers, self._topics)

    def stop(self):
        self._workers.remove(self)
        self._bus.stop(self.name, grace=GRACE)

    def kill(self, cause):
        if self in self._workers:
            self._workers.remove(self)
            self._history.events.append((self._bus.clock.time(), cause))
            self._bus.kill(self.name)
            self._bus.clock.call_later(RESTART, self.successor)

    def _function(self, *, only_replays):
        mix = self._history.mix

        async def handle(records, transaction=None):
            is_replayed = records[0].replay is not None
            is_right = is_replayed == only_replays or mix.has("on_replay=run")
            self._history.require(is_right, f"replay: {records[0]} reached the wrong function")
            await self._call(records, transaction)

        async def one(value, record: Record):
            await handle([record])

        async def many(values: list, records: list[Record]):
            await handle(records)

        async def one_once(value, record: Record, transaction: Transaction):
            await handle([record], transaction)

        async def many_once(values: list, records: list[Record], transaction: Transaction):
            await handle(records, transaction)

        functions = (one_once, many_once) if mix.has("semantics=exactly_once") else (one, many)
        return functions[mix.has("batch")]

    async def _call(self, records, transaction):
        history, clock = self._history, self._bus.clock
        call, is_replayed = len(history.handlings), records[0].replay is not None
        items = [history.items[id_of(record.value)] for record in records]
        handlings = [
            Handling(item, call, self.name, is_replayed, record.attempt, len(records) == 1, clock.time())
            for item, record in zip(items, records, strict=True)
        ]
        history.handlings += handlings
        self._check_hooks(records)
        outcome = "failed"
        try:
            for item in items if transaction else ():
                transaction.publish(RESULTS, {"id": item.id, "is_replayed": is_replayed})
            await self._work(handlings)
            outcome = "ok"
        except asyncio.CancelledError:
            outcome = "cut"
            raise
        finally:
            for it in handlings:
                it.ended, it.outcome = clock.time(), outcome

    def _fails(self, handling):
        if handling.item.kind == "flaky":
            return handling.attempt == 1 and not self._history.is_cured
        return handling.item.is_bad(is_replayed=handling.is_replayed) and not self._history.is_cured

    async def _work(self, handlings):
        clock, kinds = self._bus.clock, [it.item.kind for it in handlings if self._fails(it)]
        if "kills" in kinds:
            clock.call_later(QUICK / 2, lambda: self.kill("crash"))
        if self._history.deaf_kind in kinds:
            await self._hang_deafly(handlings)
        elif handlings[0].item.is_brief:
            await clock.sleep(BRIEF)
        else:
            await clock.sleep(
                2 * TIMEOUT if "hangs" in kinds else TIMEOUT / 2 if "fails_slowly" in kinds else QUICK
            )
        if kinds:
            # A verdict would apply to the whole batch, so a batch fails with a plain error.
            raise _ERRORS.get(kinds[0] if len(handlings) == 1 else "", ValueError)()

    async def _hang_deafly(self, handlings):
        """Ignore every cancellation, as a thread does, until the time is over or the process ends."""
        clock, end = self._bus.clock, self._bus.clock.time() + DEAF
        self._history.unused.discard("ignores_cancel")
        self._deaf_tasks.add(task := asyncio.current_task())
        while task in self._deaf_tasks:
            try:
                await clock.sleep(max(end - clock.time(), 0))
                self._deaf_tasks.discard(task)
            except asyncio.CancelledError:
                if task not in self._deaf_tasks:
                    raise
                for it in handlings:
                    it.ignored_at = min(it.ignored_at, clock.time())

    def _end_deaf_calls(self):
        while self._deaf_tasks:
            self._deaf_tasks.pop().cancel()

    def _check_hooks(self, records):
        history = self._history
        if history.mix.has("around"):
            history.require(asyncio.current_task() in self._inside_around, "hooks: a call ran outside around")
        for record in records if history.mix.has("on_assigned") and records[0].replay is None else ():
            is_assigned = (record.topic, record.partition) in self._assigned
            history.require(is_assigned, f"hooks: {record} was handled in a partition that is not assigned")

    @asynccontextmanager
    async def _around(self, context):
        self._inside_around.add(task := asyncio.current_task())
        try:
            yield
        finally:
            self._inside_around.remove(task)

    async def _on_assigned(self, partitions):
        self._history.events.append((self._bus.clock.time(), "hook"))
        self._assigned.update(map(tuple, partitions))

    async def _on_revoked(self, partitions):
        self._history.events.append((self._bus.clock.time(), "hook"))
        self._assigned.difference_update(map(tuple, partitions))

    async def _prune(self, offsets):
        history = self._history
        handled = {it.item for it in history.successes(is_replayed=False)}
        # An abandoned batch can make dead letters of its healthy records, which the check of blame judges.
        handled |= {history.items[id_of(it.value)] for it in self._bus.records(DEAD) if it.value}
        for item in history.items if not history.mix.has("semantics=at_most_once", "max_lease") else ():
            if item.kind == "healthy" and item.is_wanted and not item.is_given_up and item not in handled:
                is_kept = item.offset >= offsets.get((item.topic, item.partition), 0)
                history.require(is_kept, f"hooks: prune got an offset beyond the unhandled {item}")
