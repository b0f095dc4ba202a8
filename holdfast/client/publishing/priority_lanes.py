"""One producer for each priority, so that critical records do not wait behind bulk ones."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from holdfast.client.model.options import ClientOptions
from holdfast.client.publishing.producer import Producer
from holdfast.client.transport.connection import Connection
from holdfast.errors import HoldfastError
from holdfast.priorities import Priority, parse_priority


class Producers:
    """The producers of a client. Each has a stream and a buffer of its own.

    Attributes:
        default: of records without a priority, in topics without one.
        by_topic: of the others, whose topics have a priority: known once a topic was looked up.
    """

    def __init__(self, connection: Connection, options: ClientOptions) -> None:
        self._connection = connection
        self._options = options
        self.by_topic: dict[str, Producer] = {}
        self.default = Producer(connection, options, move=self._move)
        self._by_priority: dict[Priority, Producer] = {}

    def of(self, topic: str, priority: str | None) -> Producer:
        """The producer of a record.

        Raises:
            InvalidArgumentError: there is no such priority.
        """
        if priority is None:
            return self.by_topic.get(topic, self.default)
        return self._of(parse_priority(priority))

    @property
    def buffered(self) -> int:
        """Bytes of records that were handed over and are not settled."""
        return sum(producer.buffered for producer in self.all)

    @property
    def waiting(self) -> int:
        """Records that are not acknowledged."""
        return sum(producer.waiting for producer in self.all)

    async def flush(self) -> None:
        """See ``Client.flush``."""
        await self._each(Producer.flush)

    async def drain(self) -> None:
        """See ``Client.drain``."""
        await self._each(Producer.drain)

    async def close(self) -> None:
        """See ``Producer.close``."""
        await self._each(Producer.close)

    async def abort(self, error: HoldfastError) -> None:
        """See ``Producer.abort``."""
        await self._each(lambda producer: producer.abort(error))

    def forget(self, topic: str) -> None:
        """What was known of a topic holds no longer."""
        for producer in self.all:
            producer.forget(topic)

    @property
    def all(self) -> list[Producer]:
        """Those that there are."""
        return [self.default, *self._by_priority.values()]

    async def _each(self, work: Callable[[Producer], Awaitable[None]]) -> None:
        """Have the default one done first: until it has looked up a topic, it holds records of the others.

        Raises:
            HoldfastError: the first failure; the others have ended by then.
        """
        failed: BaseException | None = None
        try:
            await work(self.default)
        except HoldfastError as error:
            failed = error
        if self._by_priority:  # there may be more of them by now
            others = map(work, self._by_priority.values())
            for ended in await asyncio.gather(*others, return_exceptions=True):
                failed = failed or ended
        if failed is not None:
            raise failed

    def _of(self, priority: Priority) -> Producer:
        producer = self._by_priority.get(priority)
        if producer is None:
            producer = self._by_priority[priority] = Producer(self._connection, self._options, priority)
        return producer

    def _move(self, topic: str, priority: int) -> Producer | None:
        """Who publishes to a topic of this priority from now on; None: the default one.

        It stays so: records that are under way must not be passed by later ones.
        """
        if priority not in (Priority.CRITICAL, Priority.BULK):
            return None
        producer = self.by_topic[topic] = self._of(Priority(priority))
        producer.go_by_topic(topic)
        return producer
