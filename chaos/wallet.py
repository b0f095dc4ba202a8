"""Runs the worker of the drill ``requests``, with the arguments of ``main``."""

from __future__ import annotations

import logging
import sys

from sqlalchemy import Column, Integer, MetaData, Table, Text, create_engine, func, insert, select
from sqlalchemy.orm import Session, sessionmaker

import holdfast
from holdfast.integrations.sqlalchemy import Database

_metadata = MetaData()
#: The table has no unique column but its id, so that a repeated effect shows.
_debits = Table(
    "debits",
    _metadata,
    Column("id", Integer, primary_key=True),
    Column("caller", Text),
    Column("number", Integer),
)


def main(addresses: str, path: str, topic: str, rejected_every: str) -> None:
    """Answer each request with its own fields, and with the id of the row that it has added."""
    logging.basicConfig(level=logging.INFO)
    engine = create_engine(f"sqlite:///{path}")
    database = Database(sessionmaker(engine), _metadata)
    _metadata.create_all(engine)
    with holdfast.connect_sync(addresses, connect_timeout=60) as bus:

        @bus.subscriber(topic, group="wallets", ordering="key", once=database, reply=True, ack_timeout=5)
        def debit(order: dict[str, str | int], db: Session) -> dict[str, str | int | None]:
            db.execute(insert(_debits).values(order))
            if int(order["number"]) % int(rejected_every) == 0:
                raise holdfast.RejectRecord(f"{order['caller']} {order['number']}")
            return {**order, "id": db.scalar(select(func.max(_debits.c.id)))}

        bus.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
