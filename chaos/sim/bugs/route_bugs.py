"""Plants bugs in routes."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any

from msgspec.structs import replace

from holdfast.chaos.sim.bugs.planting import Planted, replaced, together
from holdfast.cluster.routing.census import Offsets
from holdfast.cluster.routing.cursor import Cursor
from holdfast.cluster.routing.draft import Draft
from holdfast.cluster.routing.source import SourceBatch, Sources
from holdfast.cluster.state import route_ops
from holdfast.conditions.budget import Evaluator
from holdfast.storage.batch_rows import IndexRow


def _skips_when_full() -> AbstractContextManager[None]:
    stock = Draft.add
    return replaced(Draft, "add", lambda *args: stock(*args) or True)


def _by_partition() -> AbstractContextManager[None]:
    stock, stock_batch = Sources.head, Sources.batch

    def head(*args: Any) -> IndexRow | int:
        found = stock(*args)
        return found if isinstance(found, int) else replace(found, appended_at=0)

    def batch(*args: Any) -> SourceBatch:
        found = stock_batch(*args)
        found.appended_at = [0] * found.row.count
        return found

    return together(replaced(Sources, "head", head), replaced(Sources, "batch", batch))


def _copies_errors() -> AbstractContextManager[None]:
    stock = Draft.add

    def add(
        self: Draft, batch: SourceBatch, index: int, error: object, now_us: int, evaluator: Evaluator
    ) -> bool:
        return stock(self, batch, index, None, now_us, evaluator)

    return replaced(Draft, "add", add)


def _counts_retries() -> AbstractContextManager[None]:
    stock = Cursor.rewind

    def rewind(self: Cursor) -> None:
        dropped = getattr(self, "draft", None)
        stock(self)
        if dropped is not None:
            self.draft.counts.CopyFrom(dropped.counts)

    return replaced(Cursor, "rewind", rewind)


PLANTED = (
    Planted(
        "route_ignores_position",
        "a step of a route is taken wherever the route is",
        lambda: replaced(route_ops, "check_position", lambda move, offset: None),
    ),
    Planted(
        "route_skips_when_full", "a route passes the record that no longer fits its step", _skips_when_full
    ),
    Planted("route_by_partition", "a route reads one partition after the other", _by_partition),
    Planted("route_copies_errors", "a route copies records whose condition fails", _copies_errors),
    Planted("route_counts_retries", "a route counts the records of a refused step", _counts_retries),
    Planted(
        "repair_ignores_target",
        "a repair copies the records that the target has",
        lambda: replaced(Offsets, "add", lambda self, offset: None),
    ),
)
