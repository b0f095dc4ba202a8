"""Members of a group whose records only transactions settle, some of them after their time."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable
from typing import Any, cast

from holdfast.chaos.checker.delivery_events import Consumption, Produced, Transacted
from holdfast.chaos.checker.history import History, Outcome
from holdfast.chaos.members.handling import Item
from holdfast.chaos.sim.clients.workers import Work, Worker
from holdfast.chaos.sim.services import Front
from holdfast.client.model.types import Record
from holdfast.client.publishing.commit import Consumer
from holdfast.client.publishing.transaction import Transaction
from holdfast.errors import HoldfastError, NoLeaderError, OverloadedError, TransactionRefusedError

#: What is made of the records: one in each, within one transaction.
MADE = ("booked", "billed")
#: With these nothing was done.
_NOT_DONE = (TransactionRefusedError, NoLeaderError, OverloadedError)
#: Seconds within which one has to be answered: some within about what it takes.
_TIMEOUTS = (0.004, 0.02, 0.3, 5.0, 5.0)
#: Seconds a transaction waits for more records.
_GATHER = 0.05
#: How often a zombie makes another transaction of the same records.
_AGAIN = {Outcome.OK: 0.1, Outcome.FAIL: 0.5, Outcome.UNKNOWN: 0.3}


class Booking(Work):
    """A group whose handlers publish to two topics, all or nothing with the record itself."""

    group = "transactors"
    topic, dead = "orders", "orders.dead"
    topics = {topic: 2, dead: 1, MADE[0]: 2, MADE[1]: 1}

    def __init__(self, rng: random.Random) -> None:
        super().__init__(rng)
        if self.semantics == "at_most_once":
            self.attempts = 0
        self.semantics = "exactly_once"
        #: Records in a transaction, at most.
        self.together = rng.choice((1, 1, 2, 8))


class _Leased:
    """What a zombie knows of a record: under which session and lease it once was its own."""

    def __init__(self, group: str, session: str, lease: tuple[int, int]) -> None:
        self.group = group
        self.session = session
        self._lease = lease

    def lease(self, record: Record) -> tuple[int, int] | None:
        return self._lease

    def is_outdated(self, record: Record) -> bool:
        return False

    def consumed(self, records: Iterable[Record]) -> None:
        """Nobody is to be told."""

    def release(self, record: Record) -> None:
        """It is not its own to give back."""


class _Placed:
    """The same, by its partition's fence."""

    def __init__(self, group: str, fence: int) -> None:
        self.group = group
        self._fence = fence

    def fence(self, topic: str, partition: int) -> int:
        return self._fence

    def is_outdated(self, record: Record) -> bool:
        return False

    def consumed(self, records: Iterable[Record]) -> None:
        """Nobody is to be told."""


class Transactor(Worker):
    """Publishes to two topics what it makes of a record, and settles it, in one transaction.

    Where it does not learn what became of one it asks again under the same id, a few times. Some go on
    with what was taken from them, as if they had not been told.
    """

    work: Booking

    def __init__(self, front: Front, history: History, name: str, work: Booking) -> None:
        super().__init__(front, history, name, work)
        self._zombie = self.rng.random() < 0.4
        self._made = 0
        #: Handled, and in no transaction yet; how each was leased when it came.
        self._basket: list[Item] = []
        self._leases: dict[Item, tuple[str, tuple[int, int]]] = {}

    async def live(self) -> None:
        self._basket, self._leases = [], {}
        await super().live()

    def _received(self, item: Item) -> None:
        lease = self._member_now.lease(item.record)
        if self._zombie and lease is not None:
            self._leases[item] = self._member_now.session, lease
        super()._received(item)

    # -- records -----------------------------------------------------------------------------

    async def _answer(self, item: Item) -> None:
        if item.lost:
            if self._zombie and not self.settling:
                await self._go_on_with(item)
            return
        if not self._fares_well():
            self._forget(item)
            self._fail(item)
            return
        self._basket.append(item)
        if len(self._basket) >= self.work.together:
            await self._empty()
        elif len(self._basket) == 1:
            self._handling_now.start(self._empty_soon())

    async def _empty_soon(self) -> None:
        await asyncio.sleep(_GATHER)
        await self._empty()

    async def _empty(self) -> None:
        """All that is handled, in one transaction."""
        items, self._basket = self._basket, []
        mine = [item for item in items if not item.lost]
        if mine:
            await self._book(mine)

    async def _book(self, items: list[Item]) -> None:
        rng = self.rng
        identity, made = rng.randbytes(16), self._make(items)
        outcome = Outcome.UNKNOWN
        for tries in range(rng.choice((1, 1, 2, 4))):
            if tries:
                await self.pause(0.0, 0.3)
            fences = [item.notes.fence(item.spot) for item in items]
            outcome = await self._transact(identity, items, fences, made)
            if outcome is not Outcome.UNKNOWN:
                break
        for item in items:
            if self._zombie and not self.settling and rng.random() < _AGAIN[outcome]:
                await self._go_on_with(item, settled=outcome is Outcome.OK)
        for item in items:
            if item.lost:
                continue
            self._forget(item)
            if outcome is Outcome.OK:
                continue
            # What a program does that cannot know more: it lets go of them, or calls it a failure.
            if rng.random() < 0.5:
                item.notes.told(item.record, "release")
                self._member_now.release(item.record)
            else:
                item.notes.told(item.record, "nack")
                self._member_now.nack(item.record, error=f"the transaction is {outcome}")

    async def _go_on_with(self, item: Item, *, settled: bool = False) -> None:
        """The record was taken away or used up, and the program does as if it were not.

        It has to be refused, unless the record is still this one's to settle, once.
        """
        source: Consumer | None = None
        known = self._leases.get(item)
        # Where partitions have no owners, whoever names a place may settle what is there.
        if (item.fence or settled) and self.rng.random() < 0.5:
            source = _Placed(self.work.group, item.fence)
        elif known is not None:
            source = _Leased(self.work.group, *known)
        if source is not None:
            await self._transact(self.rng.randbytes(16), [item], [item.fence], self._make([item]), source)

    def _forget(self, item: Item) -> None:
        """It is no more in anybody's hands here."""
        self._handling_now.forget(item)
        self._leases.pop(item, None)

    # -- transactions ------------------------------------------------------------------------

    def _make(self, items: list[Item]) -> list[tuple[str, str, str | None]]:
        """Topic, value and key of what is published for them."""
        made = []
        for item in items:
            self._made += 1
            key = item.record.key.decode() if item.record.key else None
            made += [(topic, f"{self.name}.{topic}-{self._made}", key) for topic in MADE]
        return made

    async def _transact(
        self,
        identity: bytes,
        items: list[Item],
        fences: list[int],
        made: list[tuple[str, str, str | None]],
        source: Consumer | None = None,
    ) -> Outcome:
        """
        Args:
            fences: under which the records are consumed, as far as known.
            source: under whose name instead of the member's.
        """
        note = Transacted(
            client=self.name,
            transaction=identity.hex(),
            started=self.now,
            consumed=[
                Consumption(self.work.group, *item.spot, fence)
                for item, fence in zip(items, fences, strict=True)
            ],
            published=[Produced(topic, value, key) for topic, value, key in made],
        )
        self.history.add(note)
        transaction = self._bus_now.transaction(timeout=self.rng.choice(_TIMEOUTS))
        transaction._commit.request.transaction_id = identity
        try:
            async with transaction:
                for topic, value, key in made:
                    transaction.publish(topic, value.encode(), key)
                for item in items:
                    transaction.consume(
                        item.record
                        if source is None
                        else item.record._replace(subscription=cast(Any, source))
                    )
        except HoldfastError as error:
            note.outcome = Outcome.FAIL if isinstance(error, _NOT_DONE) else Outcome.UNKNOWN
            note.error = f"{type(error).__name__}: {error}"[:200]
            note.is_refused = isinstance(error, TransactionRefusedError)
            if source is None and note.is_refused:
                asyncio.get_running_loop().call_soon(self._note_released, items)
        else:
            note.outcome = Outcome.OK
            self._placed(note, transaction)
        note.ended = self.now
        return note.outcome

    def _note_released(self, items: list[Item]) -> None:
        """Note that the client has released the records of a refused transaction.

        The client does that unless the program settles them at once. A later nack or release would apply to
        the record's next delivery, which another handler may have.
        """
        for item in items:
            if self._handling_now.has(item):
                item.notes.told(item.record, "release")
                self._handling_now.lose(item.spot)

    def _placed(self, note: Transacted, transaction: Transaction) -> None:
        for record, ack in zip(note.published, transaction.result.acks, strict=True):
            if ack.offset >= 0:
                record.partition, record.offset = ack.partition, ack.offset
