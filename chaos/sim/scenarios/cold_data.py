"""A scenario in which many records leave the brokers' memory, and are then read or removed in every way."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from holdfast import BacklogLimit, GroupDefinition, Nack
from holdfast.chaos.sim.checks.replicas import differing_rows
from holdfast.chaos.sim.cluster import SimNode
from holdfast.chaos.sim.scenarios.restores import Restores
from holdfast.client.client import Client
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.runtime.loading import LOADED_S
from holdfast.storage import cursors, journal, topics
from holdfast.storage.port import Table

#: Each record has a log entry of its own, so one step that read them all would wait twice too long.
_RECORDS, _KEYS = 120, 60
_VALUES = [b"%03d" % number for number in range(_RECORDS)]
_IDEMPOTENCY_KEYS = 400
_TOPIC = "old"
_LONG_AGO = datetime(2001, 1, 1, tzinfo=UTC)
#: Brokers keep little of the log, apart from what a follower lacks, and none of it in their own memory.
_SETTINGS = EngineSettings(keep_entries=4, cache_bytes=200)
#: Background work ends within this many seconds.
_WORK_S = 30.0


class ColdData(Restores):
    """Plays some ``READERS`` and one of the ``REMOVERS``, each after the caches were emptied."""

    def execute(self) -> None:
        """Draw the steps from the seed."""
        rng = self.cluster.world.stream("cold-data")
        self.play([*rng.sample(list(READERS), 4), rng.choice(list(REMOVERS))])

    def play(self, steps: Iterable[str]) -> None:
        """Fill the topic, and run the steps with these names."""
        cluster = self.cluster
        cluster.settings = replace(_SETTINGS, max_level=self.plan.level)
        cluster.charge_reads(_WORK_S, partial(self.violate, "disk-stall"))
        self.found()
        self._operate(self.front.endpoints, partial(self.fill, topic=_TOPIC))
        for name in steps:
            self.timeline.note("step", name)
            self._operate(self.front.endpoints, partial(self._step, name))
        if not cluster.run_until(lambda: not any(map(_keeps_unused_entries, cluster.members)), _WORK_S):
            self.violate("cold-data-differs", "a broker keeps log entries that nothing refers to")
        cluster.settle()
        for difference in differing_rows(cluster):
            self.violate("state-rows", difference)

    async def fill(self, bus: Client, topic: str) -> None:
        await bus.create_topic(topic, partitions=1 + self.plan.seed % 2)
        for number, value in enumerate(_VALUES):
            await bus.publish(topic, value, key=f"k{number % _KEYS}")

    async def _step(self, name: str, bus: Client) -> None:
        await self.evict()
        await (READERS | REMOVERS)[name](self, bus)

    async def evict(self) -> None:
        """Empty the caches, but only when the brokers no longer rely on their latest loads."""
        await asyncio.sleep(1.1 * LOADED_S)
        for node in self.cluster.nodes.values():
            assert node.store.cold is not None
            node.store.cold.evict()

    def expect(self, found: Iterable[object], wanted: Iterable[object] = _VALUES) -> None:
        """Compare values in any order."""
        if (got := sorted(map(repr, found))) != (due := sorted(map(repr, wanted))):
            self.violate("cold-data-differs", f"{len(got)} values instead of {len(due)}: {got[:5]}")

    async def until(self, condition: Callable[[SimNode], bool]) -> None:
        """Wait until a condition holds for all brokers."""
        for _ in range(int(10 * _WORK_S)):
            if all(map(condition, self.cluster.members)):
                return
            await asyncio.sleep(0.1)
        self.violate("cold-data-differs", f"the brokers have not finished within {_WORK_S:g} s")


def _keeps_unused_entries(node: SimNode) -> bool:
    base = journal.row_key(journal.read_meta(node.store.writer()).base_index)
    return bool(
        {key for key in node.store.keys(Table.JOURNAL) if key <= base} - {*node.store.keys(Table.REFS)}
    )


async def _values(bus: Client, topic: str | list[str] = _TOPIC) -> list[object]:
    return [record.value async for record in bus.replay(topic, skip_redriven=False)]


async def _replays(run: ColdData, bus: Client) -> None:
    for values in await asyncio.gather(*(_values(bus) for _ in range(5))):
        run.expect(values)


async def _merged_replay(run: ColdData, bus: Client) -> None:
    await bus.create_topic("empty")
    run.expect(await _values(bus, [_TOPIC, "empty"]))


async def _table(run: ColdData, bus: Client) -> None:
    async with bus.table(_TOPIC) as table:
        run.expect(table.values(), _VALUES[-_KEYS:])


async def _search(run: ColdData, bus: Client) -> None:
    run.expect([len(await bus.find_records(_TOPIC, key="k7", start=_LONG_AGO))], [_RECORDS // _KEYS])


async def _received(bus: Client, group: str) -> list[object]:
    found: list[object] = []
    while records := await bus.receive(group, max_records=_RECORDS, wait=1):
        found += [each.record.value for each in records]
        await bus.settle([each.token for each in records])
    return found


async def _group(definition: GroupDefinition, run: ColdData, bus: Client) -> None:
    await bus.create_group(name := f"group{len(await bus.groups())}", definition)
    run.expect(await _received(bus, name))


async def _seek(run: ColdData, bus: Client) -> None:
    """Find a cut, and a time within a batch, in many partitions."""
    await bus.create_topic("wide", partitions=_RECORDS)
    keys, later = [*_VALUES, *_VALUES], _LONG_AGO + timedelta(days=1)
    await bus.publish_many("wide", keys, keys, timestamps=[_LONG_AGO] * _RECORDS + [later] * _RECORDS)
    for name, start in (("from-cut", await bus.cut()), ("from-start", "earliest")):
        await run.evict()
        await bus.create_group(name, GroupDefinition(topics=["wide"], ordering="none", start=start))
    await bus.seek_group(name, to=later, time_basis="record")
    await run.evict()
    run.expect(await _received(bus, name))


async def _lags(run: ColdData, bus: Client) -> None:
    """Ask in every way for the place of groups that have never run, in many partitions."""
    await bus.create_topic("unread", partitions=_RECORDS)
    await bus.publish_many("unread", _VALUES, _VALUES)
    for name in ("unread", "deleted"):
        await bus.create_group(name, GroupDefinition(topics=["unread"], start=_LONG_AGO, time_basis="record"))
    await bus.update_topic("unread", backlog=[BacklogLimit("unread", max_records=1)])
    calls: list[Callable[[str], Awaitable[object]]] = [
        *(bus.lag, bus.diagnose_group, bus.stuck_records, bus.group_position, bus.topic),
        lambda topic: bus.publish(topic, b""),
        lambda _: bus.delete_group("deleted"),
        bus.delete_topic,
    ]
    for call in calls:
        await run.evict()
        await call("unread")


async def _parked(run: ColdData, bus: Client) -> None:
    """List parked records, each of which an erase may have removed."""
    await bus.create_topic("parked", partitions=_RECORDS)
    keys = [f"k{number}" for number in range(2 * _RECORDS)]
    await bus.publish_many("parked", 2 * _VALUES, keys)
    await bus.create_group("parked", GroupDefinition(topics=["parked"], ordering="none"))
    while records := await bus.receive("parked", max_records=_RECORDS, wait=1):
        await bus.settle(nacks=[Nack(each.token, kind="reject") for each in records])
    await bus.erase(["parked"], keys[_RECORDS:])
    await run.evict()
    run.expect([len(await bus.retries("parked"))], [_RECORDS])


async def _redrive(run: ColdData, bus: Client) -> None:
    await run.fill(bus, "failing")
    await bus.create_topic("dead")
    await bus.create_group(
        "failing", GroupDefinition(topics=["failing"], ordering="none", dead_letter="dead")
    )
    while records := await bus.receive("failing", max_records=1, wait=1):
        await bus.settle(nacks=[Nack(records[0].token, kind="reject")])
    await run.evict()
    await bus.redrive_dead_letters("dead")
    run.expect(await _values(bus, "failing"), 2 * _VALUES)


async def _route(run: ColdData, bus: Client) -> None:
    await bus.create_topic("copies")
    await bus.set_route("copies", _TOPIC, to="copies", where='key == "k7"', start="earliest")
    await bus.wait_for_route("copies")
    await bus.set_route("copies", _TOPIC, to="copies")
    await run.evict()
    await bus.repair_route("copies", "earliest")
    run.expect(await _values(bus, "copies"))
    await bus.delete_route("copies")


async def _keys(run: ColdData, bus: Client) -> None:
    await bus.create_topic("keyed", idempotency_ttl="5s")
    for first in (0, _IDEMPOTENCY_KEYS // 2):
        keys = range(first, first + _IDEMPOTENCY_KEYS)
        await asyncio.gather(*(bus.publish("keyed", b"%d" % key, idempotency_key=str(key)) for key in keys))
        await run.evict()
    run.expect(await _values(bus, "keyed"), (b"%d" % key for key in range(keys.stop)))
    await run.until(lambda node: len(node.store.keys(Table.MARKS)) < _IDEMPOTENCY_KEYS // 2)


async def _shortened_keys(run: ColdData, bus: Client) -> None:
    await bus.create_topic("shortened", idempotency_ttl="1h")
    for key in range(_RECORDS):
        await bus.publish("shortened", b"", idempotency_key=str(key))
    await run.evict()
    await bus.change_topic("shortened", idempotency_ttl="10m")
    await run.until(lambda node: cursors.shortening(node.store.writer()) is None)


async def _follower(run: ColdData, bus: Client, *, is_wiped: bool) -> None:
    cluster, node = run.cluster, run.cluster.followers()[0]
    if is_wiped:
        cluster.world.at(cluster.world.now, partial(cluster.wipe, node.node_id))
    else:
        cluster.world.at(cluster.world.now, partial(cluster.crash, node.node_id))
        await run.fill(bus, "missed")
    await run.evict()
    cluster.world.at(cluster.world.now, partial(cluster.start, node.node_id))
    await run.until(lambda other: other.store.keys(Table.INDEX) == node.store.keys(Table.INDEX))


async def _erase(run: ColdData, bus: Client) -> None:
    await bus.erase([_TOPIC], [f"k{number}" for number in range(1, _KEYS)], keep_in="*")
    run.expect(await _values(bus), _VALUES[::_KEYS])


async def _withdraw(run: ColdData, bus: Client) -> None:
    preview = await bus.withdraw(
        _TOPIC, start=_LONG_AGO, end=await bus.cut(), where='key != "k0"', dry_run=True
    )
    await run.evict()
    with tempfile.TemporaryDirectory() as folder:
        await bus.apply_withdrawal(preview, save=Path(folder, "saved.ndjson"))
    run.expect(await _values(bus), _VALUES[::_KEYS])


async def _compact(run: ColdData, bus: Client) -> None:
    await asyncio.sleep(2)
    await bus.change_topic(_TOPIC, compact_after="1s")
    await bus.compact_topic(_TOPIC)
    run.expect(await _values(bus), _VALUES[-_KEYS:])


async def _shrink(change: Callable[[Client], Awaitable[object]], run: ColdData, bus: Client) -> None:
    topic = topics.find(run.cluster.members[0].store.writer(), _TOPIC)
    assert topic is not None
    prefix = topic.id.to_bytes(4)
    await change(bus)
    await run.until(lambda node: not any(key.startswith(prefix) for key in node.store.keys(Table.INDEX)))


async def _archive(run: ColdData, bus: Client) -> None:
    # The simulated object store fails now and then, so the operator may have to repeat the command.
    async with asyncio.timeout(_WORK_S):
        while True:
            with suppress(FailedPreconditionError):
                await bus.set_archive("/archive")
                break
            await asyncio.sleep(1)
    await _shrink(lambda bus: bus.change_topic(_TOPIC, archive_after="1s"), run, bus)
    run.expect(await _values(bus))


_Step = Callable[[ColdData, Client], Awaitable[None]]
_OF_TOPIC = partial(GroupDefinition, topics=[_TOPIC])
#: These steps leave the topic as it is.
READERS: dict[str, _Step] = {
    "replays": _replays,
    "merged-replay": _merged_replay,
    "table": _table,
    "search": _search,
    "group-by-key": partial(_group, _OF_TOPIC(ordering="key")),
    "group-by-partition": partial(_group, _OF_TOPIC(ordering="partition")),
    "group-unordered": partial(_group, _OF_TOPIC(ordering="none", start=_LONG_AGO)),
    "group-of-tenants": partial(_group, _OF_TOPIC(ordering="key", fair_by="key", where='key != ""')),
    "redrive": _redrive,
    "route": _route,
    "idempotency-keys": _keys,
    "catch-up": partial(_follower, is_wiped=False),
    "full-copy": partial(_follower, is_wiped=True),
    "seek": _seek,
    "lags": _lags,
    "parked": _parked,
    "shortened-keys": _shortened_keys,
}
REMOVERS: dict[str, _Step] = {
    "erase": _erase,
    "withdraw": _withdraw,
    "compact": _compact,
    "archive": _archive,
    "retention": partial(_shrink, lambda bus: bus.change_topic(_TOPIC, retention="1s")),
    "delete": partial(_shrink, lambda bus: bus.delete_topic(_TOPIC)),
}
