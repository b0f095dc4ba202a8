"""Serves GetLag, which says exactly how far groups are behind, as of what this broker has applied."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import chain

from holdfast.cluster.delivery.log.lag import FlowLag, Key, LagReader
from holdfast.cluster.names import MAX_NAME, check_name
from holdfast.cluster.state.group_view import unknown_group
from holdfast.rpc.access.policy import Need
from holdfast.rpc.node.status import invalid
from holdfast.rpc.runtime.lag_rows import read_with_lags
from holdfast.rpc.runtime.service import Service, call
from holdfast.rpc.services.groups.service import page_limit, page_of_groups
from holdfast.storage import groups, journal
from holdfast.storage.port import Reader
from holdfast.v1 import groups_pb2

#: One answer reads at most this many partitions (21 us each) and ``MAX_ROWS`` rows. It reads them from one
#: snapshot without yielding, which blocks the event loop for about 10 ms.
MAX_PARTITIONS = 500
MAX_ROWS = 5_000


class GroupLagService(Service):
    """Serves ``GetLag`` of ``holdfast.v1.Groups``."""

    #: These limit one answer, but an answer always holds at least one partition.
    max_partitions = MAX_PARTITIONS
    max_rows = MAX_ROWS

    # Without a group's name, the answer holds the groups that the caller may see.
    @call("Groups/GetLag", lambda request: [Need(None, "group", request.group)] if request.group else [])
    async def get_lag(self, request: groups_pb2.GetLagRequest, timeout: float) -> groups_pb2.GetLagResponse:
        """Return a page of lags by group and partition. Only ``linearizable`` waits for the leader.

        The brokers' internal groups are not shown. Each page is as of its own index.

        Args:
            timeout: in seconds.

        Raises:
            UnknownGroupError: no group has this name.
            InvalidArgumentError: ``after`` or ``limit`` is invalid.
            NoLeaderError, DeadlineExceededError: with ``linearizable``, no leader has answered.
            DamagedRowError: a row that is needed is damaged, and no other node has it.
        """
        if request.group:
            check_name(request.group, what="group", field="group")
        limit = page_limit(request.limit)
        cursor = _Cursor.parse(request.after)
        if request.group and cursor.group and cursor.group != request.group:
            raise invalid("after", f"after belongs to group {cursor.group[:64]!r}, not {request.group!r}")
        end = self._clock.monotonic() + timeout
        if request.linearizable:
            await self._bridge.barrier(timeout)
        await self._policy.catch_up()
        left = max(end - self._clock.monotonic(), 0.0)
        read, names = (
            partial(self._page, request.group, cursor, limit),
            partial(_names, request.group, cursor),
        )
        return await read_with_lags(
            self._node, read, names, left, after=cursor.key, partitions=self.max_partitions + 1
        )

    def _page(self, only: str, cursor: _Cursor, limit: int) -> groups_pb2.GetLagResponse:
        page = _Page()
        with self._store.read() as reader:
            page.answer.applied_index = journal.read_meta(reader).applied_index
            lags = LagReader(reader)
            if only and not groups.exists(reader, only):
                raise unknown_group(only)
            names, last = page_of_groups(self._policy, _names(only, cursor, reader), limit)
            for name in names:
                for lag in lags.group(name, cursor.key if name == cursor.group else None):
                    if page.partitions and self._full(page):
                        return page.end(self._bridge.stamp_us(), _Cursor(page.group, page.key))
                    page.add(name, lag)
        return page.end(self._bridge.stamp_us(), _Cursor(last, None) if last else None)

    def _full(self, page: _Page) -> bool:
        return page.partitions >= self.max_partitions or page.looked >= self.max_rows


def _names(only: str, cursor: _Cursor, reader: Reader) -> Iterable[str]:
    """Return the groups from a cursor on, or the one group that a caller has named."""
    begun = [cursor.group] if cursor.key is not None and groups.exists(reader, cursor.group) else []
    return [only] if only else chain(begun, groups.scan_names(reader, cursor.group))


class _Cursor:
    """Marks where a page ended: after a group, or after one of its partitions."""

    __slots__ = ("group", "key")

    def __init__(self, group: str, key: Key | None) -> None:
        self.group = group
        self.key = key

    @classmethod
    def parse(cls, text: str) -> _Cursor:
        """
        Raises:
            InvalidArgumentError: no answer said this.
        """
        group, slash, place = text.partition("/")
        numbers = place.split("/")
        if len(group) > MAX_NAME or (slash and (not group or len(numbers) != 2)):
            raise _no_cursor()
        if not slash:
            return cls(group, None)
        if not all(each.isascii() and each.isdigit() and len(each) <= 10 for each in numbers):
            raise _no_cursor()
        return cls(group, (int(numbers[0]), int(numbers[1])))

    def __str__(self) -> str:
        # A slash is a safe separator, because users cannot put one in a group's name.
        return self.group if self.key is None else f"{self.group}/{self.key[0]}/{self.key[1]}"


class _Page:
    """Collects one page of lags."""

    def __init__(self) -> None:
        self.answer = groups_pb2.GetLagResponse()
        self.partitions = 0
        self.looked = 0
        self.group = ""
        self.key: Key | None = None
        self._newest = 0

    def add(self, group: str, lag: FlowLag) -> None:
        self.answer.lags.add(
            group=group,
            topic=lag.topic,
            partition=lag.key[1],
            records=lag.records,
            oldest_append_us=lag.oldest_append_us,
            floor=lag.floor,
            end=lag.end,
            retrying=lag.retrying,
            parked=lag.parked,
        )
        self.partitions += 1
        self.looked += lag.looked
        self.group, self.key = group, lag.key
        self._newest = max(self._newest, lag.last_append_us)

    def end(self, now_us: int, following: _Cursor | None) -> groups_pb2.GetLagResponse:
        """Finish the page. Ages count up to the log's time, or to the newest record if that is later."""
        answer = self.answer
        answer.as_of_us = max(now_us, self._newest)
        for lag in answer.lags:
            if lag.records:
                lag.seconds = (answer.as_of_us - lag.oldest_append_us) / 1_000_000
        if following is not None:
            answer.next = str(following)
        return answer


def _no_cursor() -> Exception:
    return invalid("after", "after is not a valid page token: pass the `next` of the previous response")
