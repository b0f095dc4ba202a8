"""Copies each event into the table `tracking`: `holdfast run parcels.worker:create_bus`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

import holdfast
from holdfast import Context, Record

from . import settings
from .events import StatusChanged
from .models import Tracking, inbox

Sessions = async_sessionmaker[AsyncSession]


async def prune(offsets: dict[tuple[str, int], int], context: Context[Sessions]) -> None:
    async with context.state.begin() as db:
        await inbox.prune(db, offsets)


# The group has no dead-letter topic, so a record that fails holds back the later records of its parcel.
@holdfast.subscriber(settings.TOPIC, group="tracking", ordering="key", timeout=30, prune=prune)
async def track(event: StatusChanged, record: Record, context: Context[Sessions]) -> None:
    async with context.state.begin() as db:  # The mark and the change commit together.
        if await inbox.begin(db, record):
            await db.execute(Tracking.append(event.parcel, event.status))


@asynccontextmanager
async def lifespan(bus: holdfast.Client) -> AsyncIterator[Sessions]:
    engine = create_async_engine(settings.DATABASE_URL, pool_pre_ping=True)
    try:
        yield async_sessionmaker(engine)
    finally:
        await engine.dispose()


def create_bus() -> holdfast.Client:
    bus = holdfast.connect(lifespan=lifespan)
    bus.include(track)
    return bus
