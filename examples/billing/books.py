"""Reports what each customer owes, once a night."""

from collections import Counter

from holdfast import Client, Context, subscriber

from .events import Entry
from .resources import Resources


@subscriber("closings", group="books")
async def close_books(_: str, bus: Client, context: Context[Resources]) -> None:
    owed: Counter[str] = Counter()
    async for record in bus.replay("ledger", payload=Entry):
        owed[record.payload.customer] += record.payload.cents
    print("owed:", dict(sorted(owed.items())), file=context.state.report, flush=True)
