"""Plants bugs in a group's load in steps. The mixes plant them too."""

from __future__ import annotations

from contextlib import AbstractContextManager

from msgspec.structs import replace

from holdfast.chaos.sim.bugs.planting import Planted, replaced
from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.store.retry_loader import LoadedFlow, RetryLoader
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.storage.retries import RetryHead


def _load_misses_change() -> AbstractContextManager[None]:
    return replaced(RetryLoader, "correct", lambda *_: None)


def _step_skips_row() -> AbstractContextManager[None]:
    stock = LoadedFlow.add

    def add(self: LoadedFlow, rows: list[tuple[int, RetryHead]]) -> None:
        stock(self, rows if self.read_until is None else rows[:-1])

    return replaced(LoadedFlow, "add", add)


def _load_loses_claims() -> AbstractContextManager[None]:
    """Judge a stream's claims when it arrives, by partitions that are not open yet."""
    stock = LiveGroup.join

    def join(self: LiveGroup, session: Session, now: float) -> None:
        stock(self, session, now)
        if self.is_loading:
            session.hello = replace(session.hello, holding=())

    return replaced(LiveGroup, "join", join)


PLANTED = (
    Planted("load_misses_change", "a load keeps the old row of a restored record", _load_misses_change),
    Planted("step_skips_row", "a load skips the last retry of each step", _step_skips_row),
    Planted("load_loses_claims", "a member that returns during a load loses its records", _load_loses_claims),
)
