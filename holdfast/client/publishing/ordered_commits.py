"""Merges the concurrent transactions of a client, and keeps the order of those for one delayed record.

A call takes effect after the earlier calls for the same names, because it either joins their merge or waits
for their end. No retry and no change of leader can then reorder them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from holdfast.client.publishing.commit import Commit, TransactionResult
from holdfast.client.publishing.merged_commits import Merge, MergedCommits
from holdfast.errors import DeadlineExceededError


class _Call:
    """Holds one commit, and the earlier ones that it must follow."""

    def __init__(self, earlier: set[_Call]) -> None:
        self.earlier = earlier
        self.merge: Merge | None = None
        #: This event is set when the call has joined a merge, or never will.
        self.placed = asyncio.Event()
        #: This future is done once the client has stopped sending this call and all earlier ones.
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def wait_for_earlier(self) -> None:
        """Wait until the earlier calls have ended."""
        for each in self.earlier:
            await asyncio.shield(each.ended)


class OrderedCommits:
    """Sends the transactions of a client, except those of its handlers.

    Args:
        new_id: returns the id of a new transaction.
    """

    def __init__(self, new_id: Callable[[], bytes]) -> None:
        self._merges = MergedCommits(new_id)
        #: The latest call that has not ended, by topic and name of the delayed record.
        self._latest: dict[tuple[str, str], _Call] = {}
        self._under_way = 0

    async def commit(self, part: Commit) -> TransactionResult:
        """Commit a transaction, with others if possible. See ``Transaction.commit`` for the errors."""
        part.deadline = asyncio.get_running_loop().time() + part.timeout
        names = {(change.topic, change.name) for change in part.request.delays if change.name}
        call = _Call({self._latest[name] for name in names if name in self._latest})
        self._latest.update(dict.fromkeys(names, call))
        self._under_way += 1
        try:
            # A call is merged only if other calls are under way.
            if (self._under_way > 1 or call.earlier) and (result := await self._merge(part, call)):
                return result
            call.placed.set()
            return await part.send()
        finally:
            self._under_way -= 1
            self._leave(part, call, names)

    async def _merge(self, part: Commit, call: _Call) -> TransactionResult | None:
        """Return the result of a merged commit, or None when it is the part's turn to go alone."""
        try:
            async with asyncio.timeout_at(part.deadline):
                for each in call.earlier:
                    await each.placed.wait()
                if call.earlier:
                    merge = self._merges.open_for(part)
                    if merge is None or any(each.merge is not merge for each in call.earlier):
                        await call.wait_for_earlier()
                # A transaction that acks records is not merged, as a merge could mix different members.
                call.merge = None if part.consumed else self._merges.add(part)
                call.placed.set()
                if call.merge is not None and (result := await call.merge.parts[part]):
                    return result
                await call.wait_for_earlier()
                return None
        except TimeoutError:
            text = f"no answer within {part.timeout:g} s; the transaction may have committed"
            size = 0 if call.merge is None else call.merge.size
            part.connection.link.shrink(size)
            raise DeadlineExceededError(part.connection.link.explain(text, size)) from None

    def _leave(self, part: Commit, call: _Call, names: set[tuple[str, str]]) -> None:
        """End a call. If its caller has given up, later calls still wait for what is in flight."""

        def end(_: object = None) -> None:
            call.ended.set_result(None)
            for name in names:
                if self._latest.get(name) is call:
                    del self._latest[name]

        before: list[asyncio.Future[Any] | None] = [each.ended for each in call.earlier]
        if call.merge is not None:
            call.merge.leave(part)
            before.append(call.merge.task)
        call.earlier, call.merge = set(), None
        call.placed.set()
        if in_flight := [each for each in before if each is not None and not each.done()]:
            asyncio.gather(*in_flight, return_exceptions=True).add_done_callback(end)
        else:
            end()
