"""Lists the audit trail: the records of the audit topic and the unlisted changes, in the order of the log."""

from __future__ import annotations

import heapq
import json
import struct
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

from holdfast.cluster.delivery.log.cuts import applied_history
from holdfast.cluster.names import AUDIT_TOPIC
from holdfast.common.audit_records import concerns
from holdfast.common.group_position import GroupPosition
from holdfast.records import decode_batch
from holdfast.rpc.access.policy import Need
from holdfast.rpc.node.status import invalid
from holdfast.rpc.runtime.service import Service, call
from holdfast.storage import changes, partitions, topics
from holdfast.storage.port import Reader
from holdfast.v1.changes_pb2 import Change, ListChangesRequest, ListChangesResponse

#: One page examines at most this many changes, because it is read on the event loop.
_EXAMINED = 500
_PAGE_BYTES = 1 << 20
#: A page begins before this place of an unlisted change, and before this topic id and offset.
_PAGE = struct.Struct(">QIIQ")
_FIRST_PAGE = _PAGE.pack(*changes.END, (1 << 32) - 1, 0)


class _Found(NamedTuple):
    """Holds a change, with its log index, and its place among the unlisted changes or in the topic."""

    log_index: int
    place: tuple[int, int]
    change: Change


class ChangesService(Service):
    """Serves all calls of ``holdfast.v1.Changes``."""

    @call("Changes/ListChanges", lambda _: [Need("consume", "topic", AUDIT_TOPIC)])
    async def list(self, request: ListChangesRequest, timeout: float) -> ListChangesResponse:
        """Return a page of changes, newest first. The read is linearizable if a leader answers.

        Raises:
            InvalidArgumentError: ``page`` is not from a response.
        """
        if len(request.page) not in (0, _PAGE.size):
            raise invalid("page", "page is not the `next_page` of a response")
        await self._node.catch_up(timeout)

        def read() -> ListChangesResponse:
            with self._store.read() as reader:
                return _read_page(reader, request)

        return await self._bridge.read_repaired(read, timeout)


def _read_page(r: Reader, request: ListChangesRequest) -> ListChangesResponse:
    numbers = _PAGE.unpack(request.page or _FIRST_PAGE)
    unlisted, listed = numbers[:2], numbers[2:]
    both = heapq.merge(_unlisted(r, unlisted), _listed(r, listed), key=lambda it: it.log_index, reverse=True)
    answer, size, history = ListChangesResponse(), 0, applied_history(r)
    for _, place, change in islice(both, _EXAMINED):
        unlisted, listed = (unlisted, place) if change.HasField("offset") else (place, listed)
        if concerns(change.record, request.name):
            _adopt(change, history)
            answer.changes.append(change)
            size += change.ByteSize()
            if size >= _PAGE_BYTES or len(answer.changes) == request.limit:
                break
    displaced_us = changes.totals(r).displaced_us
    if next(both, None) is not None or (displaced_us and 0 < len(answer.changes) == request.limit):
        answer.next_page = _PAGE.pack(*unlisted, *listed)
    elif displaced_us:
        facts = {"reason": "the trail of a cluster without security had reached its size"}
        record = {"identity": "the brokers", "action": "drop older changes", "target": "cluster"}
        answer.changes.add(time_us=displaced_us, record=json.dumps(record | {"details": facts}).encode())
    return answer


def _adopt(change: Change, history: bytes) -> None:
    """Give a change's positions the present history, so that its undo also works after a restore.

    A store that holds a change has applied the log up to it, so the offsets still mean the same records.
    """
    for state in (change.before, change.after):
        if state.position:
            state.position = str(replace(GroupPosition.parse(state.position), history=history.hex()))
        if state.HasField("cut"):
            state.cut.history = history


def _unlisted(r: Reader, before: tuple[int, int]) -> Iterator[_Found]:
    for row in changes.newest(r, before):
        change = Change.FromString(row.message)
        change.time_us = row.time_us
        yield _Found(row.place[0], row.place, change)


def _listed(r: Reader, before: tuple[int, int]) -> Iterator[_Found]:
    """Yield the records of the audit topic before a topic id and an offset, with their annexes."""
    topic = topics.find(r, AUDIT_TOPIC)
    state = None if topic is None else partitions.read_state(r, topic.id, 0)
    if topic is None or state is None or topic.id > before[0]:
        return
    end = min(before[1], state.next_offset) if topic.id == before[0] else state.next_offset
    while end > state.start_offset:
        row = partitions.require_row(r, topic.id, 0, end - 1)
        values = [] if row.is_hole else decode_batch(partitions.read_batch(r, row, verify=True)).values
        for offset, value in reversed(list(enumerate(values, row.base_offset))):
            if offset < end:
                # Retention appends some records again, so only their own timestamp says when they happened.
                change = Change(time_us=row.min_timestamp_us, record=value[:_PAGE_BYTES], offset=offset)
                change.MergeFromString(changes.read_annex(r, topic.id, offset) or b"")
                yield _Found(row.appended_at, (topic.id, offset), change)
        end = row.base_offset
