"""Handles the sessions."""

from datetime import UTC, timedelta

from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncSession

import holdfast

from . import billing  # noqa: F401  (It adds its handlers to the bus.)
from .events import Reading, Stopped, Timer
from .models import Hour, Status, bus, database

SILENCE = timedelta(minutes=10)


@bus.subscriber("sessions", group="silence", once=database, ordering="key")
async def watch(event: Reading | Stopped | Timer, record: holdfast.Record, db: AsyncSession) -> None:
    status = await db.get(Status, event.session) or Status(session=event.session, offset=-1)
    db.add(status)
    if status.state == "stopped":
        return  # A late reading must not start the timer again.
    if isinstance(event, Stopped):
        status.state = "stopped"
    elif isinstance(event, Reading):
        status.state, status.offset = "charging", record.offset
        timer, due = Timer(event.session, armed_by=record.offset), record.append_time + SILENCE
        await bus.publish_later("sessions", timer, key=event.session, at=due, name=event.session)
    elif event.armed_by >= status.offset and status.state != "silent":
        status.state = "silent"
        await database.put(db, "alarms", event.session, key=event.session)


@bus.subscriber("sessions", group="hours", once=database, where="json.type == 'reading'")
async def add_up(reading: Reading, record: holdfast.Record, db: AsyncSession) -> None:
    hour = record.timestamp.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    row, total = insert(Hour).values(site=reading.site, start=hour, wh=reading.wh), Hour.wh + reading.wh
    await db.execute(row.on_conflict_do_update(index_elements=[Hour.site, Hour.start], set_={"wh": total}))
