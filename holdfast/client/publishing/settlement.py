"""What becomes of batches under way: answers, refusals, broken streams, deadlines. No I/O.

Records are stored exactly once and in order, because of these rules (each has a test that fails without it,
in ``tests/publishing/client/test_batcher_model.py``). A producer has a random id, and per
partition an epoch and a sequence.

1. Per partition, batches leave, are repeated and are settled in order, at most 8 under way: what a broker
   remembers.
2. A stream that fails in any way is given up. What was under way goes back to the front, and is repeated
   under the same sequences. Answers that come after a refusal are still heard, because a verdict is worth
   more than a guess.
3. A batch is *uncertain* when a try of it ended without a verdict: it may be stored. It may then be repeated
   under the same sequence only. When it is given up, so are the batches behind it that were under way too,
   with ``OutcomeUnknownError``: under new sequences they could be stored twice.
4. After a batch is given up, a new epoch numbers those behind it anew. Those before it keep theirs, and the
   new epoch does not leave before the old one is done, for it would fence that.
5. A refusal of a request with several batches says nothing of each: they go again one by one. A batch that
   is too large is halved, under the same sequences, until the one record at fault stands alone.
6. A broker that has forgotten the producer refuses the sequence: then a new epoch begins, unless the batch
   is uncertain.
7. A restored cluster refuses a sequence that its backup had not reached. That proves that it lacks the batch,
   so a new epoch begins also for an uncertain one.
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

#: Fresh starts of a batch whose sequence the broker does not expect.
_MAX_RESTARTS = 3

#: A batch may stay open this long for each partition of its topic that has something to send, but only for
#: this share of its timeout. A record that joins a batch late has the batch's earlier deadline.
_OPEN_SECONDS_PER_PARTITION = 0.001
_OPEN_SHARE_OF_TIMEOUT = 0.05

OnSettled = Callable[[PublishBatch, HoldfastError | None], None]


class Settlement:
    """The batches of all topics, from the time they leave until they are settled.

    Args:
        compression: for batches that have to be cut.
        on_lost: called with the error of records nobody waits for one by one.
        on_settled: called with each batch and its error, if it has one; None: nobody measures them.
    """

    def __init__(
        self,
        buffer: Buffer,
        compression: Compression,
        on_lost: Callable[[HoldfastError], None],
        on_settled: OnSettled | None = None,
    ) -> None:
        self._compression = compression
        self._on_lost = on_lost
        self._on_settled = on_settled
        self.topics: dict[str, TopicQueue] = {}
        #: First epoch of topics that were known once.
        self._epochs: dict[str, int] = {}
        self.buffer = buffer
        #: Under way, in order.
        self.requests: deque[Request] = deque()
        #: Answered with an error, in order: nothing more leaves until ``on_break`` has settled them.
        self.refused: list[Request] = []

    def on_result(self, result: bus_pb2.PublishResult) -> Request:
        """The broker's answer to the oldest request; an error of it is in ``refused`` then.

        Raises:
            InternalError: it answers something else.
        """
        if not self.requests or self.requests[0].number != result.request_id:
            raise InternalError(f"the broker answered request {result.request_id} out of turn")
        request = self.requests.popleft()
        places = {ack.partition: ack for ack in result.response.acks}
        if result.HasField("error"):
            request.error = from_result(result.error)
            request.may_resume = result.may_resume
            request.invalid_records = result.invalid_records
        else:
            request.error = _incomplete(request, places)
        if request.error is not None:
            self.refused.append(request)
            return request
        request.topic.in_flight -= 1
        for batch in request.batches:
            if not batch.settled:
                batch.queue.in_flight.remove(batch)
                self.buffer.used -= batch.size
                batch.resolve(request.topic.name, places[batch.queue.number].base_offset)
                if self._on_settled is not None:
                    self._on_settled(batch, None)
        return request

    def take_back(self, count: int) -> None:
        """The last requests have not left, because an earlier one was refused: they are to leave again."""
        for _ in range(count):
            request = self.requests.pop()
            request.error = OverloadedError("behind a refused one")
            self.refused.append(request)

    def on_break(self) -> None:
        """The stream is over: settle what was refused, put back what has to leave again.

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
        # Back into the queues first, so that a verdict finds all that stands behind a batch.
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
        """A refusal that repeating does not cure."""
        if isinstance(error, InternalError):
            return  # uncertain: tried again until its deadline
        live = [batch for batch in request.batches if not batch.settled]
        if isinstance(error, UnknownTopicError):
            self.forget(request.topic, error)
            return
        if isinstance(error, PermissionDeniedError):
            self._deny(request.topic, error)
            return
        if isinstance(error, SequenceGapError) and any(map(_follows, live)):
            return  # it only has to follow an earlier batch that was refused
        if request.invalid_records:
            for batch in live:
                own = (each for each in request.invalid_records if each.partition == batch.queue.number)
                if errors := {each.index: from_result(each.error) for each in own}:
                    self._fail_invalid(batch, errors)
            return
        if len(request.batches) > 1:
            for batch in live:
                batch.alone = True
            return
        for batch in live:
            if isinstance(error, SequenceGapError):
                self._restart(batch, error)
            elif isinstance(error, RecordTooLargeError) and batch.count > 1:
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
        """The broker does not know what came before this batch, though it was acknowledged.

        The producer was idle for so long that it was forgotten, or the topic
        was made anew: sequences start again, unless an earlier try of the
        batch may have been stored.
        """
        queue = batch.queue
        batch.restarts += 1
        if batch.outlived_history:
            for unstored in (batch, *queue.behind(batch)):
                unstored.uncertain = unstored.outlived_history = False
        if batch.uncertain or batch.restarts > _MAX_RESTARTS:
            self._give_up(batch, error)
        else:
            queue.new_epoch([batch, *queue.behind(batch)])

    def _split(self, batch: PublishBatch) -> None:
        """One of these records is too large: halve the batch until it stands alone."""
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
            return  # it never left: nothing behind it did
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
        reason = f": {because}" if because else ""
        for topic in list(self.topics.values()):
            for queue in topic.used_queues():
                for batch in list(queue.batches()):
                    if batch.deadline <= now and not batch.settled:
                        doubtful = batch.uncertain or batch in queue.in_flight
                        outcome = "it may be stored or not" if doubtful else "nothing was stored"
                        text = f"topic {topic.name}: not acknowledged within {batch.timeout:g} s; {outcome}"
                        self._give_up(batch, DeadlineExceededError(text + reason))

    def close_older(self, now: float, age: float) -> None:
        """Close batches that are older than ``age`` seconds, so that deadlines stay those of their records.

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
        """All batches not settled."""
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
        """Nothing is held any more: the next record finds idle topics.

        What is given up without a stream leaves its queues marked as having something to send,
        and a topic that is armed wakes nobody.
        """
        for topic in self.topics.values():
            topic.pending.clear()
            topic.armed = False

    def fail_all(self, error: HoldfastError) -> None:
        """The client closes: nothing waits any longer."""
        for topic in list(self.topics.values()):
            self.forget(topic, error)
        self.requests.clear()

    def refuse_all(self, error: HoldfastError) -> None:
        """Fail everything: the brokers do not take this client's records."""
        for topic in list(self.topics.values()):
            self._deny(topic, error)
        self.requests.clear()

    def _deny(self, topic: TopicQueue, error: HoldfastError) -> None:
        """Fail what waits for a topic that the client may not publish to; the next record asks anew."""
        doubt = f"it may be stored or not: {error.message}"
        for queue in topic.all_queues():
            for batch in list(queue.batches()):
                if batch.uncertain:
                    self._fail(batch, OutcomeUnknownError(doubt))
        self.forget(topic, error)

    def refuse(self, name: str, error: HoldfastError) -> None:
        """Fail what a broker has no room for, of one topic or, without a name, of all.

        What may be stored already is tried again: it has a place in the log, or the time to get one.
        """
        for topic in list(self.topics.values()):
            if name not in ("", topic.name):
                continue
            for queue in topic.queues:
                for batch in list(queue.batches()):
                    if not batch.uncertain and not batch.settled:
                        self._give_up(batch, error.copy())

    def drop(self, topic: TopicQueue) -> None:
        """Forget the topic, but not the epochs used up: an old sequence would pass for a repeat."""
        self._epochs[topic.name] = topic.epoch + 1
        if self.topics.get(topic.name) is topic:
            del self.topics[topic.name]

    def forget(self, topic: TopicQueue, error: HoldfastError) -> None:
        """The topic is of no use: fail what waits for it; the next record asks anew."""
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
            self._on_lost(error)


def _follows(batch: PublishBatch) -> bool:
    """Whether an earlier batch has to be stored first, or this one is numbered anew."""
    waiting = batch.queue.waiting
    return batch.base_sequence < 0 or not waiting or waiting[0] is not batch


def _incomplete(request: Request, places: Mapping[int, bus_pb2.PartitionAck]) -> InternalError | None:
    for batch in request.batches:
        place = places.get(batch.queue.number)
        if place is None or (place.count != batch.count and not batch.settled):
            return InternalError(f"the broker's answer leaves out partition {batch.queue.number}")
    return None
