"""Reads the audit trail."""

from __future__ import annotations

from collections import deque
from contextlib import aclosing, suppress

from holdfast.client.calls.reading import ReadingCalls
from holdfast.client.model.changes import Change, from_change
from holdfast.client.model.inputs import to_text, to_whole
from holdfast.client.model.times import Duration
from holdfast.common.audit_records import AUDIT_TOPIC, concerns
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, UnknownTopicError
from holdfast.v1 import changes_pb2
from holdfast.v1.methods import Changes


class ChangeCalls(ReadingCalls):
    """Gives ``Client`` the call that lists what has changed."""

    async def changes(
        self, name: str | None = None, *, limit: int | None = 100, timeout: Duration | None = None
    ) -> list[Change]:
        """List the changes in the audit trail, newest first, with their former values and undo commands.

        Args:
            name: list only the changes of the topic, group, route or schedule with this name. A prefix
                chooses one kind, as in ``"group:billing"``.
            limit: the maximum number of changes, or None for all.
            timeout: for each page of the list.

        Raises:
            PermissionDeniedError: the caller may not consume ``holdfast.audit``.
        """
        if limit is not None and to_whole(limit, "limit") < 1:
            raise InvalidArgumentError("limit must be at least 1, or None", metadata={"field": "limit"})
        request = changes_pb2.ListChangesRequest(name="" if name is None else to_text(name, "name"))
        found: list[changes_pb2.Change] = []
        while True:
            request.limit = 0 if limit is None else limit - len(found)
            try:
                page = await self._connected.call(Changes.ListChanges, request, timeout)
            except FailedPreconditionError:
                return await self._changes_in_topic(request.name, limit)
            found += page.changes
            request.page = page.next_page
            if not page.next_page or len(found) == limit:
                return [from_change(each) for each in found]

    async def _changes_in_topic(self, name: str, limit: int | None) -> list[Change]:
        """Read the audit topic itself, because brokers before release 0.9 do not list changes."""
        found: deque[changes_pb2.Change] = deque(maxlen=limit)
        with suppress(UnknownTopicError):
            async with aclosing(self.replay(AUDIT_TOPIC, partitions=[0])) as records:
                async for each in records:
                    if concerns(each.value, name):
                        found.appendleft(
                            changes_pb2.Change(
                                time_us=each.timestamp_us, record=each.value, offset=each.offset
                            )
                        )
        return [from_change(each) for each in found]
