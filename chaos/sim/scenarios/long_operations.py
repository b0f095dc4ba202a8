"""Lists the operations that take several log entries, each with its data and what it promises."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal

from holdfast import GroupDefinition, Nack
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.client.client import Client
from holdfast.errors import HoldfastError, UnknownGroupError
from holdfast.operations.repartition.move import move
from holdfast.operations.repartition.start import start
from holdfast.storage import cursors, flow_keys, saved_flows, topics
from holdfast.storage.port import Reader, Table

#: This is longer than a seek's former state is kept.
_AHEAD_US = 2 * 86_400_000_000
_RECORDS = range(24)
_FAILED = frozenset(_RECORDS[::2])
_NEW = range(100, 104)


class Operation:
    """Has a topic and a group of its name. The group has failed on the even numbers, and acked the odd ones.

    Attributes:
        got: the numbers that the group has got since the preparation.
    """

    #: Its entries hold these fields of ``Op``.
    kinds: tuple[str, ...]
    #: An interruption leaves all or nothing, or work for the leader, or a part for the repeated call.
    effect: Literal["at once", "in the background", "in parts"] = "in parts"
    #: The group must get these numbers, and no others.
    due = frozenset[int]()
    #: A worker polls the group all the time, and so sees the states between the entries.
    has_worker = True
    partitions = 3
    records = _RECORDS
    failure = Nack("", "failed", "park")

    def __init__(self, name: str, cluster: SimCluster) -> None:
        self.name, self.cluster = name, cluster
        self.definition = GroupDefinition(topics=[name], ordering="none", start="earliest", ack_timeout=5)
        self.got: list[int] = []

    async def prepare(self, bus: Client) -> None:
        """Fill the topic, and let the group work it off."""
        await bus.create_topic(self.name, partitions=self.partitions)
        await self._publish(bus, self.records)
        await bus.create_group(self.name, self.definition)
        await self._fail_even(bus)

    async def act(self, bus: Client) -> None:
        """Call the operation."""
        raise NotImplementedError

    async def left(self, bus: Client) -> int:
        """Measure the work that remains, which is 0 at the end. By default, count the failed records."""
        return len(await bus.retries(self.name))

    async def work(self, bus: Client) -> None:
        """Act as a worker of the group, for ever."""
        while True:
            with suppress(HoldfastError):
                await self._take(bus)
            await asyncio.sleep(0.001)

    async def finish(self, bus: Client) -> None:
        """Take the group's records, until all due ones have come and no more follow."""
        while await self._take(bus) or not self.due <= set(self.got):
            pass

    async def _take(self, bus: Client) -> bool:
        received = await bus.receive(self.name, len(self.records), wait=0.5, takes_replays=True)
        self.got += [int(each.record.value or -1) for each in received]
        if received:
            await bus.settle([each.token for each in received])
        return bool(received)

    async def _publish(self, bus: Client, numbers: Iterable[int]) -> None:
        values = [b"%d" % number for number in numbers]
        await bus.publish_many(self.name, values, values)

    async def _fail_even(self, bus: Client) -> None:
        left = len(self.records)
        while left:
            received = await bus.receive(self.name, left, wait=5, takes_replays=True)
            odd = [each.token for each in received if int(each.record.value or 0) % 2]
            even = [replace(self.failure, token=each.token) for each in received if each.token not in odd]
            await bus.settle(odd, nacks=even)
            left -= len(received)

    @contextmanager
    def _stored_topic(self) -> Iterator[tuple[Reader, int]]:
        """Yield the leader's rows and the topic's id, for work that clients cannot see."""
        leader = self.cluster.leader()
        assert leader is not None
        with leader.store.read() as reader:
            topic = topics.find(reader, self.name)
            assert topic is not None
            yield reader, topic.id

    async def _count(self, bus: Client, topic: str) -> int:
        return sum([record.value is not None async for record in bus.replay(topic, linearizable=True)])


class _SeekForward(Operation):
    kinds, effect = ("seek_group",), "at once"

    async def act(self, bus: Client) -> None:
        await bus.seek_group(self.name, to="latest")


class _SeekBack(_SeekForward):
    due = frozenset(_RECORDS)

    async def act(self, bus: Client) -> None:
        await bus.seek_group(self.name, to="earliest")


class _UndoSeek(Operation):
    """The failed records must be parked again, and those that were handled since the seek stay finished."""

    kinds, effect = ("settle_saved", "seek_group"), "at once"

    async def prepare(self, bus: Client) -> None:
        await super().prepare(bus)
        self._former = replace(await bus.group_position(self.name), undo_id=1)
        await bus.seek_group(self.name, to="latest", undo_id=self._former.undo_id)
        await self._publish(bus, _NEW)
        while len(self.got) < len(_NEW):
            await self._take(bus)
        self.got.clear()

    async def act(self, bus: Client) -> None:
        await bus.seek_group(self.name, to=self._former)

    async def left(self, bus: Client) -> int:
        return len(_FAILED) - await super().left(bus)


class _DeleteGroup(Operation):
    """A new group of the same name must inherit no row."""

    kinds, effect, due, has_worker = ("delete_group",), "at once", frozenset(_RECORDS), False

    async def prepare(self, bus: Client) -> None:
        await super().prepare(bus)
        while (await bus.group(self.name)).members:
            await asyncio.sleep(1)

    async def act(self, bus: Client) -> None:
        await bus.delete_group(self.name)

    async def left(self, bus: Client) -> int:
        try:
            return 1 + await super().left(bus)
        except UnknownGroupError:
            return 0

    async def finish(self, bus: Client) -> None:
        await bus.create_group(self.name, self.definition)
        await super().finish(bus)


class _CreateAtPosition(Operation):
    """A group that has its offsets but no definition would give them to the next group of its name."""

    kinds, effect, due, has_worker = ("commit_offsets", "put_group"), "at once", frozenset(_NEW), False

    async def prepare(self, bus: Client) -> None:
        await bus.create_topic(self.name, partitions=self.partitions)
        await self._publish(bus, self.records)
        await bus.create_group("model", replace(self.definition, start="latest"))
        self.definition = replace(self.definition, start=await bus.group_position("model"))
        await self._publish(bus, _NEW)

    async def act(self, bus: Client) -> None:
        await bus.create_group(self.name, self.definition)

    async def left(self, bus: Client) -> int:
        try:
            return int((await bus.group(self.name)).definition is None)
        except UnknownGroupError:
            return 2


class _DeleteTopic(Operation):
    """A new topic of the same name must inherit no row and no delayed record."""

    kinds, effect, due = ("delete_topic", "trim", "sweep"), "at once", frozenset(_NEW)

    async def prepare(self, bus: Client) -> None:
        await super().prepare(bus)
        await bus.publish_later(self.name, b"-1", delay=1)

    async def act(self, bus: Client) -> None:
        await bus.delete_topic(self.name)

    async def finish(self, bus: Client) -> None:
        await bus.create_topic(self.name, partitions=self.partitions)
        await self._publish(bus, _NEW)
        await super().finish(bus)


class _CancelReplay(Operation):
    """A new replay of the same name must inherit no row."""

    kinds, effect, due = ("cancel_replay", "sweep"), "at once", frozenset(_RECORDS)

    async def prepare(self, bus: Client) -> None:
        await super().prepare(bus)
        await bus.restore_parked(self.name, discard=True)
        await bus.start_replay("again", self.name, start="earliest")
        await self._fail_even(bus)

    async def act(self, bus: Client) -> None:
        await bus.cancel_replay("again")

    async def left(self, bus: Client) -> int:
        return len(await bus.replays(self.name))

    async def finish(self, bus: Client) -> None:
        await bus.start_replay("again", self.name, start="earliest")
        await super().finish(bus)


class _Restore(Operation):
    # One request restores 250 records.
    kinds, records, due = ("restore",), range(520), frozenset(range(0, 520, 2))

    async def act(self, bus: Client) -> None:
        await bus.restore_parked(self.name, discard=not self.due)


class _DiscardParked(_Restore):
    due = frozenset[int]()


class _RetryAll(Operation):
    kinds, due, failure = ("settle",), _FAILED, Nack("", "failed", delay="1h")

    async def act(self, bus: Client) -> None:
        await bus.resolve_records(self.name, await bus.failed_places(self.name), "retry")


class _DiscardAll(_RetryAll):
    due = frozenset[int]()

    async def act(self, bus: Client) -> None:
        await bus.resolve_records(self.name, await bus.failed_places(self.name), "discard")


class _Redrive(Operation):
    kinds: tuple[str, ...] = ("transact",)
    due, failure = _FAILED, Nack("", "failed", "reject")

    @property
    def _dead(self) -> str:
        return f"{self.name}.dead"

    async def prepare(self, bus: Client) -> None:
        await bus.create_topic(self._dead, partitions=self.partitions)
        self.definition = replace(self.definition, dead_letter=self._dead)
        await super().prepare(bus)

    async def act(self, bus: Client) -> None:
        await bus.redrive_dead_letters(self._dead, rate=20)

    async def left(self, bus: Client) -> int:
        """Count the listed letters, and the copies that are missing or too many."""
        stored = sum(it.end_offset for it in (await bus.topic(self.name)).partition_info)
        listed = [letter async for letter in bus.dead_letters(self._dead)]
        return len(listed) + abs(len(self.records) + len(self.due) - stored)


class _DiscardLetters(_Redrive):
    due = frozenset[int]()

    async def act(self, bus: Client) -> None:
        await bus.discard_dead_letters(self._dead)


class _Erase(_Redrive):
    """Removes the failed records, and their dead letters in a further pass."""

    kinds, effect, due, partitions = ("erase", "erase_step"), "in the background", frozenset[int](), 1
    has_worker = False

    async def act(self, bus: Client) -> None:
        await bus.erase([self.name], [str(number) for number in sorted(_FAILED)])

    async def left(self, bus: Client) -> int:
        stored = await self._count(bus, self.name) + await self._count(bus, self._dead)
        return abs(stored - len(self.records) + len(_FAILED))

    async def finish(self, bus: Client) -> None:
        """Take nothing, because an erase appends tombstones."""


class _Withdraw(_Erase):
    async def act(self, bus: Client) -> None:
        where = f"key in {[str(number) for number in sorted(_FAILED)]!r}"
        with TemporaryDirectory() as folder:
            file = Path(folder, "saved.ndjson")
            await bus.withdraw(self.name, start="earliest", end="latest", where=where, save=file)


class _Trim(Operation):
    kinds, effect = ("trim",), "in the background"

    async def act(self, bus: Client) -> None:
        await bus.change_topic(self.name, retention="1s")

    async def left(self, bus: Client) -> int:
        return sum(it.end_offset - it.start_offset for it in (await bus.topic(self.name)).partition_info)


class _Compact(Operation):
    kinds, effect, has_worker = ("rewrite", "compacted"), "in the background", False

    async def prepare(self, bus: Client) -> None:
        await bus.create_topic(self.name, partitions=self.partitions)
        for _ in range(2):
            await self._publish(bus, self.records)
        await bus.create_group(self.name, replace(self.definition, start="latest"))

    async def act(self, bus: Client) -> None:
        await bus.change_topic(self.name, compact_after="1s")

    async def left(self, bus: Client) -> int:
        return abs(await self._count(bus, self.name) - len(self.records))


class _ShortenKeys(Operation):
    kinds, effect = ("update_topic", "expire_marks"), "in the background"

    async def prepare(self, bus: Client) -> None:
        await bus.create_topic(self.name, idempotency_ttl="1h")
        await asyncio.gather(*(bus.publish(self.name, b"0", idempotency_key=str(n)) for n in self.records))
        await bus.create_group(self.name, replace(self.definition, start="latest"))

    async def act(self, bus: Client) -> None:
        await bus.change_topic(self.name, idempotency_ttl="2s")

    async def left(self, bus: Client) -> int:
        with self._stored_topic() as (reader, topic_id):
            return cursors.idempotency_entries(reader, topic_id)


@contextmanager
def _clocks_ahead(cluster: SimCluster) -> Iterator[None]:
    for node in cluster.nodes.values():
        node.clock.wall_skew_us += _AHEAD_US
    yield
    for node in cluster.nodes.values():
        node.clock.wall_skew_us -= _AHEAD_US


class _RewindClock(_RetryAll):
    kinds, effect = ("rewind_clock",), "in the background"

    async def prepare(self, bus: Client) -> None:
        with _clocks_ahead(self.cluster):
            await super().prepare(bus)

    async def act(self, bus: Client) -> None:
        await bus.rewind_clock()


class _DropSaved(Operation):
    """Deletes the rows that a seek has set aside. Rows from the far future expire, so a rewind starts it."""

    kinds, effect = ("drop_saved",), "in the background"

    async def prepare(self, bus: Client) -> None:
        with _clocks_ahead(self.cluster):
            await super().prepare(bus)
            # The states of earlier operations expire now. Their entries must not pass for this operation's,
            # or the blow could come before the rewind.
            while self._has_saved_rows():
                await asyncio.sleep(0.5)
            await bus.seek_group(self.name, to="latest")

    def _has_saved_rows(self) -> bool:
        with self._stored_topic() as (reader, _):
            return saved_flows.has_trash(reader) or bool(saved_flows.oldest_and_newest(reader))

    async def act(self, bus: Client) -> None:
        await bus.rewind_clock()

    async def left(self, bus: Client) -> int:
        with self._stored_topic() as (reader, topic_id):
            return sum(flow_keys.split(key)[1] == topic_id for key in reader.scan_keys(Table.RETRIES))


class _RepairRoute(Operation):
    """A route has copied nothing because of a wrong condition. The repair must copy each record once."""

    kinds = ("repair_route", "route_step")

    async def prepare(self, bus: Client) -> None:
        await super().prepare(bus)
        await bus.create_topic("copies")
        await bus.set_route(self.name, self.name, to="copies", where='key == "absent"', start="earliest")
        await bus.wait_for_route(self.name)
        await bus.set_route(self.name, self.name, to="copies")

    async def act(self, bus: Client) -> None:
        await bus.repair_route(self.name, "earliest")

    async def left(self, bus: Client) -> int:
        return abs(len(self.records) - await self._count(bus, "copies"))


class _MoveGroup(Operation):
    """Moves the group to a repartitioned topic, in which its parked records begin again."""

    kinds, effect, due, has_worker = ("seek_group", "transact", "put_group"), "at once", _FAILED, False

    async def prepare(self, bus: Client) -> None:
        await super().prepare(bus)
        await start(bus, self.name, "repartitioned", partitions=2)

    async def act(self, bus: Client) -> None:
        await move(bus, self.name, self.name)

    async def left(self, bus: Client) -> int:
        definition = (await bus.group(self.name)).definition
        return int(definition is None or definition.reads(self.name))


OPERATIONS: dict[str, type[Operation]] = {
    "seek-forward": _SeekForward,
    "seek-back": _SeekBack,
    "undo-seek": _UndoSeek,
    "delete-group": _DeleteGroup,
    "create-at-position": _CreateAtPosition,
    "delete-topic": _DeleteTopic,
    "cancel-replay": _CancelReplay,
    "restore": _Restore,
    "discard-parked": _DiscardParked,
    "retry-all": _RetryAll,
    "discard-all": _DiscardAll,
    "redrive": _Redrive,
    "discard-letters": _DiscardLetters,
    "erase": _Erase,
    "withdraw": _Withdraw,
    "trim": _Trim,
    "compact": _Compact,
    "shorten-keys": _ShortenKeys,
    "rewind-clock": _RewindClock,
    "drop-saved": _DropSaved,
    "repair-route": _RepairRoute,
    "move-group": _MoveGroup,
}
