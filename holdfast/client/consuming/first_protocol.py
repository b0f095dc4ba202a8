"""Translates subscriptions for a leader of release 0.1, which speaks only protocol 0.

Such a leader has no leases: it takes acks by offset, and redelivers records only to the next stream. When a
stream ends it forgets the acks beyond a gap, so the client remembers them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import cast

import grpc

from holdfast.client.consuming.acks import PartitionAcks
from holdfast.client.consuming.record_states import PartitionId
from holdfast.common.offset_runs import offsets_of
from holdfast.errors import UnavailableError
from holdfast.v1 import bus_pb2

#: The heartbeat interval is long, because a leader of release 0.1 expects no heartbeats.
_HEARTBEAT_MS = 60_000

Stream = grpc.aio.StreamStreamCall[bus_pb2.SubscribeRequest, bus_pb2.SubscribeResponse]


class FirstProtocol:
    """Holds the acks of one subscription across its streams."""

    def __init__(self) -> None:
        self.partitions: dict[PartitionId, PartitionAcks] = {}

    def over(self, call: Stream) -> Stream:
        """Wrap a call of protocol 0 so that it takes and returns messages of protocol 2."""
        return cast(Stream, _Call(self, call))


class _Call:
    """Translates the messages of one Subscribe call between protocols 2 and 0."""

    def __init__(self, memory: FirstProtocol, call: Stream) -> None:
        self._memory = memory
        self._call = call
        self._responses: deque[bus_pb2.SubscribeResponse] = deque()
        #: The read of the broker's next message. It goes on while ``read`` returns a confirmation.
        self._reading: asyncio.Future[object] | None = None
        #: This event wakes ``read``: the broker's message has arrived, or a Settle was confirmed.
        self._wake_reader = asyncio.Event()
        self._fresh = True
        self._aliases: dict[PartitionId, int] = {}
        self._partition_ids: dict[int, PartitionId] = {}
        self._last_alias = 0
        #: This maps each unconfirmed Settle's number to the committed offsets at which it counts as durable.
        self._waiting: dict[int, dict[PartitionId, int]] = {}

    # -- to the broker ------------------------------------------------------------

    async def write(self, request: bus_pb2.SubscribeRequest) -> None:
        """Send a start, credits or acks in protocol 0, and drop other requests.

        Raises:
            UnavailableError: protocol 0 has no nacks; the records come again over another stream.
        """
        kind = request.WhichOneof("kind")
        if kind == "start":
            start = request.start
            plain = bus_pb2.SubscribeStart(
                group=start.group,
                topics=start.topics,
                initial=start.initial,
                format=start.format,
                credits=start.credits,
                consumer_name=start.consumer_name,
            )
            await self._call.write(bus_pb2.SubscribeRequest(start=plain))
        elif kind == "credit":
            await self._call.write(request)
        elif kind == "settle":
            await self._settle(request.settle)

    async def _settle(self, settle: bus_pb2.Settle) -> None:
        if settle.nacks:
            raise UnavailableError("a broker of release 0.1 redelivers records only to new streams")
        for ack in settle.acks:
            partition = self._memory.partitions.get(self._partition_ids.get(ack.slot, ("", 0)))
            if partition is not None:
                for offset in offsets_of(ack.base, ack.runs):
                    partition.ack(offset)
        await self._send_acks()
        goals = {partition_id: acks.goal() for partition_id, acks in self._memory.partitions.items()}
        self._waiting[settle.number] = goals
        self._confirm()
        if settle.credits:
            await self._call.write(bus_pb2.SubscribeRequest(credit=bus_pb2.Credit(records=settle.credits)))

    async def _send_acks(self) -> None:
        ranges = []
        for (topic, number), partition in self._memory.partitions.items():
            ranges += [
                bus_pb2.AckRange(topic=topic, partition=number, first_offset=first, last_offset=end - 1)
                for first, end in partition.pending
            ]
            partition.pending.clear()
        if ranges:
            await self._call.write(bus_pb2.SubscribeRequest(ack=bus_pb2.Ack(ranges=ranges)))

    async def done_writing(self) -> None:
        """Close the sending side; the broker ends the stream when all acks are durable."""
        await self._call.done_writing()

    def cancel(self) -> bool:
        """Cancel the call."""
        if self._reading is not None:
            self._reading.cancel()
        return self._call.cancel()

    # -- from the broker ------------------------------------------------------------

    async def read(self) -> object:
        """Return the broker's next message, translated to protocol 2, or the end-of-stream marker."""
        while not self._responses:
            if self._reading is None:
                self._reading = asyncio.ensure_future(self._call.read())
                self._reading.add_done_callback(lambda _: self._wake_reader.set())
            if not self._reading.done():
                self._wake_reader.clear()
                await self._wake_reader.wait()
                continue
            response, self._reading = self._reading.result(), None
            if not isinstance(response, bus_pb2.SubscribeResponse):
                return response  # The stream has ended.
            kind = response.WhichOneof("kind")
            if kind == "assignment":
                self._assign(response.assignment)
            elif kind == "delivery":
                await self._deliver(response.delivery)
            elif kind == "committed":
                for part in response.committed.offsets:
                    partition = self._memory.partitions.get((part.topic, part.partition))
                    if partition is not None:
                        partition.commit(part.offset)
                self._responses.append(response)
                self._confirm()
            elif kind == "ack_refused":
                self._refuse(response.ack_refused)
        return self._responses.popleft()

    def _assign(self, assignment: bus_pb2.Assignment) -> None:
        partitions = self._memory.partitions
        starts = {(part.topic, part.partition): part.start_offset for part in assignment.partitions}
        for partition_id in [partition_id for partition_id in partitions if partition_id not in starts]:
            del partitions[partition_id]
        for partition_id in [partition_id for partition_id in self._aliases if partition_id not in starts]:
            del self._partition_ids[self._aliases.pop(partition_id)]
        for part in assignment.partitions:
            partition_id = part.topic, part.partition
            if partition_id not in partitions:
                partitions[partition_id] = PartitionAcks(part.start_offset)
            elif self._fresh:
                partitions[partition_id].restart(part.start_offset)
            if partition_id not in self._aliases:
                self._last_alias += 1
                self._aliases[partition_id] = self._last_alias
                self._partition_ids[self._last_alias] = partition_id
            part.slot = self._aliases[partition_id]
        if self._fresh:
            self._fresh = False
            definition = bus_pb2.GroupDefinition(
                ordering=bus_pb2.ORDERING_PARTITION, semantics=bus_pb2.SEMANTICS_AT_LEAST_ONCE
            )
            welcome = bus_pb2.Welcome(heartbeat_ms=_HEARTBEAT_MS, definition=definition)
            self._responses.append(bus_pb2.SubscribeResponse(welcome=welcome))
        self._responses.append(bus_pb2.SubscribeResponse(assignment=assignment))

    async def _deliver(self, delivery: bus_pb2.Delivery) -> None:
        """Queue a delivery without the records acknowledged on an earlier stream, and ack those again."""
        found = bus_pb2.Delivery()
        again = 0
        for stored in delivery.batches:
            partition = self._memory.partitions.get((stored.topic, stored.partition))
            if partition is None:
                continue  # The partition was taken from this member meanwhile.
            at, stop = stored.first_offset, stored.last_offset + 1
            for first, end in [*partition.deliver(at, stop), (stop, stop)]:
                if at < first:
                    part = found.batches.add()
                    part.CopyFrom(stored)
                    part.first_offset, part.last_offset = at, first - 1
                at = end
                again += end - first
        if again:
            await self._send_acks()
            await self._call.write(bus_pb2.SubscribeRequest(credit=bus_pb2.Credit(records=again)))
        if found.batches:
            self._responses.append(bus_pb2.SubscribeResponse(delivery=found))

    def _refuse(self, refused: bus_pb2.AckRefused) -> None:
        span = refused.range
        alias = self._aliases.get((span.topic, span.partition), 0)
        settled = bus_pb2.Settled()
        settled.refusals.add(
            slot=alias, first_offset=span.first_offset, last_offset=span.last_offset, error=refused.error
        )
        self._responses.append(bus_pb2.SubscribeResponse(settled=settled))

    def _confirm(self) -> None:
        """Confirm the Settles whose acks are durable up to the first unacknowledged record."""
        partitions = self._memory.partitions
        for number, goals in list(self._waiting.items()):
            if all(
                partition_id not in partitions or partitions[partition_id].committed >= goal
                for partition_id, goal in goals.items()
            ):
                del self._waiting[number]
                self._responses.append(bus_pb2.SubscribeResponse(settled=bus_pb2.Settled(number=number)))
                self._wake_reader.set()
