"""The guide's code that no example has runs as it stands. ``test_parcels_example.py`` checks the rest."""

import re
import textwrap
from pathlib import Path

import pytest
from pydantic import BaseModel
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import holdfast
from holdfast.inbox import SqlAlchemyInbox
from holdfast.integrations.sqlalchemy import Database
from holdfast.testing import TestBus
from tests.docs.guide import run_block

DOCS = Path(__file__).resolve().parents[2] / "docs"
GUIDE = (DOCS / "build/exactly-once.md").read_text() + (DOCS / "operate/upgrading.md").read_text()
BLOCKS = dict(re.findall(r"(?s)<!-- run: (\w+) -->\n *```python\n(.*?)```", GUIDE))


class OrderPlaced(BaseModel):
    cents: int


class Base(DeclarativeBase):
    pass


class Invoice(Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int]


@pytest.fixture
async def sessions(tmp_path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")
    made = async_sessionmaker(engine)
    Database(made, Base.metadata)
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    yield made
    await engine.dispose()


def bus_of(block, **names):
    bus = holdfast.connect()
    known = (AsyncSession, Base, Database, Invoice, OrderPlaced, SqlAlchemyInbox, holdfast)
    names |= {each.__name__: each for each in (*known, async_sessionmaker, create_async_engine)}
    exec(textwrap.dedent(BLOCKS[block]), names | {"bus": bus})
    return bus


@pytest.mark.parametrize(
    ("block", "inbox"), [("plain", "billing"), ("switch", "ledger"), ("batch", "billing")]
)
async def test_a_handler_bills_once(sessions, block, inbox):
    bus = bus_of(block, sessions=sessions, database=Database(sessions, Base.metadata))
    async with TestBus(bus, patience=60) as test:
        await test.publish("orders", OrderPlaced(cents=5))
        await test.settle()
        await bus.seek_group("billing", to="earliest")
        await test.advance(70)
        async with sessions() as db:
            rows = await db.execute(text("SELECT cents, consumer FROM invoices, holdfast_inbox"))
            assert rows.all() == [(5, inbox)]


async def test_a_second_database_relays_the_rows_of_the_first(sessions):
    async with sessions.begin() as db:
        await Database(sessions, Base.metadata).put(db, "orders", "x")
    async with TestBus(bus_of("pooler", DIRECT_URL=sessions.kw["bind"].url), patience=60) as test:
        test.create_topic("orders", idempotency_ttl_ms=60_000)
        await test.settle()
        assert len(test.records("orders")) == 1


async def test_the_transaction_publishes_a_receipt():
    async with TestBus(bus_of("transaction")) as test:
        test.create_topic("receipts")
        await test.publish("invoices", b"12.30", "customer-7")
        await test.settle()
        assert [each[3:5] for each in test.records("receipts")] == [(b"customer-7", b"paid 12.30")]


async def test_many_events_are_put_in_order(sessions):
    database = Database(sessions, Base.metadata)
    await run_block(BLOCKS["many"], sessions=sessions, database=database, chunks=["b", "a"], document_id=7)
    async with sessions() as db:
        rows = await db.execute(text("SELECT rkey, body FROM holdfast_outbox ORDER BY id"))
        assert rows.all() == [(b"7", b"b"), (b"7", b"a")]
