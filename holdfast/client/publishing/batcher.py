"""Collects records into batches, and decides when each batch is sent. No I/O, no clock of its own.

A record joins its partition's open batch, which is encoded when it is sent. A partition's batches are sent,
retried and acknowledged strictly in order. This order and the sequence numbers make a retry harmless.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Any

import xxhash

from holdfast.client.publishing.batches import (
    RECORD_OVERHEAD,
    AckFuture,
    BulkPublish,
    PartitionQueue,
    PublishBatch,
    Request,
    TopicQueue,
    next_epoch,
)
from holdfast.client.publishing.buffer import Buffer
from holdfast.client.publishing.sent_batches import OnSettled, Settlement
from holdfast.codec.wire_format import varint
from holdfast.common.gc_pause import CollectorPause
from holdfast.errors import HoldfastError, InvalidArgumentError, RecordTooLargeError
from holdfast.records import Compression, Headers
from holdfast.v1 import bus_pb2

#: The maximum bytes of one request. Brokers accept 16 MiB and gRPC 64 MiB, but larger requests are no faster.
_MAX_REQUEST_BYTES = 4 << 20

#: The maximum number of batches in a request. The brokers work on one request while the client encodes the
#: next, which one large request would not allow.
_MAX_REQUEST_BATCHES = 256

#: A larger record does not fit into a gRPC message, whatever the brokers' limits are.
MAX_RECORD_BYTES = 60 << 20

#: The maximum number of records in a batch. Brokers resend a whole batch for each part that a consumer takes.
MAX_RECORDS = 4096

#: ``publish_many`` closes a batch at this size, because a larger batch would hardly be more efficient.
_WELL_FILLED = 64 << 10

#: The client trusts a topic's cached size limit for this long. Afterwards, brokers judge oversized records.
_LIMIT_SECONDS = 1.0

_hash_key = xxhash.xxh64_intdigest

#: Picks the entries at certain indexes from a list of values, keys or times.
_Pick = Callable[[Sequence[Any]], Sequence[Any]]
#: One call's records for one partition: their indexes, a ``_Pick`` for the indexes, their values, their size.
_Piece = tuple[list[int], _Pick, Sequence[bytes], int]


class Batcher(Settlement):
    """Batches the records of all topics of one producer.

    Args:
        on_work: called with a topic that had nothing to send and now has; sets ``armed``.
        on_full: called with a topic that has a full batch.
        on_doubt: called with a topic whose cached limit is old, and would refuse a record.
        on_lost: called with the topic and the error of failed records that no caller awaits.
        priority: the wire value for all requests. With 0, each topic's own priority applies.
        on_settled: see ``Settlement``.
        traced: tell brokers which records belong to traces that are sampled.
    """

    def __init__(
        self,
        *,
        producer_id: int,
        batch_bytes: int,
        max_in_flight: int,
        buffer: Buffer,
        compression: Compression,
        now: Callable[[], float],
        on_work: Callable[[TopicQueue], None],
        on_full: Callable[[TopicQueue], None],
        on_lost: Callable[[str, HoldfastError], None],
        on_doubt: Callable[[TopicQueue], None] = lambda _: None,
        priority: int = 0,
        on_settled: OnSettled | None = None,
        traced: bool = False,
    ) -> None:
        super().__init__(buffer, compression, on_lost, on_settled)
        self._priority: Any = int(priority)
        #: Requests for these topics carry no priority, so that the topic's own priority applies.
        self.go_by_topic: set[str] = set()
        self._traced = traced
        self._producer_id = producer_id
        self._batch_bytes = self._full_batch_bytes = batch_bytes
        self._request_bytes = _MAX_REQUEST_BYTES
        self._max_in_flight = max_in_flight
        self._now = now
        self._on_work = on_work
        self._on_full = on_full
        self._on_doubt = on_doubt
        self._numbers = 0
        #: The next request is the first one that this stream sends after a refusal.
        self.resumes = False
        #: The size of the last headers is cached, because records within one span share their headers.
        self._sized: Headers = ()
        self._headers_size = 0

    # -- taking records ----------------------------------------------------------

    def topic(self, name: str) -> TopicQueue:
        """Return a topic's queue, or raise ``InvalidArgumentError`` if the name is empty or no string."""
        topic = self.topics.get(name)
        if topic is None:
            if not isinstance(name, str) or not name:
                raise InvalidArgumentError("topic must be a name", metadata={"field": "topic"})
            topic = self.topics[name] = TopicQueue(name, self._epochs.get(name, 0))
        return topic

    def add(
        self,
        name: str,
        value: bytes,
        key: bytes,
        time_us: int,
        headers: Headers | None,
        future: AckFuture | None,
        timeout: float,
    ) -> None:
        """Add a record to the open batch of its partition.

        Raises:
            OverloadedError: ``max_buffered_bytes`` are waiting already.
            RecordTooLargeError: the record exceeds a limit that the brokers have just named.
        """
        topic = self.topics.get(name) or self.topic(name)
        size = len(value) + len(key) + RECORD_OVERHEAD
        if headers:
            if headers is not self._sized:
                self._sized, self._headers_size = headers, _size_of(headers)
            size += self._headers_size
        buffer = self.buffer
        if buffer.used + size > buffer.capacity:
            buffer.check(size, name)
        if size > MAX_RECORD_BYTES or 0 < topic.max_record_bytes < size - RECORD_OVERHEAD:
            if size > MAX_RECORD_BYTES or self._now() < topic.looked_up + _LIMIT_SECONDS:
                raise _too_large(size - RECORD_OVERHEAD, topic)
            self._on_doubt(topic)  # The limit may have been raised, so the brokers decide about this record.
        if key:
            queue = topic.queues[_hash_key(key) % topic.partitions] if topic.partitions else topic.sticky
        else:
            if topic.keyless >= topic.turn_ends:
                topic.move_sticky()
            topic.keyless += 1
            queue = topic.sticky
        batch = queue.open
        if (
            batch is None
            or batch.size + size > self._batch_bytes
            or len(batch.values) >= MAX_RECORDS
            or batch.timeout != timeout
        ):
            batch = self._next_batch(queue, size, timeout, keyed=bool(key))
        buffer.used += size
        batch.size += size
        # This code runs for every record, so it is inlined instead of being a method of PublishBatch.
        if future is not None:
            if batch.futures is None:
                batch.futures = [None] * len(batch.values)
            batch.futures.append(future)
        elif batch.futures is not None:
            batch.futures.append(None)
        if headers:
            batch.headers[len(batch.values)] = headers
        batch.values.append(value)
        batch.keys.append(key)
        batch.times.append(time_us)
        if not topic.armed:
            self._on_work(topic)

    def _next_batch(self, queue: PartitionQueue, size: int, timeout: float, *, keyed: bool) -> PublishBatch:
        """Close the queue's open batch, and return a batch with room for the record."""
        topic = queue.topic
        if queue.open is not None:
            queue.close()
            self._on_full(topic)
            if queue is topic.sticky:
                topic.move_sticky()
                if not keyed:
                    queue = topic.sticky
        batch = queue.open
        if batch is not None:
            if (
                batch.size + size <= self._batch_bytes
                and len(batch.values) < MAX_RECORDS
                and batch.timeout == timeout
            ):
                return batch
            queue.close()
        batch = queue.open = PublishBatch(queue, self._now(), timeout)
        topic.pending[queue] = None
        return batch

    def add_columns(
        self,
        topic: TopicQueue,
        values: Sequence[bytes],
        keys: Sequence[bytes] | None,
        times: Sequence[int],
        headers: Headers | None,
        timeout: float,
        bulk: BulkPublish,
        at: int,
    ) -> None:
        """Add a call's records from its index ``at`` on. The topic's partitions must be known.

        Every record gets ``headers``. Records with keys join their partition's open batch, because a single
        call that spreads over many partitions would make small batches.
        """
        overhead = RECORD_OVERHEAD + (_size_of(headers) if headers else 0)
        topic.cool_down(self._now())
        if keys is None:
            step = min(self._fitting(_average(values)), _share(topic, len(values)))
            for start in range(0, len(values), step):
                cut = slice(start, start + step)
                part = values[cut]
                queue = topic.sticky
                queue.close()
                size = sum(map(len, part)) + overhead * len(part)
                no_keys = [b""] * len(part)
                self._take(queue, part, no_keys, times[cut], size, headers, timeout, bulk, at + start)
                queue.close()
                topic.move_sticky()
            self._alert(topic, full=True)
            return
        full = False
        same_time = times.count(times[0]) == len(times)
        with CollectorPause():
            for number, all_rows in _spread(keys, topic).items():
                queue = topic.queues[number]
                for rows, pick, part, value_bytes in self._pieces(values, all_rows):
                    part_keys = pick(keys)
                    stamps = times[: len(rows)] if same_time else pick(times)
                    size = value_bytes + sum(map(len, part_keys)) + overhead * len(rows)
                    row = at + rows[0]
                    full |= self._take(queue, part, part_keys, stamps, size, headers, timeout, bulk, row)
        self._alert(topic, full=full)

    def _pieces(self, values: Sequence[bytes], rows: list[int]) -> list[_Piece]:
        """Cut the rows of one partition into pieces that each fit a batch."""
        whole = _piece(values, rows)
        count, size = len(rows), whole[-1]
        if count <= MAX_RECORDS and size + RECORD_OVERHEAD * count <= self._batch_bytes:
            return [whole]
        step = self._fitting(size // count + RECORD_OVERHEAD)
        return [_piece(values, rows[start : start + step]) for start in range(0, count, step)]

    def whole_batches(self, values: Sequence[bytes], size: int) -> int:
        """Return how many records make about ``size`` bytes of whole batches, and at least one batch."""
        average = _average(values)
        step = self._fitting(average)
        return step * max(1, size // (step * average))

    def _fitting(self, average: int) -> int:
        """Return how many records of this average size fill a batch."""
        return max(1, min(MAX_RECORDS, self._batch_bytes // average))

    def _take(
        self,
        queue: PartitionQueue,
        values: Sequence[bytes],
        keys: Sequence[bytes],
        times: Sequence[int],
        size: int,
        headers: Headers | None,
        timeout: float,
        bulk: BulkPublish,
        at: int,
    ) -> bool:
        """Add records of ``size`` bytes to the open batch or a new one; return whether a batch is full."""
        full = False
        batch = queue.open
        if batch is not None and (
            batch.size + size > self._batch_bytes
            or len(batch.values) + len(values) > MAX_RECORDS
            or batch.timeout != timeout
        ):
            queue.close()
            batch, full = None, True
        if batch is None:
            batch = queue.open = PublishBatch(queue, self._now(), timeout)
            queue.topic.pending[queue] = None
        batch.extend(values, keys, times, headers, bulk, at)
        batch.size += size
        self.buffer.used += size
        if batch.size >= _WELL_FILLED:
            queue.close()
            full = True
        return full

    def _alert(self, topic: TopicQueue, *, full: bool) -> None:
        """Tell the producer that a topic has new records."""
        if not topic.armed:
            self._on_work(topic)
        # While a request is in flight, only a full batch is sent before the linger time ends.
        if full and not topic.hurried:
            self._on_full(topic)

    def route(self, topic: TopicQueue, partitions: int, max_record_bytes: int) -> None:
        """Create a topic's partition queues, and move the records that waited for the lookup into them."""
        topic.partitions = partitions
        topic.max_record_bytes, topic.looked_up = max_record_bytes, self._now()
        topic.queues = [PartitionQueue(topic, number) for number in range(partitions)]
        topic.sticky = topic.queues[self._producer_id % partitions]
        topic.begin_turn()
        for batch in self._take_unrouted(topic):
            self._reroute(topic, batch)

    def hand_over(self, topic: TopicQueue, other: Batcher) -> None:
        """Give another batcher the unsent records that wait for the topic's lookup."""
        for batch in self._take_unrouted(topic):
            other._reroute(other.topic(topic.name), batch)

    def _take_unrouted(self, topic: TopicQueue) -> list[PublishBatch]:
        unrouted = topic.unrouted
        waiting = list(unrouted.batches())
        unrouted.waiting.clear()
        unrouted.open = None
        topic.pending.pop(unrouted, None)
        self.buffer.used -= sum([batch.size for batch in waiting])
        return waiting

    def _reroute(self, topic: TopicQueue, batch: PublishBatch) -> None:
        futures = batch.futures or repeat(None)
        rows = zip(batch.values, batch.keys, batch.times, futures, strict=False)
        # Lift the buffer's limit meanwhile, because the buffer has already admitted these records.
        bound, self.buffer.capacity = self.buffer.capacity, 1 << 62
        for index, (value, key, time_us, future) in enumerate(rows):
            try:
                self.add(topic.name, value, key, time_us, batch.headers.get(index), future, batch.timeout)
            except RecordTooLargeError as error:
                if future is None:
                    self._on_lost(topic.name, error)
                elif not future.done():
                    future.set_exception(error)
        self.buffer.capacity = bound

    # -- sending -----------------------------------------------------------------

    def limit_requests(self, size: int) -> None:
        """Limit the bytes of new requests and batches. A closed batch stays whole, with its sequences."""
        self._request_bytes = min(size, _MAX_REQUEST_BYTES)
        self._batch_bytes = min(size, self._full_batch_bytes)

    def ready(self, topic: TopicQueue) -> bool:
        """Tell whether a request for the topic should be sent now.

        With no request in flight, any batch is sent. Otherwise a small batch waits until the linger time is
        over and at most one request is in flight, because waiting makes larger batches under load. If the
        small batches need several requests, they wait for all answers, and are then sent without a pause.
        """
        if self.refused or topic.in_flight >= self._max_in_flight:
            return False
        if not topic.pending or not topic.partitions:
            return False
        if topic.in_flight == 0 or topic.left_over:
            return True
        if topic.due and topic.in_flight < 2 and len(topic.pending) <= _MAX_REQUEST_BATCHES:
            return True
        return any(queue.waiting for queue in topic.pending)

    def next_request(self, topic: TopicQueue) -> Request | None:
        """Build a request with at most one batch per partition; return None if no batch may be sent."""
        batches: list[PublishBatch] = []
        size = 0
        emptied: list[PartitionQueue] = []
        # Only the partitions that are pending now are sent. Later records wait and form larger batches.
        to_send = topic.left_over or len(topic.pending)
        for queue in topic.pending:
            if len(batches) == _MAX_REQUEST_BATCHES:
                break
            if batches and size + queue.first_size() > self._request_bytes:
                continue  # The batch stays open for more records.
            batch = self._leaving(queue)
            if batch is None:
                emptied.append(queue)
                continue
            if not queue.may_leave(batch) or (
                batches
                and (
                    size + batch.size > self._request_bytes
                    or batch.alone
                    or next_epoch(batch) != batches[0].epoch
                )
            ):
                continue
            self._depart(queue, batch)
            batches.append(batch)
            size += batch.size
            if not queue.waiting and queue.open is None:
                emptied.append(queue)
            if batch.alone:
                break
        topic.left_over = max(0, to_send - len(batches)) if len(batches) == _MAX_REQUEST_BATCHES else 0
        for queue in emptied:
            topic.pending.pop(queue, None)
        for batch in batches:
            if batch.queue in topic.pending:
                # The queue moves to the back, so that partitions take turns when requests are full.
                del topic.pending[batch.queue]
                topic.pending[batch.queue] = None
        if not topic.pending:
            topic.due = False
        if not batches:
            return None
        self._numbers += 1
        request = Request(self._numbers, topic, batches, size)
        topic.in_flight += 1
        self.requests.append(request)
        return request

    def _leaving(self, queue: PartitionQueue) -> PublishBatch | None:
        """Encode and return the queue's next batch. Fail any batch that cannot be encoded."""
        while True:
            if not queue.waiting:
                if queue.open is None:
                    return None
                queue.close()
                if queue.topic.sticky is queue:
                    queue.topic.move_sticky()
            queue.join_epoch()
            batch = queue.waiting[0]
            if batch.data:
                return batch
            try:
                batch.encode(self._compression, traced=self._traced)
            except HoldfastError as error:
                queue.waiting.popleft()
                self._fail(batch, error)
            else:
                return batch

    def _depart(self, queue: PartitionQueue, batch: PublishBatch) -> None:
        queue.waiting.popleft()
        if batch.base_sequence < 0:
            batch.epoch = queue.epoch
            batch.base_sequence = queue.next_sequence
            queue.next_sequence += batch.count
        queue.in_flight.append(batch)

    def message(self, request: Request) -> bytes:
        """Serialise a request by hand, because a protobuf message would copy the batches four times."""
        topic = request.topic.name.encode()
        parts = [b"\x0a", varint(len(topic)), topic]
        for batch in request.batches:
            envelope, records = batch.data
            size = len(envelope) + len(records)
            # These are the fields of a PartitionBatch. Protobuf leaves out a number that is 0.
            head = batch.queue.field
            if batch.base_sequence:
                head += b"\x10" + varint(batch.base_sequence)
            head += b"\x1a" + varint(size)
            parts += (b"\x1a", varint(len(head) + size), head, envelope, records)
        priority: Any = 0 if request.topic.name in self.go_by_topic else self._priority
        parts.append(
            bus_pb2.PublishRequest(
                producer_id=self._producer_id,
                producer_epoch=request.batches[0].epoch,
                request_id=request.number,
                takes_refusals=True,
                takes_invalid_records=True,
                schema_revision=min(
                    filter(None, [batch.schema_revision for batch in request.batches]), default=0
                ),
                priority=priority,
                traces=[trace for batch in request.batches for trace in batch.traces],
                resumes=self.resumes,
            ).SerializeToString()
        )
        self.resumes = False
        return b"".join(parts)


def _size_of(headers: Headers) -> int:
    size = 0
    for name, value in headers:
        size += len(name) + len(value)
    return size


def _average(values: Sequence[bytes]) -> int:
    return sum(map(len, values)) // len(values) + RECORD_OVERHEAD


def _share(topic: TopicQueue, count: int) -> int:
    """Count a call's records without a key, and return how many of them each partition gets in its turn."""
    topic.keyless += count
    topic.begin_turn()
    return max(topic.turn_ends - topic.keyless, -(-count // topic.partitions))


def _spread(keys: Sequence[bytes], topic: TopicQueue) -> dict[int, list[int]]:
    """Return the ascending indexes of each partition's records."""
    rows: defaultdict[int, list[int]] = defaultdict(list)
    partitions = topic.partitions
    for index, key in enumerate(keys):
        rows[_hash_key(key) % partitions if key else -1].append(index)
    if keyless := rows.pop(-1, None):
        step = _share(topic, len(keyless))
        for start in range(0, len(keyless), step):
            rows[topic.sticky.number] = sorted(rows[topic.sticky.number] + keyless[start : start + step])
            topic.move_sticky()
    return rows


def _piece(values: Sequence[bytes], rows: list[int]) -> _Piece:
    """Pick the values at these indexes with a single ``itemgetter`` call, and return them as a piece."""
    # For a single index, itemgetter would return the entry itself and not a sequence.
    pick: _Pick = itemgetter(*rows) if len(rows) > 1 else itemgetter(slice(rows[0], rows[0] + 1))
    picked = pick(values)
    return rows, pick, picked, sum(map(len, picked))


def _too_large(size: int, topic: TopicQueue) -> RecordTooLargeError:
    limit = topic.max_record_bytes or MAX_RECORD_BYTES
    return RecordTooLargeError(
        f"record of {size} bytes is over the limit of {limit} bytes of topic {topic.name}",
        metadata={"size": str(size), "limit": str(limit)},
    )
