"""Admits all records to the log, through a chain of guards and one function that proposes.

The guards come in this order: permission, topic, priority, quota, backlog limit, load.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from typing import Protocol

from holdfast.cluster.results import Completed
from holdfast.cluster.state.audited import AUDIT_TOPIC
from holdfast.common.priorities import Priority, priority_of
from holdfast.errors import DuplicateKeysError, OverloadedError
from holdfast.rpc.access.policy import Need, Policy
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.topic_cache import TopicCache
from holdfast.rpc.overload.backlog import Backlogs
from holdfast.rpc.overload.load_shedding import LoadShedder, Usage
from holdfast.rpc.overload.quotas import Parts, Quotas
from holdfast.storage.topics import TopicRow
from holdfast.v1 import log_pb2

#: A write is proposed again if another call stores one of its idempotency keys first. This limits the tries.
_ROUNDS = 4


class KeyedWrite(Protocol):
    """Holds records that may be stored already under their idempotency keys."""

    @property
    def left(self) -> bool:
        """Tell whether there is something to propose."""

    def op(self) -> bytes:
        """Return the operation that stores the records that are not known duplicates."""

    def repeated(self, repeats: Sequence[log_pb2.MarkedRecord]) -> None:
        """Leave out the records that the log has already."""


class Intake:
    """Admits the records of publishes, streams, transactions and the leader's own jobs."""

    def __init__(
        self,
        bridge: EngineBridge,
        policy: Policy,
        topics: TopicCache,
        quotas: Quotas,
        backlogs: Backlogs,
        shedder: LoadShedder,
    ) -> None:
        self.bridge = bridge
        self.quotas = quotas
        self.backlogs = backlogs
        self.shedder = shedder
        self._policy = policy
        self._topics = topics

    def close(self) -> None:
        """End all waits, because the broker stops."""
        self.backlogs.close()
        self.quotas.close()
        self.shedder.close()

    async def admit(
        self,
        parts: Parts,
        timeout: float,
        *,
        asked: int = 0,
        refuse: bool = False,
        usage: Usage | None = None,
        consumers: Collection[str] = (),
        by_job: bool = False,
        delayed: int = 0,
    ) -> Ticket:
        """Pass a request through all guards, and return its ticket, which must be released.

        Args:
            parts: the names of the request's topics, each with its bytes.
            timeout: seconds for which the guards may hold the request.
            asked: the priority that the request names.
            refuse: the caller understands refusals, so the guards refuse it instead of holding it.
            usage: the calls and bytes that the request's stream has in flight.
            consumers: the groups whose records the request settles. Such a request ends work that was
                admitted before: backlog limits slow it down, but neither they nor quotas nor load refuse it.
            by_job: the leader itself writes. It needs no permission, has no quota, and understands refusals.
            delayed: the number of final parts that are delayed records. Backlog limits apply when they are
                due.

        Raises:
            PermissionDeniedError, UnauthenticatedError, UnknownTopicError: the request cannot be stored.
            OverloadedError: the request may be repeated later; it has used no quota.
            UnavailableError: the broker is stopping.
        """
        topics, size, priority = [], 0, None
        for name, part_size in parts:
            # The leader's jobs skip the permission check, except for the audit topic: otherwise a client
            # could write to that topic by making it the target of a job.
            if name == AUDIT_TOPIC or not (by_job or self._policy.may_publish(name)):
                await self._policy.demand((Need("publish", "topic", name),))
            topic = self._topics.cached(name) or await self._topics.find(name, timeout)
            own = priority_of(topic.priority, asked)
            priority = own if priority is None else min(priority, own)
            topics.append(topic)
            size += part_size
        ticket = Ticket(self, topics, Priority.NORMAL if priority is None else priority, usage)
        now = asyncio.get_running_loop().time
        until = now() + timeout
        refuse = refuse or by_job
        if not by_job and not consumers and self.quotas.may_apply:
            ticket.pause_ms = await self.quotas.admit(parts, ticket.priority, timeout, refuse=refuse)
            ticket.charged = parts
        try:
            for topic in topics[:-delayed] if delayed else topics:
                if topic.backlog and consumers:
                    await self.backlogs.slow_down(topic, size, until - now(), consumers)
                elif topic.backlog:
                    pause_ms = await self.backlogs.admit(topic, size, until - now(), takes_refusals=refuse)
                    ticket.pause_ms = max(ticket.pause_ms, pause_ms)
            if not consumers:
                if not self.shedder.enter(size, ticket.priority, usage):
                    await self.shedder.wait(size, ticket.priority, until - now(), refuse=refuse, own=usage)
                ticket.size = size
        except BaseException:
            ticket.refund()
            raise
        return ticket


class Ticket:
    """Entitles an admitted request to be proposed.

    Attributes:
        topics: the rows of the request's topics, in the order of its parts.
        pause_ms: how long the caller is asked to pause before it sends more.
        charged: the parts that count towards the caller's quota.
        size: the bytes that the request holds at the load shedder, or None if it holds no place there.
    """

    __slots__ = ("_intake", "_usage", "charged", "pause_ms", "priority", "size", "topics")

    def __init__(
        self, intake: Intake, topics: list[TopicRow], priority: Priority, usage: Usage | None
    ) -> None:
        self._intake = intake
        self._usage = usage
        self.topics = topics
        self.priority = priority
        self.pause_ms = 0
        self.charged: Parts = ()
        self.size: int | None = None

    def propose(
        self, op: bytes, records: Sequence[int], timeout: float, term: int = 0
    ) -> asyncio.Future[Completed]:
        """Propose the request's framed operation, as ``EngineBridge.propose`` does.

        Args:
            records: the number of new records for each topic, which count towards its backlog from now on.
        """
        future = self._intake.bridge.propose(op, timeout, term)
        for at, count in enumerate(records):
            if self.topics[at].backlog:
                self._intake.backlogs.add(self.topics[at], count)
        return future

    async def commit(
        self, write: KeyedWrite, records: Sequence[int], timeout: float, term: int = 0
    ) -> Completed | None:
        """Propose a write again until it holds only new records. Return None if no record was new.

        Raises:
            OverloadedError: others go on storing the same keys; this call has stored nothing.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout

        def propose() -> asyncio.Future[Completed]:
            return self.propose(op, records, max(0.0, deadline - now()), term)

        for _ in range(_ROUNDS):
            if not write.left:
                break
            op = write.op()
            done = await self._intake.bridge.preloading(op, propose)
            if done.result is None or done.result.error.reason != DuplicateKeysError.reason:
                return done
            write.repeated(done.result.marked)
            records = ()
        if write.left:
            raise OverloadedError(
                "other calls are publishing the same idempotency keys at the same time; retry"
            )
        return None

    def refund(self) -> None:
        """Give the caller its quota back, because the request has stored nothing."""
        self._intake.quotas.give_back(self.charged)
        self.charged = ()

    def cancel(self) -> None:
        """Free the load shedder's capacity that was reserved for a request that never arrived."""
        if self.size is not None:
            self._intake.shedder.cancel(self.size, self.priority, self._usage)
            self.size = None

    def release(self, _: object = None) -> None:
        """Free the request's place at the load shedder. This method also serves as a future's callback."""
        if self.size is not None:
            self._intake.shedder.leave(self.size, self.priority, self._usage)
            self.size = None
