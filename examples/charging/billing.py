"""Computes each session's cost in several models, and sends the invoices of the live one."""

import os

from sqlalchemy import select, update
from sqlalchemy.ext.asyncio import AsyncSession

import holdfast

from .events import Reading, Stopped
from .models import Cost, Invoice, Live, bus, database, transactions


def price(model: int, reading: Reading) -> int:
    """Return the thousandths of a cent that a reading costs. Model 1 forgets the discount of the depot."""
    return reading.wh * (25 if model > 1 and reading.site == "depot" else 40)


async def live_model(db: AsyncSession) -> int:
    """Return the model that sends invoices, and that the service's reads should use."""
    return (await db.scalars(select(Live.model))).one()


def add_model(model: int) -> None:
    group, where = f"billing-{model}", "json.type != 'timer'"

    @bus.subscriber("sessions", group=group, once=database, ordering="key", where=where, start="earliest")
    async def bill(event: Reading | Stopped, record: holdfast.Record, db: AsyncSession) -> None:
        cost = await db.get(Cost, (model, event.session), with_for_update=True)
        cost = cost or Cost(model=model, session=event.session, millicents=0, is_stopped=False)
        cost.millicents += price(model, event) if isinstance(event, Reading) else 0
        cost.is_stopped |= isinstance(event, Stopped)
        cost.offset = record.offset
        db.add(cost)
        if await live_model(db) == model:
            await send_invoice(db, cost)


async def send_invoice(db: AsyncSession, cost: Cost) -> None:
    sent = await db.get(Invoice, cost.session, with_for_update=True)
    sent = sent or Invoice(session=cost.session, offset=-1)
    if not cost.is_stopped or cost.offset < sent.offset:  # A model that is behind must correct nothing.
        return
    before, sent.cents, sent.offset = sent.cents, cost.millicents // 1000, cost.offset
    db.add(sent)
    if sent.cents != before:
        await database.put(db, "invoices", {"cents": sent.cents, "replaces": before}, key=cost.session)


async def switch(old: int, new: int) -> None:
    await bus.wait_for_group(f"billing-{new}", timeout="1h")
    async with transactions.begin() as db:
        await db.execute(update(Live).values(model=new))
    cut = await bus.cut()  # Only the calls for earlier records can still take the old model as live.
    for model in (old, new):
        await bus.wait_for_group(f"billing-{model}", until=cut, timeout="10m")
    async with transactions() as db:
        sessions = (await db.scalars(select(Cost.session).where(Cost.model == new))).all()
    for session in sessions:
        async with transactions.begin() as db:
            await send_invoice(db, await db.get_one(Cost, (new, session), with_for_update=True))


for each in os.environ.get("MODELS", "1").split(","):
    add_model(int(each))
