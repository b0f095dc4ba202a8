"""The examples of "Web frameworks and forks" run as they are printed."""

import asyncio
import json
import os
import re
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from fastapi import BackgroundTasks, FastAPI
from httpx import ASGITransport, AsyncClient

import holdfast
from holdfast.integrations.sqlalchemy import Database
from holdfast.testing import TestBus
from tests.docs.guide import blocks, run_block


@dataclass
class OrderPlaced:
    customer: str
    cents: int


async def run(heading, **names):
    usual = {"bus": holdfast.connect(), "Database": Database, "OrderPlaced": OrderPlaced}
    return SimpleNamespace(**await run_block(blocks("build/frameworks.md", heading)[-1], **usual | names))


async def deliver_twice(bus):
    """Relay the outbox, deliver its events twice, and return them."""
    async with TestBus(bus, patience=60) as test:
        test.create_topic("orders", idempotency_ttl="1d")
        await test.advance(10)
        await bus.seek_group("billing", to="earliest")
        await test.advance(10)
        assert len(test.calls("billing")) >= 2
        return [json.loads(each.value) for each in test.records("orders")]


@pytest.fixture
def engine(tmp_path):
    made = sa.create_engine(f"sqlite:///{tmp_path}/db")
    yield made
    made.dispose()


async def test_a_background_task_publishes():
    page = await run("FastAPI", app=FastAPI(), BackgroundTasks=BackgroundTasks)
    web = AsyncClient(transport=ASGITransport(page.app), base_url="http://test")
    async with TestBus(page.bus) as test, web:
        test.create_topic("visits", 1)
        await web.post("/visits?page=home")
        assert isinstance(page.bus.publish("visits", "not awaited"), asyncio.Future)
        await test.settle()
        assert [each.value for each in test.records("visits")] == [b"home", b"not awaited"]


@pytest.mark.slow  # `make test` does not install SQLModel.
async def test_sqlmodel(engine):
    from sqlmodel import Field, Session, SQLModel

    class Account(SQLModel, table=True):
        name: str = Field(primary_key=True)
        cents: int = 0

    class Order(SQLModel, table=True):
        id: int | None = Field(None, primary_key=True)
        customer: str
        cents: int

    page = await run("SQLModel", engine=engine, Account=Account)
    page.bus.include(page.database)
    SQLModel.metadata.create_all(engine)
    with Session(engine) as db:
        db.add_all([account := Account(name="ada"), order := Order(customer="ada", cents=5)])
        for _ in ("new", "expired"):
            page.database.put(db, "orders", order)
            db.commit()
        assert await deliver_twice(page.bus) == [{"id": 1, "customer": "ada", "cents": 5}] * 2
        assert account.cents == 10


#: Programs that follow the manual of release 1.2 set the session in each handler.
EARLIER_FLASK_RECIPE = """
from sqlalchemy.orm import Session, sessionmaker

with app.app_context():
    database = Database(sessionmaker(db.engine), db.metadata)
bus = holdfast.connect_sync(lazy=True)
bus.include(database)

@bus.subscriber("orders", group="billing", once=database, around=lambda _: app.app_context())
def bill(order: OrderPlaced, session: Session) -> None:
    db.session.registry.set(session)
    create_invoice(order)
"""


@pytest.mark.slow  # `make test` does not install Flask.
@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("recipe", ["present", "earlier"])
def test_flask_sqlalchemy(engine, recipe, commits):
    from flask import Flask
    from flask_sqlalchemy import SQLAlchemy

    app, failures = Flask("shop"), [ValueError("after the work")]
    app.config["SQLALCHEMY_DATABASE_URI"] = engine.url
    db = SQLAlchemy(app)

    class Invoice(db.Model):
        id = sa.Column(sa.Integer, primary_key=True)
        cents = sa.Column(sa.Integer)

    def create_invoice(order):
        db.session.add(Invoice(cents=order.cents))
        if commits:
            db.session.commit()
            assert Invoice.query.filter_by(cents=5).count() == 1
        if failures:
            raise failures.pop()

    (present,) = blocks("build/frameworks.md", "Flask-SQLAlchemy")
    names = globals() | {"app": app, "db": db, "create_invoice": create_invoice}
    exec(present if recipe == "present" else EARLIER_FLASK_RECIPE, names)
    page = SimpleNamespace(**names)

    @page.bus.subscriber("orders", group="tips", around=lambda _: app.app_context())
    def without_once(order: OrderPlaced):
        db.session.add(Invoice(cents=1))
        if commits:
            db.session.commit()

    with app.app_context():
        db.create_all()
        page.database.put(db.session, "orders", OrderPlaced("ada", 5))
        db.session.commit()
    with TestBus(page.bus) as test:
        test.create_topic("orders", idempotency_ttl="1d")
        test.advance(10)
        page.bus.seek_group("billing", to="earliest")
        test.advance(10)
        assert (test.attempts("billing"), test.attempts("tips")) == ([1, 2, 1], [1])
    with engine.connect() as connection:
        assert sorted(connection.scalars(sa.select(Invoice.cents))) == ([1, 5] if commits else [5])


@pytest.mark.slow
@pytest.mark.parametrize("source", ["docs/build/frameworks.md", "examples/documents/app.py"])
def test_a_flask_handler_has_the_listeners_and_options_of_a_view(engine, source):
    from flask import Flask
    from flask_sqlalchemy import SQLAlchemy
    from flask_sqlalchemy.session import Session

    class OwnSession(Session):
        pass

    app, seen = Flask("shop"), []
    app.config["SQLALCHEMY_DATABASE_URI"] = engine.url
    db = SQLAlchemy(app, session_options={"class_": OwnSession, "autoflush": False, "info": {"user": "ada"}})

    class Entry(db.Model):
        text = sa.Column(sa.String, primary_key=True)

    @sa.event.listens_for(db.session, "before_flush")
    def audit(session, *_):
        session.add_all([Entry(text=f"{session.info['user']} adds {each.text}") for each in session.new])

    text = (Path(__file__).parents[2] / source).read_text()
    names = {"app": app, "db": db, "Database": Database, "Any": Any} | vars(sa.orm)
    exec(re.search(r"(?s)class HandlerSession.*?db\.metadata\)", text)[0], names)
    sa.event.listen(db.session, "after_commit", lambda _: seen.append("commit"))
    bus = holdfast.connect_sync(lazy=True, around=lambda _: app.app_context())

    @bus.subscriber("orders", group="billing", once=names["database"])
    def bill(order: str, session):
        db.session.add(Entry(text=order))
        seen.append((isinstance(db.session(), OwnSession), Entry.query.count()))

    with app.app_context():
        db.create_all()
    with TestBus(bus) as test:
        test.publish("orders", "a book")
        test.settle()
    assert seen == [(True, 0), "commit"]
    with engine.connect() as connection:
        assert sorted(connection.scalars(sa.select(Entry.text))) == ["a book", "ada adds a book"]


async def test_an_engine_that_is_created_in_the_lifespan(engine, monkeypatch):
    base, billed = SimpleNamespace(metadata=sa.MetaData()), []
    heading = "An engine that is created in the lifespan"
    page = await run(heading, Base=base, os=os, asynccontextmanager=asynccontextmanager)
    monkeypatch.setenv("DATABASE_URL", str(engine.url.set(drivername="sqlite+aiosqlite")))

    @page.bus.subscriber("orders", group="billing", once=page.database)
    async def bill(order: OrderPlaced, db):
        billed.append(await db.scalar(sa.select(sa.literal(order.cents))))

    with engine.begin() as connection:
        base.metadata.create_all(connection)
        page.database.put(connection, "orders", OrderPlaced("ada", 5))
    await deliver_twice(page.bus)
    assert billed == [5]


@pytest.mark.slow  # `make test` does not install Flask-SQLAlchemy.
def test_a_flask_application_factory(engine, monkeypatch):
    from flask import Flask
    from flask_sqlalchemy import SQLAlchemy

    db = SQLAlchemy()

    class Invoice(db.Model):
        id = sa.Column(sa.Integer, primary_key=True)

    monkeypatch.setenv("FLASK_SQLALCHEMY_DATABASE_URI", str(engine.url))
    (session_class,) = blocks("build/frameworks.md", "Flask-SQLAlchemy")
    names = globals() | {"db": db, "Flask": Flask}
    exec(session_class.partition("with app.app_context()")[0], names)
    exec("".join(blocks("build/frameworks.md", "An application factory")), names)
    page = SimpleNamespace(**names)

    @page.bus.subscriber("orders", group="billing", once=page.database)
    def bill(order: OrderPlaced, session):
        db.session.add(Invoice())

    with page.app.app_context():
        db.create_all()
        page.database.put(db.session, "orders", OrderPlaced("ada", 5))
        db.session.commit()
    with TestBus(page.bus, patience=60) as test:
        test.create_topic("orders", idempotency_ttl="1d")
        test.advance(10)
    with page.app.app_context():
        assert Invoice.query.count() == 1
        db.session.close()
        db.engine.dispose()
