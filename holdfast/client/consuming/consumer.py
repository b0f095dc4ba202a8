"""Consumes topics as a member of a plain group, one without a definition."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from holdfast.client.consuming.fetch_ahead import PREFETCH_BYTES
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.consuming.membership import NOTHING, Membership
from holdfast.client.model.events import SubscriptionEvent
from holdfast.client.model.inputs import MAX_IN_FLIGHT, check_count
from holdfast.client.model.positions import Place, to_position
from holdfast.client.model.times import Duration
from holdfast.client.model.types import Record
from holdfast.client.transport.connection import Connection
from holdfast.v1 import bus_pb2

__all__ = ["NOTHING", "Subscription"]


class Subscription(Membership):
    """Yields the records of a group's topics, as an async iterator. Made by ``Client.subscribe``.

    Delivery is at least once: after a broken connection or a change of leader
    the records not acknowledged come again. Iterate in one task, or in
    several: each record goes to one of them.
    """

    def __init__(
        self,
        connection: Connection,
        topics: Sequence[str],
        group: str,
        *,
        max_in_flight: int,
        initial: Place,
        auto_ack: bool,
        name: str,
        member_id: str,
        give_up_after: float | None,
        timeout: float,
        on_event: Callable[[SubscriptionEvent], None] | None,
        on_end: Callable[[Membership], None],
        prefetch_bytes: int = PREFETCH_BYTES,
    ) -> None:
        check_count(max_in_flight, "max_in_flight", MAX_IN_FLIGHT)
        hello = bus_pb2.SubscribeStart(
            group=group,
            topics=list(topics),
            initial=to_position(initial, "initial", connection.effects.wall_us()),
            format=bus_pb2.FORMAT_BATCHES,
            consumer_name=name,
            protocol=2,
            member_id=member_id,
            concurrency=1,
            prefetch_bytes=prefetch_bytes,
            plain=True,
        )
        link = GroupStream(
            connection,
            hello,
            max_in_flight=max_in_flight,
            give_up_after=give_up_after,
            timeout=timeout,
            on_event=on_event,
        )
        super().__init__(link, on_end)
        self.auto_ack = auto_ack

    async def committed(self, timeout: Duration | None = None) -> dict[tuple[str, int], int]:  # type: ignore[override]
        """Wait until the acknowledgements so far are durable on a majority.

        Returns:
            The group's committed offsets by (topic, partition). Records before such an offset are not
            delivered again. Of the records after it, only the unacknowledged ones are.

        Raises:
            DeadlineExceededError: not within ``timeout`` seconds.
            HoldfastError: the subscription failed.
        """
        await self.settled(timeout)
        view = self._core.view
        return {place: max(start, view.committed.get(place, 0)) for place, start in view.starts.items()}

    def consumed(self, records: Iterable[Record]) -> None:
        """Note that a transaction has settled these records; ``committed`` counts them."""
        for record in records:
            self.ack(record)

    @property
    def by_place(self) -> bool:
        """Tell whether transactions name records by place, not by lease. See ``Membership.by_place``."""
        return self.link.speaks_first_protocol or self.link.closed

    def fence(self, topic: str, partition: int) -> int:
        """Return the generation since which this member owns the partition; 0: not known."""
        found = self._core.records.partitions.get((topic, partition))
        return found.fence if found is not None and found.slot else 0
