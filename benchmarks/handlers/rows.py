"""The rows of the table, their records, and the check of what a handler received."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from holdfast import Retry

_WORK_SECONDS = 0.005
_BUSY_MEMBERS = 40


@dataclass
class Payment:
    """A record of about 100 B as JSON."""

    key: str
    number: int
    note: str = "x" * 55


@dataclass
class Order(Payment):
    """A record of about 1 KB as JSON, with optional fields."""

    cents: int = 0
    coupon: str | None = None
    discount: float | None = None
    shipped_at: str | None = None


@dataclass(frozen=True)
class Row:
    """A handler with Holdfast's ``options``, and its load."""

    title: str
    records: int
    options: Mapping[str, Any]
    #: The share of the records that have the busiest key.
    hot: float = 0
    #: The row that has NATS's figure, if the difference between the two rows means nothing to NATS.
    peer_row: str | None = None
    #: Whether the records are published while the handler runs.
    live: bool = False
    #: The number of processes that make requests. Only Holdfast runs such a row.
    callers: int = 0
    #: Whether many members share the records, which are orders, and spend some milliseconds on each.
    busy: bool = False
    #: Whether the handler of such a member is a plain function, which runs in a thread.
    threaded: bool = False

    @property
    def members(self) -> int:
        return _BUSY_MEMBERS if self.busy else 1

    @property
    def replies(self) -> bool:
        return bool(self.options.get("reply"))

    @property
    def exactly_once(self) -> bool:
        return self.options.get("semantics") == "exactly_once"

    def payments(self, scale: float) -> list[Payment]:
        """Return the same records in every run."""
        draw, numbers = random.Random(1), range(max(10, round(self.records * scale)))
        if self.busy:
            return [_draw_order(draw, number) for number in numbers]
        return [
            Payment("hot" if draw.random() < self.hot else f"c{draw.randrange(10_000)}", number)
            for number in numbers
        ]


def _draw_order(draw: random.Random, number: int) -> Order:
    order = Order(f"c{draw.randrange(5_000)}", number, draw.randbytes(450).hex(), draw.randrange(100_000))
    if draw.random() < 0.5:
        order.coupon, order.discount = "SPRING", 0.1
    return order


def working(row: Row, see: Callable[[Payment], None]) -> Callable[[Order], Any]:
    """Return the handler of a busy member. It waits as for a database, and then calls ``see``."""

    async def work(order: Order) -> None:
        await asyncio.sleep(_WORK_SECONDS)
        see(order)

    def work_in_thread(order: Order) -> None:
        time.sleep(_WORK_SECONDS)
        see(order)

    return work_in_thread if row.threaded else work


_KEYED = {
    "ordering": "key",
    "concurrency": 16,
    "retry": Retry(attempts=3, initial=0.1),
    "dead_letter": "dead",
}
_SINGLY = _KEYED | {"concurrency": 1}
_ONCE = {"semantics": "exactly_once"}
_REPLY = {"reply": True}
ROWS = {
    "readme": Row("by key, 16 at a time, as in the README", 20_000, _KEYED),
    "hot-key": Row("the same; one key has a fifth of the records", 20_000, _KEYED, 0.2, peer_row="readme"),
    "one-key": Row("the same; one key has all records", 10_000, _KEYED, 1, peer_row="readme"),
    "defaults": Row("default options", 20_000, {}, peer_row="readme"),
    "unordered": Row('`ordering="none"`', 20_000, {"ordering": "none"}, peer_row="readme"),
    "busy": Row("40 members, by key, an async handler of 5 ms", 30_000, _SINGLY, busy=True),
    "busy-threads": Row("the same with a threaded handler", 30_000, _SINGLY, busy=True, threaded=True),
    "once-by-key": Row("exactly once, by key, 16 at a time", 2_000, _KEYED | _ONCE),
    "once-serial": Row("exactly once, one at a time", 300, _ONCE),
    "latency": Row("from a publish to its handler, median", 200, _KEYED, live=True),
    "request": Row("from a request to its reply, median", 200, _KEYED | _REPLY, live=True),
    "callers": Row("requests of 16 processes", 16_000, _KEYED | _REPLY, callers=16),
    "by-hand": Row("the same, with replies that the callers match themselves", 16_000, _KEYED, callers=16),
}


def check(published: Sequence[Payment], found: Sequence[Payment], *, once: bool, ordered: bool) -> None:
    """Raise RuntimeError if a record is missing or changed, or if it breaks one of the given promises."""
    distinct = {payment.number: payment for payment in found}
    if lost := sum(distinct.get(payment.number) != payment for payment in published):
        raise RuntimeError(f"{lost} of {len(published)} records are missing or changed")
    if once and len(found) != len(published):
        raise RuntimeError(f"{len(found) - len(published)} records are duplicates")
    if ordered:
        latest: dict[str, int] = {}
        for payment in distinct.values():
            if payment.number < latest.get(payment.key, 0):
                raise RuntimeError(f"record {payment.number} of key {payment.key} is out of order")
            latest[payment.key] = payment.number
