"""Provides a group whose handlers note their calls for the checker of named replays."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from holdfast.chaos.checker.history import History
from holdfast.chaos.checker.replay_events import HandlerCalled, ReplayRun
from holdfast.client.client import Client
from holdfast.client.handlers.definition.subscriber import Handler, subscriber
from holdfast.client.model.groups import GroupDefinition, Ordering, Semantics
from holdfast.client.model.retry import Retry
from holdfast.client.model.types import Record
from holdfast.client.publishing.transaction import Transaction

GROUP = "replayed"
#: Exactly-once handlers publish one record here for each replayed record.
OUTPUT = "replayed.out"
_RETRY = Retry(initial=0.05, maximum=0.2)
_ACK_TIMEOUT = 5.0


@dataclass(frozen=True, slots=True)
class ReplayedGroup:
    """Makes the handlers of the group, and starts and concludes its replays.

    Attributes:
        work: returns the seconds that a call takes, or raises its failure.
    """

    history: History
    now: Callable[[], float]
    topic: str
    semantics: Semantics
    ordering: Ordering
    concurrency: int
    work: Callable[[], float]

    def handler(self, worker: str, *, willing: bool) -> Handler[Any, Any]:
        """Make the handler of one worker, with or without ``on_replay``."""
        running: list[Record] = []

        async def handle(record: Record, transaction: Transaction | None, *, for_replays: bool) -> None:
            running.append(record)
            place, key = (record.partition, record.offset), (record.key or b"").decode()
            self.history.add(
                HandlerCalled(
                    worker,
                    for_replays,
                    record.replay or "",
                    place,
                    key,
                    self.now(),
                    len(running),
                    self.concurrency,
                )
            )
            try:
                await asyncio.sleep(self.work())
            finally:
                running.remove(record)
            if transaction is not None and record.replay:
                transaction.publish(OUTPUT, f"{record.replay} {record.partition} {record.offset}")

        def function(*, for_replays: bool) -> Callable[..., Any]:
            async def plain(record: Record) -> None:
                await handle(record, None, for_replays=for_replays)

            async def in_transaction(record: Record, transaction: Transaction) -> None:
                await handle(record, transaction, for_replays=for_replays)

            return in_transaction if self.semantics == "exactly_once" else plain

        return subscriber(
            self.topic,
            group=GROUP,
            semantics=self.semantics,
            ordering=self.ordering,
            concurrency=self.concurrency,
            retry=None if self.semantics == "at_most_once" else _RETRY,
            ack_timeout=_ACK_TIMEOUT,
            on_replay=function(for_replays=True) if willing else None,
        )(function(for_replays=False))

    def definition(self) -> GroupDefinition:
        """Return the handlers' definition of an at-least-once group, for callers of ``Receive``."""
        return GroupDefinition(
            topics=[self.topic], ordering=self.ordering, retry=_RETRY, ack_timeout=_ACK_TIMEOUT
        )

    def note_received(self, worker: str, record: Record, *, willing: bool) -> None:
        """Note that a caller of ``Receive`` handles a record."""
        place, key = (record.partition, record.offset), (record.key or b"").decode()
        replay = record.replay or ""
        self.history.add(HandlerCalled(worker, willing and bool(replay), replay, place, key, self.now()))

    async def plan(self, bus: Client, name: str, rate: float, skips_key: str | None) -> ReplayRun:
        """Note a replay that is about to be started, with what the group has committed so far."""
        partitions = (await bus.group(GROUP)).partitions
        committed = {each.partition: each.floor for each in partitions}
        run = ReplayRun(name, self.semantics, rate, skips_key, committed, self.now())
        run.settled = sum(each.floor + each.settled_above for each in partitions)
        self.history.add(run)
        return run

    async def start(self, bus: Client, run: ReplayRun) -> None:
        """Start a planned replay. After an error this may be called again."""
        where = None if run.skips_key is None else f"key != '{run.skips_key}'"
        await bus.start_replay(run.name, GROUP, start="earliest", where=where, rate=run.rate)
        run.started = self.now()

    async def read_outputs(self, bus: Client, run: ReplayRun) -> None:
        """Note what the transactions of a replay have published."""
        words = [record.value.decode().split() async for record in bus.replay(OUTPUT, linearizable=True)]
        run.outputs = [(int(partition), int(offset)) for name, partition, offset in words if name == run.name]
