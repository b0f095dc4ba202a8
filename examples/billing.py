"""Run a small billing service, with typed events, a schema, reminders and a nightly job.

Run these commands in this folder:

    python billing.py                               # Create topics, and publish sample events.
    holdfast schema check invoices billing:Event    # Can this code read the stored events?
    holdfast run billing:bus                        # Start the worker; --reload follows edits.

Eve pays in an unknown currency, so her key gets stuck. Release it in a second terminal:

    holdfast group retries accounts
    holdfast group dead-letter accounts 'invoices[0]@3'
    holdfast doctor                                 # It reports the dead letter.
    holdfast schedule run close-books               # The worker prints the balances.
    holdfast delayed list reminders --key eve
"""

import asyncio
import os
from collections import Counter

import msgspec

import holdfast
from holdfast import Retry, Transaction

EUROS_PER_UNIT = {"EUR": 1.0, "USD": 0.9}


class Issued(msgspec.Struct, tag="issued"):
    invoice: int
    customer: str
    cents: int


class Paid(msgspec.Struct, tag="paid"):
    invoice: int
    customer: str
    cents: int
    currency: str = "EUR"  # The default keeps events without this field readable.


class Entry(msgspec.Struct):
    customer: str
    cents: int


Event = Issued | Paid

bus = holdfast.connect(os.environ.get("HOLDFAST_ENDPOINTS", "127.0.0.1:7450"))

# Both handlers form one member, so a customer's payment never overtakes the invoice.
billing = bus.subscriber(
    "invoices",
    group="accounts",
    ordering="key",
    semantics="exactly_once",
    retry=Retry(attempts=10, initial=60, maximum=3600),
    dead_letter="invoices.dead",
)


@billing
async def charge(event: Issued, tx: Transaction) -> None:
    tx.publish("ledger", Entry(event.customer, event.cents), key=event.customer)
    tx.publish_later("reminders", event, key=event.customer, delay="14d", name=f"invoice-{event.invoice}")


@billing
async def credit(event: Paid, tx: Transaction) -> None:
    cents = round(event.cents * EUROS_PER_UNIT[event.currency])
    tx.publish("ledger", Entry(event.customer, -cents), key=event.customer)
    tx.cancel_delayed("reminders", f"invoice-{event.invoice}")


@bus.subscriber("closings", group="books")
async def close_books(_: str) -> None:
    owed: Counter[str] = Counter()
    async for record in bus.replay("ledger", payload=Entry):
        owed[record.payload.customer] += record.payload.cents
    print("owed:", dict(sorted(owed.items())), flush=True)


async def set_up() -> None:
    """Create the topics, the schema and the schedule. Every deploy can repeat this."""
    for topic in ("invoices", "ledger", "reminders", "closings"):
        await bus.create_topic(topic, partitions=1, if_not_exists=True)
    await bus.set_schema("invoices", Event)
    await bus.set_schedule("close-books", "closings", "nightly", cron="30 2 * * *")


async def main() -> None:
    async with bus:
        await set_up()
        for event in (
            Issued(1, "ada", 900),
            Issued(2, "eve", 500),
            Paid(1, "ada", 1000, "USD"),
            Paid(2, "eve", 500, "XXX"),
            Issued(3, "eve", 250),
        ):
            await bus.publish("invoices", event, key=event.customer)
        try:
            await bus.publish("invoices", {"type": "paid", "invoice": 3, "customer": "eve", "cents": "2.50"})
        except holdfast.SchemaError as error:
            print("refused:", error.path, error.rule)


if __name__ == "__main__":
    asyncio.run(main())
