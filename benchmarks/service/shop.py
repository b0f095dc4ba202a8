"""Defines the job that all systems do: a request commits an order, and a worker commits its invoice."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

from pydantic import BaseModel
from sqlalchemy import make_url
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

#: The jobs that an asynchronous peer runs at once.
CONCURRENCY = 8
#: The requests that write at once, in the measure of commits.
WRITERS = 8


class OrderPlaced(BaseModel):
    number: int
    customer: str


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)
    number: Mapped[int]
    customer: Mapped[str]


class Order(Base):
    __tablename__ = "orders"


class Invoice(Base):
    __tablename__ = "invoices"


class Shop(ABC):
    """Implements the job with one system. The web process and the worker each make an instance.

    Args:
        url: SQLAlchemy's URL of a database for this system alone.
        broker: the address of the system's own servers, if it has any.
    """

    def __init__(self, url: str, broker: str) -> None:
        self.url, self.broker = make_url(url), broker
        self.dsn = url.replace("+psycopg", "")
        self.engine = create_async_engine(url, pool_pre_ping=True, pool_size=CONCURRENCY)
        self.sessions = async_sessionmaker(self.engine)

    async def prepare(self) -> None:
        """Create the tables, and whatever else the system needs."""
        async with self.engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)

    @abstractmethod
    async def place(self, order: OrderPlaced) -> None:
        """Commit an order, and ask for its invoice."""

    @abstractmethod
    def work(self) -> None:
        """Run the worker until its process is ended."""

    async def bill(self, order: OrderPlaced) -> None:
        """Commit an invoice in a transaction of its own."""
        async with self.sessions.begin() as db:
            db.add(Invoice(**order.model_dump()))


async def driver_connection(db: AsyncSession) -> Any:
    """Return psycopg's connection of a session, through which a queue joins the session's transaction."""
    return (await (await db.connection()).get_raw_connection()).driver_connection
