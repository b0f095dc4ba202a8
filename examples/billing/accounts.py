"""Books invoices and payments, and reminds customers of unpaid invoices."""

from holdfast import Context, Retry, Transaction, subscriber

from .events import Entry, Issued, Paid
from .resources import Resources

# Both handlers form one member, so a customer's payment never overtakes the invoice.
accounts = subscriber(
    "invoices",
    group="accounts",
    ordering="key",
    semantics="exactly_once",
    retry=Retry(attempts=10, initial=60, maximum=3600),
    dead_letter="invoices.dead",
)


@accounts
async def charge(event: Issued, tx: Transaction) -> None:
    tx.publish("ledger", Entry(event.customer, event.cents), key=event.customer)
    tx.publish_later("reminders", event, key=event.customer, delay="14d", name=f"invoice-{event.invoice}")


@accounts
async def credit(event: Paid, tx: Transaction, context: Context[Resources]) -> None:
    cents = round(event.cents * context.state.euros_per_unit[event.currency])
    tx.publish("ledger", Entry(event.customer, -cents), key=event.customer)
    tx.cancel_delayed("reminders", f"invoice-{event.invoice}")
