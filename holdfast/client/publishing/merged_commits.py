"""Commits the ready transactions of a handler or a client as a single transaction.

Brokers see an ordinary transaction, so they do its work once and not for each part. If they refuse it, each
part is sent alone, so that one part's fault fails no other. No part can be stored twice: either it consumes a
record, which is settled once, or it goes alone only when the merged transaction can no longer commit.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import copy_context
from itertools import islice
from typing import NamedTuple

from holdfast.client.publishing.commit import Commit, TransactionResult, align_keys
from holdfast.client.transport.connection import Tries
from holdfast.client.transport.shared_requests import method_for
from holdfast.errors import ClosedError, HoldfastError, OutcomeUnknownError
from holdfast.v1 import bus_pb2

#: A transaction larger than this is committed by itself, so that it does not delay small transactions.
_MAX_PART_BYTES = 16 << 10
#: The limits of one merge. Brokers accept 1,024 batches in a transaction, and make spans for 64 records.
_MAX_BYTES, _MAX_RECORDS, _MAX_SAMPLED = 1 << 20, 1_024, 64
#: The record limit of a merge that consumes nothing. It is lower than ``_MAX_RECORDS``, because no prefetch
#: limits how many such transactions arrive at once.
_MAX_UNCONSUMED = 256
#: If brokers refuse a merge that consumes nothing, it is retried in merges of this many parts, so that only
#: the parts near the faulty one have to be sent alone.
_RETRY_PARTS = 16
#: At most ``_AT_ONCE`` merges are in flight. Further merges wait for them, for at most ``_BURST_SECONDS``.
_AT_ONCE, _BURST_SECONDS = 4, 5.0
#: New parts wait at most this many seconds for commits in flight, so that a stuck commit blocks no other.
_LINGER_SECONDS = 0.05
#: New parts are collected for at most this many iterations of the event loop.
_ITERATIONS = 16


class _PartWithdrawnError(Exception):
    """Says that a merged transaction will never commit, because the caller of one part has given up."""


class _Kind(NamedTuple):
    """Describes the transactions that wait together, so that a delayed kind holds up no other."""

    topics: frozenset[str]
    delay_topics: frozenset[str]
    #: Parts with and without records are not merged: a full disk refuses records but accepts cancellations.
    has_records: bool
    #: Parts with and without idempotency keys stay apart, because brokers have a limit for such keys.
    has_keys: bool
    #: The part has ``refuse_partial_repeat`` or audit records, and is not merged. Brokers apply that option
    #: to a whole transaction, and store audit records one after another before they answer.
    is_separate: bool

    @classmethod
    def of(cls, part: Commit) -> _Kind:
        delays = part.request.delays
        return cls(
            frozenset(part.topics),
            frozenset(change.topic for change in delays),
            has_records=bool(part.order) or not all(change.cancel for change in delays),
            has_keys=any(records.idempotency_keys for records in part.topics.values()),
            is_separate=part.request.refuse_partial_repeat or any(change.audit for change in delays),
        )


class Merge:
    """Holds the transactions that are sent together."""

    def __init__(self) -> None:
        #: The parts whose callers still wait. The result None tells a caller to send its part alone.
        self.parts: dict[Commit, asyncio.Future[TransactionResult | None]] = {}
        self.share = 0.0
        self.size = 0
        self.task: asyncio.Task[None] | None = None
        #: This future is cancelled when no caller waits for the merge any more.
        self.over: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def leave(self, part: Commit) -> None:
        """Forget a part, and stop retrying once no caller waits."""
        del self.parts[part]
        if not self.parts:
            self.over.cancel()
            if self.task is not None:
                self.task.cancel()

    def send_rest_alone(self) -> None:
        """Tell the callers that have no result yet to send their parts themselves."""
        for answer in self.parts.values():
            if not answer.done():
                answer.set_result(None)


class MergedCommits:
    """Merges only transactions of one kind, so that a delayed topic holds up no other.

    Args:
        new_id: returns the id of a new transaction.
    """

    def __init__(self, new_id: Callable[[], bytes]) -> None:
        self._new_id = new_id
        self._unsent: dict[_Kind, list[Merge]] = {}
        self._senders: set[asyncio.Task[None]] = set()
        #: Merges are sent in this context, so that they do not join the trace of whichever record came first.
        self._context = copy_context()

    async def commit(self, part: Commit) -> TransactionResult:
        """Commit a transaction, with others if possible. See ``Transaction.commit`` for the errors."""
        if (merge := self.add(part)) is None:
            return await part.send()
        try:
            return await merge.parts[part] or await part.send()
        finally:
            merge.leave(part)

    def open_for(self, part: Commit) -> Merge | None:
        """Return the unsent merge that a part would join now, if there is one."""
        unsent = self._unsent.get(_Kind.of(part))
        return unsent[-1] if unsent and unsent[-1].share + _share_of(part) <= 1 else None

    def add(self, part: Commit) -> Merge | None:
        """Add a part to a merge, which the caller must leave again. Return None if it has to go alone."""
        if (share := _share_of(part)) > 1:
            return None
        loop, kind = asyncio.get_running_loop(), _Kind.of(part)
        if kind not in self._unsent:
            self._unsent[kind] = []
            self._senders.add(task := loop.create_task(self._send_all(kind), context=self._context.copy()))
            task.add_done_callback(self._senders.discard)
        unsent = self._unsent[kind]
        if not unsent or unsent[-1].share + share > 1:
            unsent.append(Merge())
        merge = unsent[-1]
        merge.share += share
        merge.size += part.size
        merge.parts[part] = loop.create_future()
        return merge

    async def _send_all(self, kind: _Kind) -> None:
        """Send the waiting merges, and collect the next parts while those are in flight."""
        unsent = self._unsent[kind]
        try:
            while await _collect(unsent):
                merges, unsent[:] = unsent[:_AT_ONCE], unsent[_AT_ONCE:]
                for merge in merges:
                    if len(merge.parts) > 1 and not kind.is_separate:
                        merge.task = asyncio.create_task(self._send(merge))
                    else:
                        merge.send_rest_alone()
                seconds = _BURST_SECONDS if unsent else _LINGER_SECONDS
                await asyncio.wait([merge.over for merge in merges], timeout=seconds)
        finally:
            for merge in self._unsent.pop(kind):
                merge.send_rest_alone()

    async def _send(self, merge: Merge) -> None:
        parts = [part for part, answer in merge.parts.items() if not answer.done()]
        places = [place for part in parts for _, records in part.consumed.values() for place in records]
        names = [(each.topic, each.name) for part in parts for each in part.request.delays if each.name]
        try:
            if len(set(places)) < len(places):
                # Two parts consume one record. Send all parts alone, so that brokers refuse the second.
                return
            await self._answer(merge, parts)
            parts = [part for part, answer in merge.parts.items() if not answer.done()]
            # Retry in smaller merges, unless two parts name the same delayed record. Such parts must keep
            # their order, and concurrent merges could overtake each other.
            if not places and len(parts) > _RETRY_PARTS and len(set(names)) == len(names):
                starts = range(0, len(parts), _RETRY_PARTS)
                await asyncio.gather(*[self._answer(merge, parts[at : at + _RETRY_PARTS]) for at in starts])
        finally:
            merge.send_rest_alone()

    async def _answer(self, merge: Merge, parts: list[Commit]) -> None:
        """Send those of the parts that still wait as one. If brokers refuse that, the parts keep waiting."""
        answers = {part: answer for part in parts if (answer := merge.parts.get(part)) and not answer.done()}
        try:
            results = await _Whole(self._new_id(), list(answers)).send_parts() if len(answers) > 1 else []
        except _PartWithdrawnError:
            await self._answer(merge, parts)
        except Exception as error:  # noqa: BLE001  (every caller raises it)
            for answer in answers.values():
                if not answer.done():
                    answer.set_exception(error.copy() if isinstance(error, HoldfastError) else error)
        else:
            for answer, result in zip(answers.values(), results, strict=False):
                if not answer.done():
                    answer.set_result(result)


class _Whole(Commit):
    """Holds the contents of several transactions with the same topics. After a failure, each can go alone."""

    def __init__(self, transaction_id: bytes, parts: list[Commit]) -> None:
        deadline, timeout = max((part.deadline, part.timeout) for part in parts)
        super().__init__(parts[0].connection, bus_pb2.TransactRequest(transaction_id=transaction_id), timeout)
        self.deadline, self._parts = deadline, parts
        self.topics = {topic: bus_pb2.TopicRecords(topic=topic) for topic in parts[0].topics}
        for part in parts:
            self.request.delays.extend(part.request.delays)
            self.order += [(topic, len(self.topics[topic].records) + at) for topic, at in part.order]
            for topic, records in part.topics.items():
                self.topics[topic].MergeFrom(records)
                # A handler's merges are small and follow each other, so they are spread as wholes. Dividing
                # them would cost the brokers a batch for almost every record.
                if not part.consumed:
                    self.topics[topic].part_sizes.append(len(records.records))
                align_keys(self.topics[topic], len(records.idempotency_keys))
            for source, consumed in part.consumed.values():
                for record in consumed.values():
                    self.consume(source, record)

    async def send_parts(self) -> list[TransactionResult]:
        """Return the parts' results, or none if each has to go alone. An error is that of every part."""
        tries, leases = Tries(), self._leases()
        try:
            return self._split(self._conclude(await self._commit(tries), leases))
        except HoldfastError as error:
            if self.consumed:
                # Fail all parts, because the merge may be stored. A part that was then sent alone would be
                # refused, although it has committed.
                if error.retriable and tries.uncertain:
                    raise
            elif error.retriable or isinstance(error, ClosedError):
                raise  # No part could retry alone: all deadlines are over, or the client is closed.
            elif tries.uncertain and not await self._revoke():
                raise OutcomeUnknownError(f"a try got no answer, and the retry failed: {error}") from error
            return []

    def _may_retry(self, error: HoldfastError, tries: Tries) -> bool:
        # A merge that consumes records is not retried as a whole, because one part may be the cause.
        return error.retriable and (tries.uncertain or not self.consumed)

    async def _before_retry(self, tries: Tries) -> None:
        """Withdraw a part that has timed out or was cancelled, or a retry could commit it much later."""
        has_failed_part = not self.consumed and any(part.has_failed for part in self._parts)
        if has_failed_part and (not tries.uncertain or await self._revoke()):
            raise _PartWithdrawnError

    def _split(self, whole: TransactionResult) -> list[TransactionResult]:
        """Return the result of each part."""
        acks, delayed, cancelled = iter(whole.acks), iter(whole.delayed), iter(whole.cancelled)
        results = []
        for part in self._parts:
            cancels = sum(change.cancel for change in part.request.delays)
            results.append(
                TransactionResult(
                    tuple(islice(acks, len(part.order))),
                    tuple(islice(delayed, len(part.request.delays) - cancels)),
                    tuple(islice(cancelled, cancels)),
                )
            )
        return results

    async def _revoke(self) -> bool:
        """Make sure that no try of this transaction commits any more, and return True if none has.

        Brokers commit only the first transaction with an id, so one without an effect takes this id.

        Raises:
            OutcomeUnknownError: brokers did not take that transaction.
        """
        request = self.request
        topic = next(iter(self.topics), None) or request.delays[0].topic
        blank = bus_pb2.TransactRequest(transaction_id=request.transaction_id)
        blank.delays.add(topic=topic, name=request.transaction_id.hex(), cancel=True)
        left = max(self.deadline - asyncio.get_running_loop().time(), 0.001)
        try:
            response = await self.connection.call(method_for(blank), blank, left)
        except HoldfastError as error:
            raise OutcomeUnknownError(f"a try got no answer, and the retry failed: {error}") from error
        # Brokers answer with the result of the first transaction that had this id. The original has no delay
        # or several delays, so exactly one delay shows that the blank request came first.
        return len(response.delays) == 1


def _share_of(part: Commit) -> float:
    """Return how much of a merged transaction a part fills; more than 1 if it has to go alone."""
    of_bytes = part.size / min(_MAX_BYTES, part.connection.link.request_bytes)
    if not part.consumed:
        records = len(part.order) + len(part.request.delays)
        return max(of_bytes, records / _MAX_UNCONSUMED, part.sampled / _MAX_SAMPLED)
    has_keys = any(records.idempotency_keys for records in part.topics.values())
    if len(part.consumed) != 1 or part.request.delays or has_keys or part.size > _MAX_PART_BYTES:
        return math.inf
    [(_, consumed)] = part.consumed.values()
    records = max(len(part.order), len(consumed))
    return max(of_bytes, records / _MAX_RECORDS, part.sampled / _MAX_SAMPLED)


async def _collect(unsent: list[Merge]) -> bool:
    """Let the calls that are about to end add their transactions, and tell whether any waits."""
    for _ in range(_ITERATIONS):
        before = [merge.share for merge in unsent]
        await asyncio.sleep(0)
        if before == [merge.share for merge in unsent]:
            break
    return bool(unsent)
