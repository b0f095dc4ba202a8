"""The kinds of SQLAlchemy sessions that the outbox and the inbox accept."""

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from holdfast import Record
from holdfast.inbox import SqlAlchemyInbox
from holdfast.outbox import DatabaseError, SqlAlchemyOutbox

RECORD = Record("orders", 0, 0, b"k", b"v", 1, 1)
BODIES = sa.text("SELECT body FROM holdfast_outbox")
outbox, inbox = SqlAlchemyOutbox(), SqlAlchemyInbox("billing")


@pytest.fixture
def engine():
    made = sa.create_engine("sqlite://")
    with made.begin() as db:
        outbox.create(db)
        inbox.create(db)
    yield made
    made.dispose()


@pytest.fixture
async def async_engine():
    """Follow SQLAlchemy's recipe, in which an event begins the transactions of aiosqlite."""
    pytest.importorskip("aiosqlite")
    made = create_async_engine("sqlite+aiosqlite://")
    sa.event.listen(made.sync_engine, "connect", lambda raw, _: setattr(raw, "isolation_level", None))
    sa.event.listen(made.sync_engine, "begin", emit_begin)
    async with made.begin() as db:
        await outbox.create(db)
        await inbox.create(db)
    yield made
    await made.dispose()


def emit_begin(connection):
    connection.exec_driver_sql("BEGIN")


def test_a_scoped_session_commits_and_rolls_back_rows_and_marks(engine):
    db = scoped_session(sessionmaker(engine))
    for value, end in ((b"rolled back", db.rollback), (b"kept", db.commit)):
        assert inbox.begin(db, RECORD)
        outbox.put(db, "orders", value)
        end()
    assert not inbox.begin(db, RECORD)
    assert db.scalars(BODIES).all() == [b"kept"]
    db.remove()


@pytest.mark.parametrize("scoped", [False, True])
async def test_the_recipe_for_aiosqlite_commits_and_rolls_back_rows_and_marks(async_engine, scoped):
    sessions = async_sessionmaker(async_engine)
    db = async_scoped_session(sessions, asyncio.current_task) if scoped else sessions()
    for value, end in ((b"rolled back", db.rollback), (b"kept", db.commit)):
        assert await inbox.begin(db, RECORD)
        await outbox.put(db, "orders", value)
        await end()
    assert not await inbox.begin(db, RECORD)
    assert (await db.scalars(BODIES)).all() == [b"kept"]
    await db.close()


async def test_aiosqlite_is_refused_if_nothing_begins_a_transaction(async_engine):
    sa.event.remove(async_engine.sync_engine, "begin", emit_begin)
    async with async_engine.begin() as db:
        with pytest.raises(DatabaseError, match="autocommit"):
            await outbox.put(db, "orders", b"v")
