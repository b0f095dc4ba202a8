"""Runs the same plain code in a handler with either kind of session."""

import asyncio

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

import holdfast
from holdfast.integrations.sqlalchemy import Database
from holdfast.testing import TestBus
from tests.support.waiting import eventually


class Base(DeclarativeBase):
    pass


class Effect(Base):
    __tablename__ = "effects"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


class Site:
    """Holds a service with the topic ``in``, the group ``g`` and the table ``effects``."""

    def __init__(self, url, *, direct=None, **engine_options):
        url = sa.make_url(url)
        self.is_async, self.is_postgres = url.get_dialect().is_async, url.get_backend_name() == "postgresql"
        self.plain = sa.create_engine(
            sa.make_url(direct or url).set(drivername="postgresql+psycopg" if self.is_postgres else "sqlite")
        )
        self.engine = (create_async_engine if self.is_async else sa.create_engine)(url, **engine_options)
        self.sessions = (async_sessionmaker if self.is_async else sessionmaker)(self.engine)
        self.database = Database(self.sessions, Base.metadata)
        Base.metadata.drop_all(self.plain)
        Base.metadata.create_all(self.plain)
        self.bus = holdfast.connect()

    def handler(self, work):
        """Return a handler that calls ``work(session, record)``."""

        async def in_task(record: holdfast.Record, db: AsyncSession):
            await db.run_sync(work, record)

        def in_thread(record: holdfast.Record, db: Session):
            work(db, record)

        return in_task if self.is_async else in_thread

    def on(self, work, **options):
        usual = {"retry": holdfast.Retry(attempts=2), "dead_letter": "dead", "once": self.database}
        self.bus.subscriber("in", **{"group": "g"} | usual | options)(self.handler(work))

    def on_batches(self, work, **options):
        """Subscribe a handler that calls ``work(session, records, context)``."""

        def in_thread(values: list[bytes], records: list[holdfast.Record], db: Session, context):
            assert values == [record.value for record in records]
            work(db, records, context)

        async def in_task(values: list[bytes], records: list[holdfast.Record], db: AsyncSession, context):
            await db.run_sync(lambda plain: in_thread(values, records, plain, context))

        usual = {"retry": holdfast.Retry(attempts=2), "dead_letter": "dead", "once": self.database}
        usual |= {"batch": 8, "max_wait": 1, "ordering": "key"}
        self.bus.subscriber("in", group="g", **usual | options)(in_task if self.is_async else in_thread)

    def test_bus(self, patience=60):
        return TestBus(self.bus, patience=patience)

    async def play(self, test):
        """Deliver one record with its retries, and then bring it again, as a lost acknowledgement does."""
        test.create_topic("out", idempotency_ttl_ms=60_000)
        await test.publish("in", "x")
        await test.advance(20)
        await self.bus.seek_group("g", to="earliest")
        await test.advance(20)

    def rows(self, query="SELECT name FROM effects ORDER BY name"):
        with self.plain.connect() as connection:
            return list(connection.scalars(sa.text(query)))

    def marks(self):
        return self.rows("SELECT consumer FROM holdfast_inbox WHERE part >= 0")


async def relayed(site):
    with site.plain.begin() as connection:
        site.database.put(connection, "out", b"a")
    await eventually(lambda: not site.rows("SELECT id FROM holdfast_outbox"))


async def prune(site):
    once = site.database._once("g", ["in"])
    await (once.prune({("in", 0): 5}) if once.is_async else asyncio.to_thread(once.prune, {("in", 0): 5}))
