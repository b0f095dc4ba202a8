"""Settles sent batches after answers, refusals, broken streams and timeouts. No I/O.

The following rules store records exactly once and in order. Each has a test that fails without it, in
``tests/publishing/client/test_batcher_model.py``. A producer has a random id, and an epoch and a sequence
for each partition.

1. A partition's batches are sent, retried and settled in order. At most 8 are in flight, because a broker
   remembers only that many.
2. A stream is abandoned after any failure. Its batches return to the front of their queues, and are retried
   with the same sequences. Answers after a refusal are still read, so that fewer outcomes are unknown.
3. A batch is *uncertain* if an attempt ended with an unknown outcome. It may be stored, so a retry must use
   the same sequence. If it fails for good, the batches that were in flight behind it fail with
   ``OutcomeUnknownError``, because new sequences could store them twice.
4. After a batch fails for good, the later batches get new sequences in a new epoch. They are sent only when
   the earlier batches are settled, because the new epoch would fence those.
5. The refusal of a request does not show which batch is at fault, so its batches are retried one by one. A
   batch that is too large is halved, with the same sequences, until the oversized record is alone.
6. A broker that has forgotten the producer refuses the sequence. If no batch of the request is uncertain,
   each begins a new epoch: its old sequence is never stored, so neither are the later ones of its partition.
   An uncertain batch fails, because the broker may have stored it before it forgot the producer.
7. A restored cluster refuses a sequence that its backup had not reached. This proves that the cluster lacks
   the batch, so a new epoch begins even for an uncertain batch.
8. Records that violate a schema are taken out of their batch, and a new epoch numbers the rest. The refusal
   proves that no earlier try is stored, and none can be while the schema stays the same. So uncertain batches
   get new sequences too, but only for that revision of the schema.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping

from holdfast.client.publishing.batches import PublishBatch, Request, TopicQueue
from holdfast.client.publishing.buffer import Buffer
from holdfast.client.transport.failures import from_result, is_uncertain
from holdfast.client.transport.slow_link import with_size
from holdfast.errors import (
    DeadlineExceededError,
    HoldfastError,
    InternalError,
    OutcomeUnknownError,
    OverloadedError,
    PermissionDeniedError,
    RecordTooLargeError,
    SequenceGapError,
    UnknownPartitionError,
    UnknownTopicError,
)
from holdfast.records import Compression
from holdfast.v1 import bus_pb2

#: A batch whose sequence number the broker refuses gets a new epoch at most this many times.
_MAX_RESTARTS = 3

#: A batch may stay open for 1 ms per busy partition of its topic, up to 5% of its timeout. The cap is needed
#: because a record that joins a batch late inherits the batch's earlier deadline.
_OPEN_SECONDS_PER_PARTITION = 0.001
_OPEN_SHARE_OF_TIMEOUT = 0.05

OnSettled = Callable[[PublishBatch, HoldfastError | None], None]


class Settlement:
    """Tracks the batches of all topics from when they are sent until they are settled.

    Args:
        compression: used to encode the parts of a batch that is split.
        on_lost: called with the topic and the error of failed records that no caller awaits.
        on_settled: called with each batch and its error, if any, for metrics.
    """

    def __init__(
        self,
        buffer: Buffer,
        compression: Compression,
        on_lost: Callable[[str, HoldfastError], None],
        on_settled: OnSettled | None = None,
    ) -> None:
        self._compression = compression
        self._on_lost = on_lost
        self._on_settled = on_settled
        self.topics: dict[str, TopicQueue] = {}
        #: The epoch at which each dropped topic starts if it is used again.
        self._epochs: dict[str, int] = {}
        self.buffer = buffer
        #: The requests in flight, oldest first.
        self.requests: deque[Request] = deque()
        #: The refused requests, in order. Nothing is sent until ``on_break`` has settled them.
        self.refused: list[Request] = []

    @property
    def bytes_in_flight(self) -> int:
        """Return the size of the requests that have no answer yet."""
        return sum(request.size for request in self.requests)

    def on_result(self, result: bus_pb2.PublishResult) -> Request:
        """Apply the broker's answer to the oldest request. A failed request is added to ``refused``.

        Raises:
            InternalError: the answer is for another request.
        """
        if not self.requests or self.requests[0].number != result.request_id:
            raise InternalError(f"the broker answered request {result.request_id} out of turn")
        request = self.requests.popleft()
        acks = {ack.partition: ack for ack in result.response.acks}
        if result.HasField("error"):
            request.error = from_result(result.error)
            request.may_resume = result.may_resume
            request.invalid_records = result.invalid_records
        else:
            request.error = _incomplete(request, acks)
        if request.error is not None:
            self.refused.append(request)
            return request
        request.topic.in_flight -= 1
        for batch in request.batches:
            if not batch.settled:
                batch.queue.in_flight.remove(batch)
                self.buffer.used -= batch.size
                batch.resolve(request.topic.name, acks[batch.queue.number].base_offset)
                if self._on_settled is not None:
                    self._on_settled(batch, None)
        return request

    def take_back(self, count: int) -> None:
        """Mark the last ``count`` requests for a retry, because a refusal came before they were written."""
        for _ in range(count):
            request = self.requests.pop()
            request.error = OverloadedError("behind a refused one")
            self.refused.append(request)

    def on_break(self) -> None:
        """Settle the refused requests of an interrupted stream, and queue the other batches for a retry.

        Requests without an answer are uncertain.
        """
        under_way = sorted([*self.requests, *self.refused], key=lambda request: request.number)
        self.requests.clear()
        self.refused.clear()
        for request in under_way:
            request.topic.in_flight -= 1
            if request.error is None or is_uncertain(request.error):
                for batch in request.batches:
                    batch.uncertain = True
        # Requeue the batches first, because `_judge` must find all batches that follow a refused one.
        queues = dict.fromkeys(batch.queue for request in under_way for batch in request.batches)
        for queue in queues:
            queue.waiting.extendleft(reversed(queue.in_flight))
            queue.in_flight.clear()
        for request in under_way:
            if request.error is not None and not request.error.retriable:
                self._judge(request, request.error)
        for queue in queues:
            if queue.waiting or queue.open is not None:
                queue.topic.pending[queue] = None

    def _judge(self, request: Request, error: HoldfastError) -> None:
        """Handle a refusal that a plain retry cannot cure."""
        if isinstance(error, InternalError):
            return  # The outcome is uncertain, so the batches are retried until their deadline.
        live = [batch for batch in request.batches if not batch.settled]
        if isinstance(error, UnknownTopicError):
            self.forget(request.topic, error)
            return
        if isinstance(error, PermissionDeniedError):
            self._deny(request.topic, error)
            return
        if isinstance(error, SequenceGapError) and any(map(_follows, live)):
            return  # An earlier batch was refused, which explains the gap, so a plain retry is enough.
        if request.invalid_records:
            for batch in live:
                own = (each for each in request.invalid_records if each.partition == batch.queue.number)
                if errors := {each.index: from_result(each.error) for each in own}:
                    self._fail_invalid(batch, errors)
            return
        if isinstance(error, SequenceGapError) and (
            len(request.batches) == 1 or not any(batch.uncertain for batch in live)
        ):
            for batch in live:
                self._restart(batch, error)
            return
        if len(request.batches) > 1:
            for batch in live:
                batch.alone = True
            return
        for batch in live:
            if isinstance(error, RecordTooLargeError) and batch.count > 1:
                self._split(batch)
            elif batch.schema_revision:
                self._give_up(batch, OutcomeUnknownError(f"an earlier try may be stored: {error.message}"))
            else:
                self._give_up(batch, error)
        if isinstance(error, UnknownPartitionError):
            self.forget(request.topic, error)

    def _fail_invalid(self, batch: PublishBatch, errors: Mapping[int, HoldfastError]) -> None:
        """Fail the records that violate a schema, by their indexes, and keep the others in their order."""
        queue = batch.queue
        revision = int(next(iter(errors.values())).metadata["schema_revision"])
        for each in (batch, *queue.behind(batch)):
            if each.uncertain and not each.schema_revision:
                each.schema_revision = revision
        parts = batch.separate(list(errors), self._compression)
        self.buffer.used += sum(part.size for part in parts) - batch.size
        queue.new_epoch(queue.behind(batch))
        if len(parts) > len(errors):
            queue.waiting.insert(queue.waiting.index(batch), parts.pop())
        queue.drop(batch)
        for part, error in zip(parts, errors.values(), strict=True):
            self._fail(part, error)

    def _restart(self, batch: PublishBatch, error: HoldfastError) -> None:
        """Begin a new epoch after a sequence gap, unless an earlier attempt of the batch may be stored.

        A gap means that the broker has forgotten an idle producer, or that the topic was created again.
        """
        queue = batch.queue
        batch.restarts += 1
        if batch.outlived_history:
            for unstored in (batch, *queue.behind(batch)):
                unstored.uncertain = unstored.outlived_history = False
        if batch.uncertain:
            self._give_up(batch, OutcomeUnknownError(f"an earlier try may be stored: {error.message}"))
        elif batch.restarts > _MAX_RESTARTS:
            self._give_up(batch, error)
        else:
            queue.new_epoch([batch, *queue.behind(batch)])

    def _split(self, batch: PublishBatch) -> None:
        """Replace a batch with its halves, to isolate a record that is too large."""
        waiting = batch.queue.waiting
        halves = batch.halves(self._compression)
        self.buffer.used += halves[0].size + halves[1].size - batch.size
        at = waiting.index(batch)
        del waiting[at]
        waiting.insert(at, halves[1])
        waiting.insert(at, halves[0])

    def _give_up(self, batch: PublishBatch, error: HoldfastError) -> None:
        """Fail a batch for good, and those behind it that could otherwise be stored twice."""
        queue = batch.queue
        behind = queue.behind(batch)
        doubtful = batch.uncertain or batch in queue.in_flight
        queue.drop(batch)
        self._fail(batch, error)
        if batch.base_sequence < 0:
            return  # The batch was never sent, so neither were the later ones.
        kept = []
        for other in behind:
            if doubtful and (other.uncertain or other in queue.in_flight):
                queue.drop(other)
                text = f"given up with an earlier batch of {queue.topic.name}: {error.message}"
                self._fail(other, OutcomeUnknownError(text))
            else:
                kept.append(other)
        queue.new_epoch(kept)

    def expire(self, now: float, because: str = "") -> None:
        """Give up batches whose delivery timeout is over; ``because`` goes into their errors."""
        reason = with_size(f": {because}" if because else "", self.bytes_in_flight)
        for topic in list(self.topics.values()):
            for queue in topic.used_queues():
                for batch in list(queue.batches()):
                    if batch.deadline <= now and not batch.settled:
                        doubtful = batch.uncertain or batch in queue.in_flight
                        outcome = "it may be stored or not" if doubtful else "nothing was stored"
                        text = f"topic {topic.name}: not acknowledged within {batch.timeout:g} s; {outcome}"
                        self._give_up(batch, DeadlineExceededError(text + reason))

    def close_older(self, now: float, age: float) -> None:
        """Close batches older than ``age`` seconds, so that new records do not inherit early deadlines.

        The batches of a topic with many busy partitions stay open for longer. Otherwise the client would
        close small batches faster than the brokers can store them, and fall further and further behind.
        """
        for topic in self.topics.values():
            longer_age = len(topic.pending) * _OPEN_SECONDS_PER_PARTITION
            for queue in topic.all_queues():
                if (batch := queue.open) is not None:
                    allowed = max(age, min(longer_age, batch.timeout * _OPEN_SHARE_OF_TIMEOUT))
                    if batch.opened < now - allowed:
                        queue.close()

    def outstanding(self) -> list[PublishBatch]:
        """Return all unsettled batches."""
        return [
            batch
            for topic in self.topics.values()
            for queue in topic.used_queues()
            for batch in queue.batches()
            if not batch.settled
        ]

    def is_idle(self) -> bool:
        """Tell whether all batches are settled."""
        return all(
            batch.settled
            for topic in self.topics.values()
            for queue in topic.used_queues()
            for batch in queue.batches()
        )

    def history_changed(self) -> None:
        """Prepare the waiting batches for a cluster that may lack their predecessors."""
        for batch in self.outstanding():
            batch.outlived_history = True

    def rest(self) -> None:
        """Mark all topics as idle, once every batch is settled.

        A topic whose batches failed without a stream still has ``armed`` set, so a new record would wake no
        task.
        """
        for topic in self.topics.values():
            topic.pending.clear()
            topic.armed = False

    def fail_all(self, error: HoldfastError) -> None:
        """Fail all unsettled batches, because the producer stops."""
        for topic in list(self.topics.values()):
            self.forget(topic, error)

    def refuse_all(self, error: HoldfastError) -> None:
        """Fail everything: the brokers do not take this client's records."""
        for topic in list(self.topics.values()):
            self._deny(topic, error)
        self.requests.clear()

    def _deny(self, topic: TopicQueue, error: HoldfastError) -> None:
        """Fail the batches of a topic that the client may not publish to, and forget the topic."""
        doubt = f"it may be stored or not: {error.message}"
        for queue in topic.all_queues():
            for batch in list(queue.batches()):
                if batch.uncertain:
                    self._fail(batch, OutcomeUnknownError(doubt))
        self.forget(topic, error)

    def refuse(self, name: str, error: HoldfastError) -> None:
        """Fail a topic's batches because the broker has no room. An empty name means all topics.

        Uncertain batches are still retried, because they may already be in the log.
        """
        for topic in list(self.topics.values()):
            if name not in ("", topic.name):
                continue
            for queue in topic.queues:
                for batch in list(queue.batches()):
                    if not batch.uncertain and not batch.settled:
                        self._give_up(batch, error.copy())

    def drop(self, topic: TopicQueue) -> None:
        """Forget a topic except for its epoch, because a reused sequence would look like a duplicate."""
        self._epochs[topic.name] = topic.epoch + 1
        if self.topics.get(topic.name) is topic:
            del self.topics[topic.name]

    def forget(self, topic: TopicQueue, error: HoldfastError) -> None:
        """Fail a topic's batches and drop it, so that its next record causes a new lookup."""
        self.drop(topic)
        for queue in topic.all_queues():
            for batch in list(queue.batches()):
                self._fail(batch, error)
            queue.clear()
        topic.pending.clear()

    def _fail(self, batch: PublishBatch, error: HoldfastError) -> None:
        if batch.settled:
            return
        self.buffer.used -= batch.size
        if self._on_settled is not None:
            self._on_settled(batch, error)
        if not batch.fail(error):
            self._on_lost(batch.queue.topic.name, error)


def _follows(batch: PublishBatch) -> bool:
    """Tell whether a batch waits behind an earlier one, or will get a new sequence."""
    waiting = batch.queue.waiting
    return batch.base_sequence < 0 or not waiting or waiting[0] is not batch


def _incomplete(request: Request, acks: Mapping[int, bus_pb2.PartitionAck]) -> InternalError | None:
    for batch in request.batches:
        ack = acks.get(batch.queue.number)
        if ack is None or (ack.count != batch.count and not batch.settled):
            return InternalError(f"the broker's answer leaves out partition {batch.queue.number}")
    return None
