"""Defines the drill `parcels`, which runs the complete example in examples/parcels."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import shlex
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import holdfast
from holdfast.chaos import postgres
from holdfast.chaos.drills.load import LoadPlan
from holdfast.chaos.drills.procedure import (
    STALL_SECONDS,
    Operator,
    cluster_environment,
    operating,
    until_none_left,
)
from holdfast.chaos.drills.programs import Programs
from holdfast.chaos.drills.routing import kill_leader
from holdfast.chaos.drills.scene import Drill, Scene, Target
from holdfast.errors import FailedPreconditionError

if TYPE_CHECKING:
    import httpx
    import psycopg

_EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
_OLD, _NEW, _GROUP = "parcels", "parcels.v2", "tracking"
_PARCELS, _WRITERS = 20, 3
_WORKERS = ("worker-1", "worker-2")
_REFUSED_PARCEL, _REFUSED_STATUS = "P0", "damaged"
#: A promoted replica skips up to 32 numbers of a sequence, so it must lag by more rows to repeat a number.
_SEQUENCE_GAP = 40
_STALL_DELETES = """
CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NULL; END';
CREATE TRIGGER stall BEFORE DELETE ON holdfast_outbox EXECUTE FUNCTION stall()
"""


class Parcels(Drill):
    """Compares the table that the API writes with the table that the workers write.

    Each row lists a parcel's statuses in order, so a lost, repeated or reordered event makes the rows differ.
    DRILL_ROUNDS says how often the leader, the relay and a worker are killed in each phase.
    """

    name = "parcels"
    summary = "the example with outbox and inbox, under kills, a failover, new partitions and a refused row"
    needs = frozenset({"kill"})
    plan = LoadPlan(singles=1, single_rate=20.0, bursts=0, impatient=0, members=1, replayers=0)
    limit_seconds = None

    def unable(self, target: Target) -> str:
        if not (_EXAMPLES / "parcels").is_dir():
            return "the example is only in the repository"
        return postgres.MISSING if postgres.find() is None else super().unable(target)

    @asynccontextmanager
    async def around(self, target: Target) -> AsyncIterator[None]:
        with postgres.Postgres() as self._postgres:
            yield

    async def run(self, scene: Scene) -> None:
        bus = await scene.load.connect()
        async with (
            operating(scene, PYTHONPATH=str(_EXAMPLES)) as operator,  # `apply` imports the worker.
            _service(scene, self._postgres) as service,
        ):
            await operator.run(f"apply {shlex.quote(str(_EXAMPLES / 'parcels/bus.toml'))} --yes")
            await service.start()
            await service.until_events_arrive()
            await operator.run(f"group seek {_GROUP} --to earliest --yes")
            await service.kill_each()
            lost = await _fail_over(scene, operator, service, self._postgres)
            await _repartition(scene, operator, service)
            # The refusal comes last, because the relay's report of it would hold the repartitioning back.
            # After kills of the relay and of a broker, even a withdrawn report can show for five minutes.
            await _refuse_a_row(scene, bus, service)
            # This seek also brings the copies that the move has skipped.
            await operator.run(f"group seek {_GROUP} --to earliest --yes")
            await service.kill_each()

            async def lag() -> int:
                return sum(each.records for each in await bus.lag(_GROUP, linearizable=True))

            await service.stop_api()
            await until_none_left("the group's lag", lag)
            first, second = await service.table("parcels"), await service.table("tracking")
        # The relay has published events whose transactions the failover has lost, and nothing recalls them.
        second = {key: [each for each in statuses if each not in lost] for key, statuses in second.items()}
        different = sorted(key for key in first.keys() | second.keys() if first.get(key) != second.get(key))
        for key in different[:3]:
            scene.require(False, "tables-are-equal", f"{key}: {first.get(key)} became {second.get(key)}")
        stored, kept = sum(map(len, first.values())), service.accepted - len(lost)
        scene.require(stored == kept, "accepted-is-stored", f"{stored} of {kept}")
        scene.facts |= {
            "rolled_back": len(lost),
            "events": stored,
            "keys": len(first),
            "different": len(different),
            "kills": service.kills,
        }


async def _refuse_a_row(scene: Scene, bus: holdfast.Client, service: _Service) -> None:
    """Let a schema refuse one row while later rows of its parcel follow, and then send the row again."""
    schema = await bus.schema(_NEW)
    if schema is None:
        raise FailedPreconditionError(f"the topic {_NEW} has no schema")
    strict = {"properties": {"status": {"not": {"const": _REFUSED_STATUS}}}}
    await bus.set_schema(_NEW, strict, force=True)
    for status in (_REFUSED_STATUS, "repacked"):
        await service.add(_REFUSED_PARCEL, status)
    await service.until_none("SELECT 1 - count(*) FROM holdfast_outbox WHERE failed IS NOT NULL")
    await service.kill_each()
    tracked = (await service.table("tracking")).get(_REFUSED_PARCEL, [])
    scene.require(
        {_REFUSED_STATUS, "repacked"}.isdisjoint(tracked), "refused-row-holds-its-key", str(tracked)
    )
    await bus.set_schema(_NEW, schema.document, force=True)
    await service.resend()


async def _fail_over(
    scene: Scene, operator: Operator, service: _Service, database: postgres.Postgres
) -> set[str]:
    """Promote a replica that lags, follow the guide, and return the statuses that the database has lost."""
    await asyncio.to_thread(database.start_replica)
    await service.stop_writers()
    await asyncio.to_thread(database.cut_off_replica)
    lost = await service.add_many(_SEQUENCE_GAP)
    await service.until_none("SELECT count(*) FROM holdfast_outbox")
    await service.kill_workers()
    # The relay must remember published rows whose numbers the new primary gives to other rows.
    await service.execute(_STALL_DELETES)
    lost |= await service.add_many(1)
    await service.until_none("SELECT 1 - count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
    service.relay.freeze("relay")
    with scene.fault("failover", "postgres", "to a replica that lags", recovers=False):
        await asyncio.to_thread(database.fail_over)
    await service.connect()
    await service.add_many(len(lost))
    service.relay.thaw("relay")
    await operator.run(f"group seek {_GROUP} --to earliest --yes")
    await service.start_workers(_OLD)
    service.start_writers()
    await service.until_events_arrive()
    return lost


async def _repartition(scene: Scene, operator: Operator, service: _Service) -> None:
    await operator.run(f"repartition start {_OLD} {_NEW} --partitions 7")
    await service.kill_workers()
    # Now the group has handled records that it has not settled, as after a crash. Only the inbox knows that.
    await operator.run(f"group seek {_GROUP} --topic {_OLD} --partition 0 --to earliest --yes")
    await asyncio.gather(operator.run(f"repartition move {_OLD} {_GROUP}"), kill_leader(scene))
    await service.start_workers(_NEW)
    await service.stop_api()
    await operator.run(f"repartition status {_OLD} --before publishers")
    await service.start_api(_NEW)
    await operator.run(f"repartition status {_OLD} --before deletion --quiet-for 100ms")
    await operator.run(f"topic delete {_OLD} --yes")


class _Service:
    """Runs the example's programs, and the callers of its API."""

    _db: psycopg.AsyncConnection[Any]

    def __init__(
        self, scene: Scene, database: postgres.Postgres, web: httpx.AsyncClient, socket: str
    ) -> None:
        self.accepted = self.kills = 0
        self._scene, self._dsn, self._web, self._socket = scene, database.dsn, web, socket
        self._connections = AsyncExitStack()
        self._rounds = int(os.environ.get("DRILL_ROUNDS", "3"))
        self._numbers = itertools.count()
        self._writers: list[asyncio.Task[None]] = []
        self._is_open = False
        variables = cluster_environment(scene) | {"DATABASE_URL": database.url, "PYTHONPATH": str(_EXAMPLES)}
        self.alembic = Programs(scene, "alembic", ["-c", str(_EXAMPLES / "parcels/alembic.ini")], variables)
        self.api = Programs(scene, "uvicorn", ["parcels.api:app", "--no-access-log"], variables)
        # The workers relay too. This one goes on while the drill has stopped the handlers.
        self.relay = Programs(scene, "holdfast.cli", ["run", "parcels.relay:bus"], variables)
        self.workers = Programs(scene, "holdfast.cli", ["run", "parcels.worker:bus"], variables)

    async def connect(self) -> None:
        import psycopg  # noqa: PLC0415

        self._db = await psycopg.AsyncConnection.connect(self._dsn, autocommit=True)
        self._connections.push_async_callback(self._db.close)

    async def start(self) -> None:
        await self.connect()
        migration = await self.alembic.run("alembic", "upgrade", "head")
        await migration.communicate()
        if migration.returncode:
            raise FailedPreconditionError(f"the migration has failed; see {self.alembic.log_name}")
        await self.relay.start("relay")
        await self.start_workers(_OLD)
        await self.start_api(_OLD)

    async def start_workers(self, topic: str) -> None:
        self.workers.environment["PARCELS_TOPIC"] = topic
        for name in _WORKERS:
            await self.workers.start(name)

    async def kill_workers(self) -> None:
        for name in _WORKERS:
            await self.workers.kill(name)
            self.kills += 1

    async def start_api(self, topic: str) -> None:
        async def is_absent() -> int:
            return int(not await asyncio.to_thread(os.path.exists, self._socket))

        self.api.environment["PARCELS_TOPIC"] = topic
        await self.api.start("api", "--uds", self._socket)
        await until_none_left("the start of the API", is_absent)
        self.start_writers()

    def start_writers(self) -> None:
        self._is_open = True
        self._writers = [asyncio.create_task(self._write(random.Random(n))) for n in range(_WRITERS)]

    async def stop_writers(self) -> None:
        self._is_open = False
        await asyncio.gather(*self._writers)

    async def stop_api(self) -> None:
        """Stop the only publisher, and wait until its outbox is empty."""
        await self.stop_writers()
        await self.api.stop("api")
        await asyncio.to_thread(Path(self._socket).unlink, missing_ok=True)
        await self.until_none("SELECT count(*) FROM holdfast_outbox")

    async def add(self, parcel: str, status: str) -> None:
        answer = await self._web.post(f"/parcels/{parcel}/statuses", json={"status": status})
        if answer.is_error:
            raise FailedPreconditionError(
                f"the API has answered {answer.status_code}; see {self.api.log_name}"
            )
        self.accepted += 1

    async def add_many(self, count: int) -> set[str]:
        """Add new statuses to the parcels in turn, and return them."""
        statuses = [f"s{next(self._numbers)}" for _ in range(count)]
        for number, status in enumerate(statuses):
            await self.add(f"P{number % _PARCELS}", status)
        return set(statuses)

    async def kill_each(self) -> None:
        """Kill a worker, the relay and the leader, while events are on their way."""
        for number in range(self._rounds):
            await self.until_events_arrive()
            for programs, name in ((self.workers, _WORKERS[number % 2]), (self.relay, "relay")):
                with self._scene.fault("kill", name, "kill -9", recovers=False):
                    await programs.kill(name)
                    await programs.start(name)
            await self.until_events_arrive()
            await kill_leader(self._scene)
            self.kills += 3

    async def resend(self) -> None:
        from holdfast.outbox import PostgresOutbox  # noqa: PLC0415

        async with self._db.transaction():
            await PostgresOutbox().resend(self._db)

    async def execute(self, text: str) -> None:
        await self._db.execute(text)

    async def table(self, name: str) -> dict[str, list[str]]:
        return dict(await (await self._db.execute(f"SELECT id, statuses FROM {name}")).fetchall())

    async def until_none(self, query: str) -> None:
        await until_none_left(query, lambda: self._number(query))

    async def end(self) -> None:
        for writer in self._writers:
            writer.cancel()
        await asyncio.gather(*self._writers, return_exceptions=True)
        await self._connections.aclose()
        for programs in (self.alembic, self.api, self.relay, self.workers):
            self._scene.require(not programs.died, "programs-keep-running", f"{programs.died}")
            await programs.end()

    async def until_events_arrive(self) -> None:
        """Wait until the workers have marked further records, which they also do for skipped copies."""
        marks = "SELECT count(*) FROM holdfast_inbox"
        wanted = await self._number(marks) + _PARCELS
        await self.until_none(f"SELECT {wanted} - ({marks})")

    async def _number(self, query: str) -> int:
        return int((await (await self._db.execute(query)).fetchall())[0][0])

    async def _write(self, chance: random.Random) -> None:
        while self._is_open:
            await self.add(f"P{chance.randrange(_PARCELS)}", f"s{next(self._numbers)}")
            await asyncio.sleep(0.2)


@asynccontextmanager
async def _service(scene: Scene, database: postgres.Postgres) -> AsyncIterator[_Service]:
    # The catalogue imports every drill, also where these libraries are missing.
    import httpx  # noqa: PLC0415

    async with AsyncExitStack() as stack:
        # The path of a socket must be short.
        socket = f"{stack.enter_context(tempfile.TemporaryDirectory())}/api"
        # Uvicorn and HTTPX both drop an idle connection after 5 s, so a request on a kept one could be lost.
        limits = httpx.Limits(max_keepalive_connections=0)
        transport = httpx.AsyncHTTPTransport(uds=socket, retries=3, limits=limits)
        web = httpx.AsyncClient(transport=transport, base_url="http://api", timeout=STALL_SECONDS)
        await stack.enter_async_context(web)
        service = _Service(scene, database, web, socket)
        stack.push_async_callback(service.end)
        yield service
