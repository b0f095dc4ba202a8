"""A worker that books orders.

SESSIONS chooses the client, BATCH sets the size of batches, and KILLS lets some calls kill their process.
"""

import os
import signal
from pathlib import Path

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

import holdfast
from holdfast.integrations.sqlalchemy import Database

IS_ASYNC = os.environ["SESSIONS"] == "async"
BOOK = sa.text("INSERT INTO invoices VALUES (:number, :pid)")


def database_at(url):
    options = {"pool_pre_ping": True, "connect_args": {"prepare_threshold": None}}
    if IS_ASYNC:
        return Database(async_sessionmaker(create_async_engine(url, **options)), sa.MetaData())
    return Database(sessionmaker(sa.create_engine(url, **options)), sa.MetaData())


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


def book(db: Session, number: int):
    db.execute(BOOK, {"number": number, "pid": os.getpid()})
    db.commit()
    if "KILLS" in os.environ and number == 5 and not (died := Path(os.environ["KILLS"])).exists():
        died.touch()
        die()
    if "KILLS" in os.environ and number == 10:
        sa.event.listen(db, "after_commit", die)  # The work is committed, but not acknowledged.
    database.put(db, "booked", str(number))


async def book_async(number: int, db: AsyncSession):
    await db.run_sync(book, number)


def book_batch(db: Session, records: list[holdfast.Record]):
    for record in records:
        record.ack()  # This must not outlive a kill before the commit.
        book(db, int(record.value))


async def book_batch_async(records: list[holdfast.Record], db: AsyncSession):
    await db.run_sync(book_batch, records)


database = database_at(os.environ["DATABASE_URL"])
bus = holdfast.connect() if IS_ASYNC else holdfast.connect_sync(lazy=True)
bus.include(database_at(os.environ["DIRECT_URL"]) if "DIRECT_URL" in os.environ else database)
options = {"group": "billing", "ordering": "key", "concurrency": 4, "retry": holdfast.Retry(maximum=2)}
handler = book_async if IS_ASYNC else book
if size := os.environ.get("BATCH"):
    handler, options["batch"] = book_batch_async if IS_ASYNC else book_batch, int(size)
bus.subscriber("orders", once=database.inbox("ledger"), **options)(handler)
