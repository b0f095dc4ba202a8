"""Handles the sessions, the wallets and the commands."""

import os
from datetime import UTC, timedelta

import httpx
from sqlalchemy import update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncSession

import holdfast

from . import billing  # noqa: F401  (It adds its handlers to the bus.)
from .events import Reading, Start, Stopped, Timer
from .models import Hour, Status, Wallet, bus, database

SILENCE = timedelta(minutes=10)
chargers = httpx.AsyncClient(base_url=os.environ.get("CHARGERS_URL", "http://127.0.0.1:8000"))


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


@bus.subscriber("wallet.debit", group="wallets", once=database, ordering="key", reply=True)
async def debit(cents: int, record: holdfast.Record, db: AsyncSession) -> int:
    if cents <= 0 or not record.key:
        raise holdfast.RejectRecord("a debit needs a customer and a positive amount")
    covered = update(Wallet).where(Wallet.customer == record.key.decode(), Wallet.cents >= cents)
    left: int | None = await db.scalar(covered.values(cents=Wallet.cents - cents).returning(Wallet.cents))
    if left is None:
        raise holdfast.RejectRecord("not enough money")
    return left


@bus.subscriber("charger.start", group="commands", ordering="key", reply=True, dead_letter="dead")
async def start(command: Start, context: holdfast.Context) -> str:
    if context.deadline is None or bus.clock.now() >= context.deadline:
        raise holdfast.RejectRecord("expired")
    body = {"session": command.session, "deadline": context.deadline.isoformat()}
    answer = await chargers.post(f"/{command.charger}/start", json=body)
    if answer.status_code == httpx.codes.GONE:  # The charger has seen that the deadline is over.
        raise holdfast.RejectRecord("expired")
    return answer.raise_for_status().text


@bus.subscriber("sessions", group="hours", once=database, where="json.type == 'reading'")
async def add_up(reading: Reading, record: holdfast.Record, db: AsyncSession) -> None:
    hour = record.timestamp.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    row, total = insert(Hour).values(site=reading.site, start=hour, wh=reading.wh), Hour.wh + reading.wh
    await db.execute(row.on_conflict_do_update(index_elements=[Hour.site, Hour.start], set_={"wh": total}))
