"""Sets routes and changes them during a run, and reads what they have copied in the end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from holdfast.chaos.checker.history import History
from holdfast.chaos.checker.route_events import Copy, Origin, Original, RouteAtRest
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.chaos.sim.services import Front
from holdfast.client.client import Client
from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.delivery.dead_letters.record_format import Plain
from holdfast.cluster.state.route_view import describe_routes, progress_of, scan_routes
from holdfast.errors import HoldfastError, StorageError
from holdfast.headers import LATE, ROUTE, route_origin
from holdfast.records import decode_batch
from holdfast.storage import partitions, topics
from holdfast.storage.port import Reader

#: Begins the names of the topics that only routes append to.
ROUTED = "routed."
_FAILED = ROUTED + "failed"


class _Route(NamedTuple):
    """Describes a route, with Python functions that say independently what its expressions mean."""

    source: str
    where: str
    fate: Callable[[Plain], Literal["copy", "error", "skip"]]
    new_key: str | None = None
    key: Callable[[Plain], bytes] = lambda record: record.key


_ROUTES = {
    "some": _Route("main", "key != 'k0'", lambda record: "skip" if record.key == b"k0" else "copy"),
    # No value is JSON, so the records of one key fail. The new keys join both partitions.
    "joined": _Route(
        "main",
        "key != 'k5' || json.absent",
        lambda record: "error" if record.key == b"k5" else "copy",
        "size(key)",
        lambda record: b"%d" % len(record.key),
    ),
    "chained": _Route(
        ROUTED + "some",
        f"headers['{ROUTE}'].contains('/main/1/')",
        lambda record: "copy" if b"/main/1/" in dict(record.headers)[ROUTE] else "skip",
    ),
}

#: `Repairer` gives this route a condition that is too narrow for a while.
_MENDED, _TOO_NARROW = "mended", "key == 'k1'"
_JUDGED = _ROUTES | {_MENDED: _ROUTES["some"]}
#: The condition of the mended route ends with this text once its last repair has succeeded.
_REPAIRED = " && true"


class RouteKeeper(Actor):
    """Sets the routes after a while, and then rewrites their conditions without changing their meaning."""

    async def live(self) -> None:
        await self.pause(0.0, 2.0)
        async with self.client() as bus:
            for name in _ROUTES:
                while not await self._set(bus, name, 0):
                    await self.pause(0.05, 0.2)
            while not self.stopping:
                await self.pause(0.3, 2.0)
                await self._set(bus, self.rng.choice(list(_ROUTES)), self.rng.randrange(3))

    async def _set(self, bus: Client, name: str, spaces: int) -> bool:
        route = _ROUTES[name]
        with suppress(HoldfastError):
            for topic in (ROUTED + name, _FAILED):
                await bus.create_topic(topic, partitions=3, if_not_exists=True)
            await bus.set_route(
                name,
                route.source,
                to=ROUTED + name,
                where=route.where + " " * spaces,
                new_key=route.new_key,
                start="earliest",
                dead_letter=_FAILED,
            )
            return True
        return False


class Repairer(Actor):
    """Repairs a route again and again, at the same moments as its rival, and abandons some repairs.

    Args:
        owns: it also narrows and corrects the condition, and makes the last repair.
    """

    def __init__(self, front: Front, history: History, name: str, *, owns: bool) -> None:
        super().__init__(front, history, name)
        self._owns = owns

    async def live(self) -> None:
        right = _JUDGED[_MENDED].where
        async with self.client() as bus:
            while not self.stopping:
                await self._set(bus, _TOO_NARROW)
                await asyncio.sleep(1.3 - self.now % 1)
                await self._set(bus, right)
                await asyncio.sleep(0.5 - self.now % 0.5)
                await self.pause(0.0, 0.02)
                with suppress(TimeoutError):
                    async with asyncio.timeout(self.rng.choice((0.02, 5.0, 5.0))):
                        await self._repair(bus)
            for _ in range(5 if self._owns else 0):
                if await self._set(bus, right) and await self._repair(bus):
                    await self._set(bus, right + _REPAIRED)
                    return
                await self.pause(0.2, 0.5)

    async def _set(self, bus: Client, where: str) -> bool:
        if self._owns:
            with suppress(HoldfastError):
                await bus.create_topic(ROUTED + _MENDED, partitions=3, if_not_exists=True)
                await bus.set_route(_MENDED, "main", to=ROUTED + _MENDED, where=where, start="earliest")
                return True
        return False

    async def _repair(self, bus: Client) -> bool:
        with suppress(HoldfastError):
            await bus.repair_route(_MENDED, "earliest")
            return True
        return False


def routes_have_caught_up(cluster: SimCluster) -> bool:
    """Tell whether every route has passed all records, as the leader knows it."""
    leader = cluster.leader()
    if leader is None:
        return False
    with suppress(StorageError), leader.store.read() as reader:
        return not any(route.lag for route in describe_routes(reader, list(scan_routes(reader))))
    return False


def read_routes(cluster: SimCluster) -> Iterator[RouteAtRest]:
    """Yield each route as the first member holds it. The members' rows are compared elsewhere."""
    with cluster.read(cluster.members[0]) as reader:
        deaths = [record_format.read(record).death for _, _, record in _records(reader, _FAILED)]
        for stored in [each for each in scan_routes(reader) if each.name in _JUDGED]:
            name = stored.name
            route, counts = _JUDGED[name], progress_of(reader, name).counts
            originals = [
                Original(origin, rank, record.value.decode(), route.key(record).decode(), route.fate(record))
                for origin, rank, record in _records(reader, route.source)
            ]
            copies = [
                Copy(
                    (route_origin(each.headers) or ("", "", 0, 0))[1:],
                    each.value.decode(),
                    each.key.decode(),
                    dict(each.headers).get(LATE, b"").decode(),
                )
                for _, _, each in _records(reader, ROUTED + name)
            ]
            letters = [
                (each.topic, each.partition, each.offset) for each in deaths if each.group == f"_route/{name}"
            ]
            is_whole = name != _MENDED or stored.definition.where.endswith(_REPAIRED)
            yield RouteAtRest(name, originals, copies, letters, (counts.routed, counts.errors), is_whole)


def _records(reader: Reader, name: str) -> Iterator[tuple[Origin, int, Plain]]:
    topic = topics.find(reader, name)
    if topic is None:
        return
    for number in range(topic.partitions):
        for row in partitions.index_scan(reader, topic.id, number, 0):
            batch = decode_batch(partitions.read_batch(reader, row, verify=True))
            for at in range(row.count):
                yield (name, number, row.base_offset + at), row.appended_at, record_format.column(batch, at)
