"""Serves the web API, which needs only the database: `uvicorn parcels.api:app`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Body, Depends, FastAPI, HTTPException, Path, Request
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from . import settings
from .events import StatusChanged
from .models import Parcel, Tracking, outbox


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    app.state.engine = create_async_engine(settings.DATABASE_URL, pool_pre_ping=True)
    try:
        yield
    finally:
        await app.state.engine.dispose()


async def open_session(request: Request) -> AsyncIterator[AsyncSession]:
    async with AsyncSession(request.app.state.engine) as db:
        yield db


Database = Annotated[AsyncSession, Depends(open_session)]
ParcelId = Annotated[str, Path(pattern=r"^[\w-]{1,40}$")]
Status = Annotated[str, Body(embed=True, pattern=r"^[\w -]{1,40}$")]

app = FastAPI(lifespan=lifespan)


@app.post("/parcels/{parcel}/statuses", status_code=204)
async def add_status(parcel: ParcelId, status: Status, db: Database) -> None:
    async with db.begin():  # The change and its event commit together.
        await db.execute(Parcel.append(parcel, status))  # The row's lock orders the parcel's events.
        await outbox.put(db, settings.TOPIC, StatusChanged(parcel=parcel, status=status), key=parcel)


@app.get("/tracking/{parcel}")
async def show_tracking(parcel: ParcelId, db: Database) -> list[str]:
    tracking = await db.get(Tracking, parcel)
    if tracking is None:
        raise HTTPException(404, "the worker has not seen this parcel")
    return tracking.statuses
