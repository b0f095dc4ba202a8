"""Stores records at feature levels that serve no clients, as the services of an old release would."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from holdfast.chaos.checker.history import History, Keyed, Outcome, TopicChange
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.clients.keyed_publishers import PARTITIONS, TOPIC, KeyedTopic
from holdfast.chaos.sim.cluster import Asked
from holdfast.chaos.sim.services import Front
from holdfast.cluster.commands import encode_op
from holdfast.cluster.levels import FIRST
from holdfast.cluster.results import Completed
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.errors import HoldfastError
from holdfast.records import encode_batch
from holdfast.rpc.services.publish.keyed_publish import digest_of
from holdfast.v1 import log_pb2

_TIMEOUT_S = 2.0


@dataclass(eq=False)
class _Proposal(Asked):
    """Hands the result of an operation to ``applied``. After an error, the outcome stays unknown."""

    applied: Callable[[log_pb2.OpResult], None]

    def ended(self, done: Completed) -> None:
        if done.result is not None and not done.result.HasField("error"):
            self.applied(done.result)


class OldPublisher(Actor):
    """Proposes keyed records straight to the leader's engine, until the cluster serves clients.

    The clients of the guest ``keyed`` then repeat these records' idempotency keys.
    """

    needed_level = FIRST

    def __init__(self, front: Front, history: History, name: str, topic: KeyedTopic) -> None:
        super().__init__(front, history, name)
        self._topic = topic
        self._topic_id: int | None = None
        self._count = 0

    async def live(self) -> None:
        while not self.stopping:
            if self.front.cluster.configuration.level < LOWEST_SERVED:
                if self._topic_id is None:
                    self._create()
                else:
                    self._publish(self._topic_id)
            await self.pause(0.01, 0.15)

    def _create(self) -> None:
        note = TopicChange(self.name, "create", TOPIC, PARTITIONS, self.now, keeps_all=True)
        self.history.add(note)
        create = log_pb2.CreateTopicOp(name=TOPIC, partitions=PARTITIONS, if_not_exists=True)
        create.limits.idempotency_ttl_ms = self._topic.window_ms
        self._propose(encode_op(log_pb2.Op(create_topic=create)), partial(self._created, note))

    def _created(self, note: TopicChange, result: log_pb2.OpResult) -> None:
        note.ended, note.outcome = self.now, Outcome.OK
        self._topic_id = result.topic.id

    def _publish(self, topic_id: int) -> None:
        self._count += 1
        key, value = f"{self.name}/{self._count}", f"{self.name}-{self._count}"
        self._topic.recent.append(key)
        window = self._topic.window_ms / 1000
        note = Keyed(self.name, TOPIC, idempotency_key=key, value=value, window=window, started=self.now)
        self.history.add(note)
        data = encode_batch([value.encode()])
        batch = log_pb2.AppendBatch(
            partition=self.rng.randrange(PARTITIONS),
            count=1,
            length=len(data),
            marks=digest_of(topic_id, self._topic.as_sent(key)),
        )
        append = log_pb2.AppendOp(topic_id=topic_id, batches=[batch])
        self._propose(encode_op(log_pb2.Op(append=append), [data]), partial(self._stored, note))

    def _stored(self, note: Keyed, result: log_pb2.OpResult) -> None:
        (ack,) = result.append.acks
        note.ended, note.outcome = self.now, Outcome.OK
        note.partition, note.offset = ack.partition, ack.base_offset

    def _propose(self, op: bytes, applied: Callable[[log_pb2.OpResult], None]) -> None:
        leader = self.front.cluster.leader()
        if leader is None or leader.engine is None:
            return
        try:
            leader.engine.propose(op, _Proposal(applied), leader.clock.monotonic() + _TIMEOUT_S)
        except HoldfastError:
            return  # The operation was refused, and nothing was done.
        leader.touched = True
