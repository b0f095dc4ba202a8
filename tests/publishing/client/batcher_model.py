"""Runs a batcher against a model broker, and generates the actions for it."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any

from hypothesis import strategies as st

from holdfast.client.model.types import Ack, BatchAck
from holdfast.client.publishing.batcher import Batcher
from holdfast.client.publishing.batches import BulkPublish, TopicQueue
from holdfast.client.publishing.buffer import Buffer
from holdfast.errors import (
    DeadlineExceededError,
    HoldfastError,
    OutcomeUnknownError,
    OverloadedError,
    RecordTooLargeError,
    SchemaError,
)
from holdfast.records import Compression
from holdfast.v1 import bus_pb2
from tests.support.model_broker import POISON, ModelBroker, to_result


class BatcherModel:
    """A batcher, a stream, and the broker behind it, under a clock of their own."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, in_flight: int, batch_bytes: int, partitions: int = 3
    ) -> None:
        self.loop = loop
        self.now = 0.0
        self.broker = ModelBroker(partitions)
        self.lost: list[HoldfastError] = []
        self.full: list[TopicQueue] = []
        self.batcher = Batcher(
            producer_id=7,
            batch_bytes=batch_bytes,
            max_in_flight=in_flight,
            buffer=Buffer(1 << 30),
            compression=Compression.NONE,
            now=lambda: self.now,
            on_work=self._on_work,
            on_full=self.full.append,
            on_lost=lambda topic, error: self.lost.append(error),
        )
        self.topic: TopicQueue = self.batcher.topic("t")
        self.batcher.route(self.topic, partitions, 0)
        self.wire: deque[bytes] = deque()
        self.answers: deque[bus_pb2.PublishResult] = deque()
        #: Streams the client has left, whose requests may still arrive.
        self.ghosts: list[deque[bytes]] = []
        self.published: list[tuple[bytes, asyncio.Future[Ack]]] = []
        #: Values, and what their call waits for.
        self.calls: list[tuple[list[bytes], asyncio.Future[list[BatchAck]]]] = []
        self.taken = 0

    def _on_work(self, topic: TopicQueue) -> None:
        topic.armed = True

    def publish(self, key: int, poison: bool = False, timeout: float = 30.0) -> None:
        value = self._value(poison)
        future: asyncio.Future[Ack] = self.loop.create_future()
        self.published.append((value, future))
        self.batcher.add("t", value, b"k%d" % key if key else b"", 0, None, future, timeout)

    def publish_many(
        self, keys: list[int], poison: int = -1, timeout: float = 30.0, chunk: int = 1 << 30
    ) -> None:
        """A record for each key; 0: without one. That of index ``poison`` is refused."""
        values = [self._value(index == poison) for index in range(len(keys))]
        column = [b"k%d" % key if key else b"" for key in keys]
        bulk = BulkPublish(len(values), self.loop.create_future())
        self.calls.append((values, bulk.future))
        for at in range(0, len(values), chunk):
            cut = slice(at, at + chunk)
            times = [0] * len(values[cut])
            some_keys = column[cut] if any(keys) else None
            self.batcher.add_columns(self.topic, values[cut], some_keys, times, None, timeout, bulk, at)

    def send(self, key: int) -> None:
        """A record nobody waits for."""
        self.batcher.add("t", self._value(False), b"k%d" % key, 0, None, None, 30.0)

    def _value(self, poison: bool) -> bytes:
        number, self.taken = self.taken, self.taken + 1
        return b"%d" % number + (POISON if poison else b"")

    def pump(self, due: bool) -> None:
        self.topic.due = self.topic.due or due
        while self.batcher.ready(self.topic):
            request = self.batcher.next_request(self.topic)
            if request is None:
                break
            self.wire.append(self.batcher.message(request))

    def arrive(self, fault: str) -> None:
        """The oldest request reaches the broker; ``fault`` is what becomes of it."""
        if not self.wire:
            return
        request = bus_pb2.PublishRequest.FromString(self.wire.popleft())
        self.answers.append(self._answer(request, fault))

    def _answer(self, request: bus_pb2.PublishRequest, fault: str) -> bus_pb2.PublishResult:
        if fault == "overloaded":
            return to_result(request.request_id, None, OverloadedError("full"))
        if fault == "unknown, not stored":
            return to_result(request.request_id, None, OutcomeUnknownError("who knows"))
        try:
            response = self.broker.publish(request)
        except HoldfastError as error:
            return to_result(request.request_id, None, error)
        if fault == "unknown, stored":
            return to_result(request.request_id, None, OutcomeUnknownError("who knows"))
        return to_result(request.request_id, response, None)

    def ghost(self, which: int) -> None:
        """A request of a stream left behind arrives after all."""
        if self.ghosts:
            stream = self.ghosts[which % len(self.ghosts)]
            if stream:
                self.broker.ghostly = True
                self._answer(bus_pb2.PublishRequest.FromString(stream.popleft()), "")
                self.broker.ghostly = False

    def hear(self) -> None:
        """An answer reaches the client; after a refusal it starts over, as the producer does."""
        if self.answers:
            self.batcher.on_result(self.answers.popleft())
            if self.batcher.refused and not self.answers:
                self.cut()

    def limit(self, size: int) -> None:
        self.batcher.limit_requests(size)

    def cut(self) -> None:
        """The stream ends for the client."""
        self.ghosts.append(self.wire)
        self.wire = deque()
        self.answers.clear()
        self.batcher.on_break()

    def idle(self, partitions: list[int]) -> None:
        """A week passes without requests, so the broker forgets the producer in some partitions."""
        self.run_down()
        self.ghosts.clear()
        self.forget(partitions)

    def forget(self, partitions: list[int]) -> None:
        self.broker.rows = {key: row for key, row in self.broker.rows.items() if key[0] not in partitions}

    def refuse(self) -> None:
        """The stream ends because there is no room, and the caller has chosen not to wait for it."""
        self.cut()
        self.batcher.refuse("", OverloadedError("no room"))

    def round(self, faults: list[str]) -> None:
        """Everything leaves, arrives with these faults, and is heard of."""
        self.pump(due=True)
        for fault in faults:
            self.arrive(fault)
        while self.answers:
            self.hear()

    def late(self, seconds: float) -> None:
        self.now += seconds
        self.batcher.expire(self.now)

    def run_down(self) -> None:
        """No more faults: everything gets an answer."""
        for _ in range(10_000):
            self.pump(due=True)
            while self.wire:
                self.arrive("")
            if not self.answers:
                break
            while self.answers:
                self.hear()
        assert not self.batcher.outstanding()

    def check(self) -> None:
        assert self.batcher.buffer.used == 0
        stored = [value for log in self.broker.logs for value in log]
        assert len(stored) == len(set(stored)), "stored twice"
        place = {value: (p, at) for p, log in enumerate(self.broker.logs) for at, value in enumerate(log)}
        for value, future in self.published:
            assert future.done()
            error = future.exception()
            if error is None:
                ack = future.result()
                assert place[value] == (ack.partition, ack.offset)
            elif isinstance(error, RecordTooLargeError | SchemaError):
                assert POISON in value
                assert value not in place
            elif isinstance(error, OverloadedError):
                assert value not in place, "refused, and stored"
            else:
                assert isinstance(error, OutcomeUnknownError | DeadlineExceededError), error
                if "nothing was stored" in error.message:
                    assert value not in place, error
        for values, call in self.calls:
            self._check_call(values, call, place)
        for log in self.broker.logs:
            numbers = [int(value) for value in log]
            assert numbers == sorted(numbers), "out of order"

    def _check_call(
        self,
        values: list[bytes],
        call: asyncio.Future[list[BatchAck]],
        place: dict[bytes, tuple[int, int]],
    ) -> None:
        assert call.done()
        error = call.exception()
        poisoned = any(POISON in value for value in values)
        if error is not None:
            expected = (OutcomeUnknownError, DeadlineExceededError, OverloadedError)
            assert isinstance(error, expected + (RecordTooLargeError, SchemaError) * poisoned), error
            if isinstance(error, SchemaError):
                assert all((value in place) != (POISON in value) for value in values)
            return
        assert not poisoned
        acknowledged = [
            self.broker.logs[ack.partition][offset]
            for ack in call.result()
            for offset in range(ack.base_offset, ack.base_offset + ack.count)
        ]
        if all(ack.partition == call.result()[0].partition for ack in call.result()):
            assert acknowledged == values, "acknowledgements out of order"
        assert sorted(acknowledged) == sorted(values)


FAULTS = st.sampled_from(["", "", "", "overloaded", "unknown, stored", "unknown, not stored"])
#: Records for a key; now and then one that is refused.
PUBLISH = st.tuples(
    st.just("publish"),
    st.integers(0, 3),
    st.sampled_from([False] * 12 + [True]),
    st.sampled_from([5.0, 30.0]),
)
PUBLISH_MANY = st.tuples(
    st.just("publish_many"),
    st.lists(st.integers(0, 3), min_size=1, max_size=12),
    st.sampled_from([-1] * 6 + [0, 1, 5]),
    st.sampled_from([5.0, 30.0]),
    st.sampled_from([1, 3, 100]),
)
ACTIONS = st.one_of(
    PUBLISH,
    PUBLISH,
    PUBLISH_MANY,
    PUBLISH_MANY,
    st.tuples(st.just("pump"), st.booleans()),
    st.tuples(st.just("arrive"), FAULTS),
    st.tuples(st.just("hear")),
    st.tuples(st.just("round"), st.lists(FAULTS, max_size=6)),
    st.tuples(st.just("cut")),
    st.tuples(st.just("limit"), st.sampled_from([1, 200, 4 << 20])),
    st.tuples(st.just("refuse")),
    st.tuples(st.just("idle"), st.lists(st.integers(0, 2), min_size=1, max_size=3)),
    st.tuples(st.just("ghost"), st.integers(0, 3)),
    st.tuples(st.just("late"), st.sampled_from([1.0, 6.0, 20.0])),
)


def play(world: BatcherModel, actions: list[tuple[Any, ...]]) -> None:
    for name, *arguments in actions:
        getattr(world, name)(*arguments)
