"""Declares the tables, the database and the client."""

import os
from datetime import datetime

from sqlalchemy import BigInteger, DateTime
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

import holdfast
from holdfast.integrations.sqlalchemy import Database


class Base(DeclarativeBase):
    type_annotation_map = {int: BigInteger, datetime: DateTime(timezone=True)}


class Status(Base):
    __tablename__ = "statuses"
    session: Mapped[str] = mapped_column(primary_key=True)
    state: Mapped[str]  # "charging", "silent" or "stopped".
    offset: Mapped[int]  # The offset of the session's last reading.


class Wallet(Base):
    __tablename__ = "wallets"
    customer: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int]


class Hour(Base):
    __tablename__ = "hours"
    site: Mapped[str] = mapped_column(primary_key=True)
    start: Mapped[datetime] = mapped_column(primary_key=True)
    wh: Mapped[int]


class Cost(Base):
    """Holds what a session costs according to one model."""

    __tablename__ = "costs"
    model: Mapped[int] = mapped_column(primary_key=True)
    session: Mapped[str] = mapped_column(primary_key=True)
    millicents: Mapped[int]
    is_stopped: Mapped[bool]
    offset: Mapped[int]  # The offset of the last record that is included.


class Invoice(Base):
    """Holds what the customer was last told, by whichever model."""

    __tablename__ = "invoices"
    session: Mapped[str] = mapped_column(primary_key=True)
    cents: Mapped[int | None]
    offset: Mapped[int]


class Live(Base):
    """Names the model that sends invoices. The table has one row."""

    __tablename__ = "live"
    model: Mapped[int] = mapped_column(primary_key=True)


URL = os.environ.get("DATABASE_URL", "postgresql+psycopg://charging:charging@127.0.0.1/charging")
engine = create_async_engine(URL, pool_pre_ping=True)
transactions = async_sessionmaker(engine)
database = Database(transactions, Base.metadata)
bus = holdfast.connect()
bus.include(database)


async def create_tables() -> None:
    """Create the tables in an empty database. A real service uses migrations."""
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    async with transactions.begin() as db:
        db.add(Live(model=1))
