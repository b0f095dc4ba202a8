"""The worker of ``shop.py`` on the plain outbox and inbox, with its relay."""

import asyncio
import os

import sqlalchemy as sa

import holdfast
from holdfast.inbox import SqlAlchemyInbox
from holdfast.outbox import Relay, SqlAlchemyOutbox

engine = sa.create_engine(os.environ["DATABASE_URL"])
inbox, outbox, bus = SqlAlchemyInbox("ledger"), SqlAlchemyOutbox(), holdfast.connect()


@bus.subscriber("orders", group="billing", ordering="key")
def book(number: int, record: holdfast.Record):
    with engine.begin() as db:
        if inbox.begin(db, record):
            db.execute(sa.text("INSERT INTO invoices VALUES (:n, :pid)"), {"n": number, "pid": os.getpid()})
            outbox.put(db, "booked", str(number))


async def main():
    print("Holdfast is at", holdfast.__file__, flush=True)
    async with bus:
        await asyncio.gather(bus.run(), Relay(bus, outbox, engine.connect, strict_order=True).run())


asyncio.run(main())
