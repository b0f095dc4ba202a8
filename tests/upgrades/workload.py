"""Records the log of a cluster that uses every feature of its level, through the real services and jobs."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from tempfile import TemporaryDirectory
from unittest.mock import patch

import holdfast
from holdfast import GroupDefinition, Nack, Retry
from holdfast.cluster.commands import encode_entry, encode_op
from holdfast.common.timed_keys import timed_key
from holdfast.errors import FailedPreconditionError
from holdfast.testing import TestBus
from holdfast.testing.broker import LocalBroker
from holdfast.v1 import log_pb2

_DAY = 86_400


async def record_log(level):
    """Return the entries that a leader writes at a feature level, from index 1 on."""
    entries = []

    class Recording(LocalBroker):
        def apply(self, framed):
            result = super().apply(framed)
            entries.append(encode_entry(self._stamped_us, [framed]))
            return result

    bus = holdfast.connect("broker.invalid:7450")
    with patch("holdfast.testing.bus.LocalBroker", partial(Recording, level=level)):
        async with TestBus(bus) as test, bus:
            for name in ("a", "b", "dead"):
                await bus.create_topic(name, partitions=2, idempotency_ttl_ms=60_000)
            for number in range(20):
                await bus.publish("a", {"n": number}, f"k{number % 5}", idempotency_key=f"i{number}")
            for number in (1, 2, 1):
                await bus.publish("a", {"n": number}, idempotency_key=timed_key(number, b"outbox"))
            for step in _STEPS:
                # A step ends at its first call that the level lacks, so each begins with its oldest feature.
                with suppress(FailedPreconditionError):
                    await step(test, bus)
    return entries


async def _groups(test, bus):
    definition = GroupDefinition(topics="a", ordering="key", retry=Retry(attempts=2), dead_letter="dead")
    await bus.create_group("g", definition)
    for _ in range(3):
        first, *others = await bus.receive("g", max_records=3)
        await bus.settle([each.token for each in others], nacks=[Nack(first.token)])
        await test.advance(5)
    await bus.redrive_dead_letters("dead", force=True)
    position = await bus.group_position("g")
    await bus.seek_group("g", None, position)
    await bus.create_group("at-position", GroupDefinition(topics="a", start=position))
    await bus.pause_group("at-position")


async def _undos(test, bus):
    await bus.create_group("undone", GroupDefinition(topics="a", ordering="none", start="earliest"))
    back = replace(await bus.group_position("undone"), undo_id=1)
    await bus.seek_group("undone", None, "latest", undo_id=1)
    await bus.publish("a", {"n": 1}, "k0")
    await bus.settle([each.token for each in await bus.receive("undone")])
    await bus.seek_group("undone", None, back)


async def _topics(test, bus):
    await bus.create_topic("brief", retention_ms=60_000)
    await bus.create_group("late", GroupDefinition(topics="brief", patterns="d*"))
    await bus.publish("brief", b"x")
    await bus.receive("late")
    await test.advance(120)
    await bus.delete_topic("brief")
    await bus.delete_group("late")
    await bus.change_topic("a", protected=True)
    await bus.change_topic("a", protected=False)


async def _replays(test, bus):
    await bus.start_replay("again", "g", start={0: 0, 1: 0})  # The stored row then holds a map.
    await bus.pause_replay("again")
    await bus.cancel_replay("again")


async def _access(test, bus):
    await bus.allow("ada", "publish", "a")
    await bus.set_quota("ada", requests_per_second=5)


async def _timers(test, bus):
    await bus.publish_later("a", {"n": 99}, "k1", delay=1)
    await bus.set_schedule("s", "a", {"n": 1}, every=60)
    await bus.set_schedule("gone", "a", {"n": 1}, every=60)
    await test.advance(61)
    await bus.delete_schedule("gone")
    try:
        await bus.pause_schedule("s")
    finally:
        await bus.delete_schedule("s")


async def _routes(test, bus):
    for name in ("r", "gone"):
        await bus.set_route(name, "a", to="b", where="json.n > 10", start="earliest", dead_letter="dead")
    await bus.wait_for_route("r")
    await bus.set_route("gone", "a", to="b", where="json.missing > 1", new_key="'z'")
    await bus.publish("a", {"n": 11}, "k1")
    await bus.wait_for_route("gone")
    await bus.delete_route("gone")
    await bus.set_route("r", "a", to="b", where="json.n > 3", dead_letter="dead")
    await bus.seek_route("r", "latest")
    await bus.repair_route("r", "earliest")
    await bus.wait_for_route("r")


async def _removals(test, bus):
    await bus.create_topic("compacted", partitions=1, compact_after_ms=1)
    for _ in range(3):
        await bus.publish_many("compacted", [b"1", b"2", b"3"], ["k", "k", "l"])
    await test.advance(1)
    await bus.compact_topic("compacted")
    await bus.erase(["a", "b", "dead"], "k2")
    with TemporaryDirectory() as folder:
        await bus.withdraw("a", start="earliest", end="latest", where="json.n > 17", save=f"{folder}/saved")


async def _schemas(test, bus):
    await bus.create_topic("typed")
    await bus.set_schema("typed", {"type": "object"})
    await bus.delete_schema("typed")


async def _archive(test, bus):
    await bus.set_archive("/archive")
    await bus.create_topic("archived", partitions=1, archive_after_ms=60_000)
    for _ in range(3):
        await bus.publish("archived", b"x")
        await test.advance(200)
    objects = test._broker.bucket.objects
    del objects[sorted(name for name in objects if name.endswith(".chunks"))[1]]
    report = await bus.verify_archive("archived")
    await bus.forget_archived(report)


async def _upkeep(test, bus):
    await test.advance(100 * _DAY)
    await bus.rewind_clock()


async def _measuring(test, bus):
    # Only a cluster that has risen from an earlier level measures its entries by itself.
    op = log_pb2.Op(measure=log_pb2.MeasureOp(below=5, entries=[{"index": 4, "batches": 1, "size": 9}]))
    await test._node.services.node.level.require(op)
    test._broker.apply(encode_op(op))


_STEPS = (
    _groups,
    _undos,
    _topics,
    _replays,
    _access,
    _timers,
    _routes,
    _removals,
    _schemas,
    _archive,
    _upkeep,
    _measuring,
)
