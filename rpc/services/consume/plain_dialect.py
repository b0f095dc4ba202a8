"""Translates between clients of protocol 0 and groups, which speak protocol 2.

These clients know partitions by name, acknowledge ranges of offsets that are taken whole or not at all, and
leave by closing their side of the stream.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.cluster.delivery.group.live_groups import LiveGroups
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.errors import (
    FencedError,
    HoldfastError,
    InvalidArgumentError,
    NotDeliveredError,
    UnknownTopicError,
)
from holdfast.rpc.node.status import to_wire
from holdfast.v1 import bus_pb2

#: The broker handles this many ranges of one message before it lets other tasks run.
_STEP = 1_000


class PlainDialect:
    """Translates the acks and control messages of one stream of protocol 0."""

    def __init__(self, live: LiveGroups, session: Session) -> None:
        self._live = live
        self._session = session
        #: This maps (topic, partition) to its latest alias, and to the offset at which delivery began.
        self._aliases: dict[tuple[str, int], tuple[int, int]] = {}

    def settles(self, ack: bus_pb2.Ack) -> Iterator[bus_pb2.Settle]:
        """Translate an Ack into Settles of bounded size, and refuse its invalid ranges."""
        for start in range(0, len(ack.ranges), _STEP):
            settle = bus_pb2.Settle()
            for item in ack.ranges[start : start + _STEP]:
                try:
                    settle.acks.append(self._runs(item))
                except HoldfastError as error:
                    self._refuse(item, error)
            yield settle

    def response(self, response: bus_pb2.SubscribeResponse) -> bus_pb2.SubscribeResponse | None:
        """Translate a control message for the client; return None if it is not passed on.

        The refusals in a Settled are queued as separate messages.

        Raises:
            UnknownTopicError: a topic that the client reads has been deleted.
        """
        kind = response.WhichOneof("kind")
        if kind == "assignment":
            self._note(response.assignment)
        elif kind == "settled":
            names = {alias: name for name, (alias, _) in self._aliases.items()}
            for refusal in response.settled.refusals:
                topic, partition = names.get(refusal.slot, ("", 0))
                refused = bus_pb2.AckRefused(error=refusal.error)
                refused.range.topic, refused.range.partition = topic, partition
                refused.range.first_offset, refused.range.last_offset = (
                    refusal.first_offset,
                    refusal.last_offset,
                )
                self._session.send(ack_refused=refused)
            return None
        elif kind not in ("committed", "ack_refused", "notice"):
            return None
        return response

    def _note(self, assignment: bus_pb2.Assignment) -> None:
        for topic in assignment.missing_topics:
            raise UnknownTopicError(f"topic {topic!r} was deleted", metadata={"topic": topic})
        for part in assignment.partitions:
            known = self._aliases.get((part.topic, part.partition))
            if known is None or known[0] != part.slot:
                self._aliases[part.topic, part.partition] = part.slot, part.start_offset

    def _runs(self, item: bus_pb2.AckRange) -> bus_pb2.OffsetRuns:
        """Convert a range of acknowledged offsets to the runs of an alias.

        Raises:
            HoldfastError: the range is empty or was not delivered to this client, or its partition moved.
        """
        first, last = item.first_offset, item.last_offset
        if last < first:
            raise InvalidArgumentError(
                f"ack range {first}..{last} is empty", metadata={"field": "ack.ranges.last_offset"}
            )
        where = f"partition {item.partition} of {item.topic!r}"
        alias, start = self._aliases.get((item.topic, item.partition), (0, 0))
        if not alias:
            raise NotDeliveredError(f"no records of {where} were delivered here")
        partition_state = self._live.partition_at(self._session, alias)
        if partition_state is None or partition_state.owner != self._session.member:
            raise FencedError(
                f"{where} has moved to another member; what was not acknowledged is delivered there"
            )
        if first < start or last >= partition_state.flow.cursor:
            raise NotDeliveredError(
                f"offsets {first}..{last} of {where} were not all delivered to this member"
            )
        return bus_pb2.OffsetRuns(slot=alias, base=first, runs=(0, last - first + 1))

    def _refuse(self, item: bus_pb2.AckRange, error: HoldfastError) -> None:
        self._session.send(ack_refused=bus_pb2.AckRefused(range=item, error=to_wire(error)))
