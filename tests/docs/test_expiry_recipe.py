"""The manual's recipe expires exactly the unpaid orders, once each and never early."""

import re
from pathlib import Path
from typing import Literal

from pydantic import BaseModel
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import holdfast
from holdfast.integrations.sqlalchemy import Database
from holdfast.testing import TestBus

PAGE = Path(__file__).resolve().parents[2] / "docs/build/delays.md"


class OrderPlaced(BaseModel):
    type: Literal["placed"] = "placed"
    order_id: int


class OrderExpired(BaseModel):
    type: Literal["expired"] = "expired"
    order_id: int


class ExpiryDue(BaseModel):
    order_id: int


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    status: Mapped[str] = mapped_column(default="unpaid")


async def test_only_an_unpaid_order_expires_although_its_timer_fires_twice(tmp_path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")
    sessions, bus = async_sessionmaker(engine), holdfast.connect()
    database = Database(sessions, Base.metadata)
    bus.include(database)
    [code] = re.findall(r"(?s)<!-- recipe: expiry -->\n```python\n(.*?)```", PAGE.read_text())
    exec(code, globals() | {"AsyncSession": AsyncSession, "bus": bus, "database": database})
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    (setup := tmp_path / "bus.toml").write_text('[topics]\norders.idempotency_ttl = "1d"\nexpiry = {}')

    async def statuses_after(seconds):
        await test.advance(seconds)
        await test.settle()
        async with sessions() as db:
            return list(await db.scalars(select(Order.status).order_by(Order.id)))

    async with TestBus(bus, setup=setup, patience=60) as test:
        for number in (1, 2, 3):
            async with sessions() as db:
                db.add(Order(id=number))
                await database.put(db, "orders", OrderPlaced(order_id=number), key=str(number))
                await (db.rollback() if number == 3 else db.commit())
        await test.settle()
        await bus.seek_group("order-timers", to="earliest")  # This repeats the events, as lost acks would.
        await test.settle()
        async with sessions.begin() as db:
            (await db.get(Order, 1)).status = "paid"
        assert await statuses_after(890) == ["paid", "unpaid"]
        assert await statuses_after(20) == ["paid", "expired"]
        assert len(test.records("expiry")) == 4
        assert [each.value for each in test.records("orders") if b"expired" in each.value] == [
            OrderExpired(order_id=2).model_dump_json().encode()
        ]
        assert await bus.delayed("expiry") == []
    await engine.dispose()
