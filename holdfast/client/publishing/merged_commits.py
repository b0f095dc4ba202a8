"""Commits the ready transactions of one handler as a single transaction.

Brokers see an ordinary transaction, so they do its work once and not for each part. If it fails without an
effect, each part is sent alone, so that one part's fault fails no other. Each part consumes a record, and a
record is settled once, so no part can be stored twice.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import copy_context

from holdfast.client.publishing.transaction import Transaction, TransactionResult
from holdfast.client.transport.connection import Tries
from holdfast.errors import HoldfastError

#: A larger transaction goes alone, so that it delays no small one.
_MAX_PART_BYTES = 16 << 10
#: Brokers take 1,024 batches in a transaction, and make spans for 64 of its records.
_MAX_BYTES, _MAX_RECORDS, _MAX_SAMPLED = 1 << 20, 1_024, 64
#: New parts wait for the commits in flight at most this many seconds, so that a stuck one holds up no other.
_LINGER_SECONDS = 0.05
#: New parts are collected for at most this many turns of the event loop.
_TURNS = 16


class _Merge:
    """Holds the transactions that are sent together."""

    def __init__(self) -> None:
        #: The parts whose callers still wait. The result None tells a caller to send its part alone.
        self.parts: dict[Transaction, asyncio.Future[TransactionResult | None]] = {}
        self.share = 0.0
        self.task: asyncio.Task[None] | None = None
        #: This future is cancelled when the last caller has left.
        self.over: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def leave(self, part: Transaction) -> None:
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
    """Merges only transactions that publish to the same topics, so that a delayed topic holds up no other.

    Args:
        begin: makes an empty transaction.
    """

    def __init__(self, begin: Callable[[], Transaction]) -> None:
        self._begin = begin
        self._unsent: dict[frozenset[str], list[_Merge]] = {}
        self._senders: set[asyncio.Task[None]] = set()
        #: A merged call must not belong to the trace of the record that happened to come first.
        self._context = copy_context()

    async def commit(self, part: Transaction) -> TransactionResult:
        """Commit a transaction, with others if possible. See ``Transaction.commit`` for the errors."""
        if (share := _share_of(part)) > 1:
            return await part._send()
        loop, topics = asyncio.get_running_loop(), frozenset(part._topics)
        if topics not in self._unsent:
            self._unsent[topics] = []
            self._senders.add(task := loop.create_task(self._send_all(topics), context=self._context.copy()))
            task.add_done_callback(self._senders.discard)
        unsent = self._unsent[topics]
        if not unsent or unsent[-1].share + share > 1:
            unsent.append(_Merge())
        merge = unsent[-1]
        merge.share += share
        answer = merge.parts[part] = loop.create_future()
        try:
            return await answer or await part._send()
        finally:
            merge.leave(part)

    async def _send_all(self, topics: frozenset[str]) -> None:
        """Send what waits, and let the next parts collect while that is in flight."""
        unsent = self._unsent[topics]
        try:
            while await _collect(unsent):
                merges, unsent[:] = unsent[:], []
                for merge in merges:
                    if len(merge.parts) > 1:
                        merge.task = asyncio.create_task(self._send(merge))
                    else:
                        merge.send_rest_alone()
                await asyncio.wait([merge.over for merge in merges], timeout=_LINGER_SECONDS)
        finally:
            for merge in self._unsent.pop(topics):
                merge.send_rest_alone()

    async def _send(self, merge: _Merge) -> None:
        answers = {part: answer for part, answer in merge.parts.items() if not answer.done()}
        places = [place for part in answers for _, records in part._consumed.values() for place in records]
        if len(set(places)) < len(places):
            # Brokers would settle the record once for both parts. Alone, the second part is refused.
            merge.send_rest_alone()
            return
        tries = Tries()
        try:
            results = await self._begin()._send_merged(list(answers), tries) if answers else []
        except HoldfastError as error:
            # A part that went alone now might be refused, although the merged transaction has stored it.
            if error.retriable and tries.uncertain:
                for answer in answers.values():
                    if not answer.done():
                        answer.set_exception(error.copy())
        else:
            for answer, result in zip(answers.values(), results, strict=True):
                if not answer.done():
                    answer.set_result(result)
        finally:
            merge.send_rest_alone()


def _share_of(part: Transaction) -> float:
    """Return how much of a merged transaction a part fills; more than 1 if it has to go alone."""
    has_keys = any(records.idempotency_keys for records in part._topics.values())
    if len(part._consumed) != 1 or part._request.delays or has_keys or part._bytes > _MAX_PART_BYTES:
        return math.inf
    [(_, consumed)] = part._consumed.values()
    records = max(len(part._order), len(consumed))
    return max(part._bytes / _MAX_BYTES, records / _MAX_RECORDS, part._sampled / _MAX_SAMPLED)


async def _collect(unsent: list[_Merge]) -> bool:
    """Let the calls that are about to end add their transactions, and tell whether any waits."""
    for _ in range(_TURNS):
        before = [merge.share for merge in unsent]
        await asyncio.sleep(0)
        if before == [merge.share for merge in unsent]:
            break
    return bool(unsent)
