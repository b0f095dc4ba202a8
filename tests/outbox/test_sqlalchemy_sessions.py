"""The kinds of SQLAlchemy sessions that the outbox and the inbox accept."""

import asyncio

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    MappedAsDataclass,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from holdfast import Record
from holdfast.errors import InvalidArgumentError
from holdfast.inbox import SqlAlchemyInbox
from holdfast.outbox import DatabaseError, SqlAlchemyOutbox

RECORD = Record("orders", 0, 0, b"k", b"v", 1, 1)
BODIES = sa.text("SELECT body FROM holdfast_outbox")
outbox, inbox = SqlAlchemyOutbox(), SqlAlchemyInbox("billing")


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.fixture
def engine():
    made = sa.create_engine("sqlite://")
    with made.begin() as db:
        outbox.create(db)
        inbox.create(db)
        Base.metadata.create_all(db)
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
        await db.run_sync(Base.metadata.create_all)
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


def inserted_tables(engine):
    tables = []
    sa.event.listen(engine, "before_cursor_execute", lambda *call: tables.extend(call[2].split()[2:3]))
    return tables


@pytest.mark.parametrize(
    ("autoflush", "order"), [(True, ["orders", "holdfast_outbox"]), (False, ["holdfast_outbox", "orders"])]
)
def test_put_flushes_first_whenever_a_query_would(engine, autoflush, order):
    tables = inserted_tables(engine)
    with Session(engine, autoflush=autoflush) as db, db.begin():
        db.add(Order(id=1))
        outbox.put(db, "orders", b"v")
    assert tables == order


async def test_put_flushes_an_asynchronous_session_first(async_engine):
    tables = inserted_tables(async_engine.sync_engine)
    async with async_sessionmaker(async_engine).begin() as db:
        db.add(Order(id=1))
        await outbox.put(db, "orders", b"v")
    assert tables == ["orders", "holdfast_outbox"]


@pytest.mark.parametrize("event", ["before_flush", "after_flush"])
def test_put_works_in_the_events_of_a_flush(engine, event):
    with Session(engine) as db, db.begin():
        sa.event.listen(db, event, lambda *_: outbox.put(db, "orders", b"from the event"))
        db.add(Order(id=1))
        outbox.put(db, "orders", b"v")
        assert db.scalars(BODIES).all() == [b"from the event", b"v"]


def test_put_encodes_an_object_after_the_flush_has_given_it_an_id(engine):
    class Dataclasses(MappedAsDataclass, DeclarativeBase):
        pass

    class Placed(Dataclasses):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True, init=False)

    with Session(engine) as db:
        db.add(order := Placed())
        outbox.put(db, "orders", order)
        assert db.scalars(BODIES).all() == [b'{"id":1}']


@pytest.mark.parametrize(
    "put",
    [
        lambda db, order: outbox.put(db, "orders", "placed", key=order.id),
        lambda db, order: outbox.put(db, "orders", "placed", key=str(order.id)),
        lambda db, order: outbox.put_many(db, "orders", ["placed"], [order.id]),
    ],
    ids=["put", "text", "put_many"],
)
def test_the_missing_id_of_a_new_object_is_refused_as_a_key(engine, put):
    with Session(engine) as db:
        db.add(order := Order())
        with pytest.raises(InvalidArgumentError, match=r"a new Order has no id yet: call flush\(\)"):
            put(db, order)
        db.flush()
        put(db, order)
        assert len(db.scalars(BODIES).all()) == 1


def test_a_record_may_have_no_key_beside_new_objects(engine):
    with Session(engine) as db:
        db.add(Order())
        outbox.put(db, "orders", "omitted")
        db.add(Order(id=7))
        outbox.put(db, "orders", "no id is missing", key=None)
        db.add(order := Order())
        outbox.put_many(db, "orders", ["read after the flush"], (each.id for each in [order]))
        assert len(db.scalars(BODIES).all()) == 3


def test_a_wrapper_passes_a_key_of_none_through_beside_new_objects(engine):
    def emit(db, user, key=None):
        db.add(Order())
        outbox.put(db, "orders", {"by": user.id}, key=key, idempotency_key=f"order of {user.id}")
        db.add(Order())
        outbox.put_many(db, "orders", [{"by": user.id}], [key])

    with Session(engine) as db:
        emit(db, Order(id=7))
        assert len(db.scalars(BODIES).all()) == 2


async def test_an_asynchronous_session_refuses_a_missing_id_too():
    engine = create_async_engine("sqlite+aiosqlite://")
    async with async_sessionmaker(engine)() as db:
        db.add(order := Order())
        with pytest.raises(InvalidArgumentError, match="has no id yet"):
            await outbox.put(db, "orders", "placed", key=order.id)
    await engine.dispose()
