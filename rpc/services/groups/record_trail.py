"""Follows a settled record to its dead letters and their redriven copies, for one call of ``FindRecord``."""

from __future__ import annotations

import asyncio
from functools import partial

from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.delivery.dead_letters.redrive import Found, still_listed
from holdfast.cluster.delivery.dead_letters.search import Hit, Search
from holdfast.cluster.delivery.dead_letters.whereabouts import (
    RecordLocation,
    StoredRecord,
    Whereabouts,
    copy_search,
    lacks_letters,
    letter_searches,
)
from holdfast.cluster.ports import Clock
from holdfast.cluster.routing.trail import RouteTrail
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.storage import topics
from holdfast.storage.port import Store
from holdfast.storage.topics import TopicRow
from holdfast.v1 import groups_pb2


class RecordTrail:
    """Searches each dead-letter topic once, however many groups share it.

    Args:
        record: the record, or None if it has been removed.
        seconds: the time limit of all searches together.
    """

    def __init__(
        self,
        store: Store,
        bridge: EngineBridge,
        clock: Clock,
        place: RecordLocation,
        record: StoredRecord | None,
        seconds: float,
    ) -> None:
        self._store = store
        self._bridge = bridge
        self._clock = clock
        self._place = place
        self._record = record
        self._until = clock.monotonic() + seconds

    async def follow(
        self, dead: TopicRow, groups: list[tuple[groups_pb2.RecordInGroup, Whereabouts]]
    ) -> None:
        """Mark the record as dead in those of these groups that have a current letter of it in this topic."""
        searches = letter_searches(dead, self._place, self._record)
        latest: dict[str, Hit] = {}
        for search in searches:
            await self._run(search, find_all=True)
            for hit in search.hits:
                death = record_format.read(hit.record).death
                # Skip a named replay's letter, because the record did not fail in the live group.
                if not death.replay:
                    latest[death.group] = hit
        is_complete = all(search.done for search in searches)
        for each, found in groups:
            last = latest.get(each.group)
            if last and last.append_time_us >= found.created_us and last.appended_at > found.sought_at:
                await self._mark_dead(each, dead, _letter_of(last))
            elif not is_complete:
                each.caveat = groups_pb2.RECORD_CAVEAT_SEARCH_TIMED_OUT
            elif not each.caveat and self._record is not None:
                # Ask only after the search whether retention removed letters, as it may do so meanwhile.
                check = partial(self._lacks_letters, dead, self._record, found.created_us)
                if await self._bridge.read_repaired(check, self._until - self._clock.monotonic()):
                    each.caveat = groups_pb2.RECORD_CAVEAT_DEAD_LETTERS_REMOVED

    def _lacks_letters(self, dead: TopicRow, record: StoredRecord, created_us: int) -> bool:
        with self._store.read() as reader:
            return lacks_letters(reader, topics.find(reader, dead.name), record, created_us)

    async def follow_route(self, route: RouteTrail) -> groups_pb2.RecordInRoute:
        """Search for the copy or the dead letter that a route made of the record."""
        await asyncio.sleep(0)
        for topic, search in route.searches:
            await self._run(search)
            if search.hits:
                route.found(topic, hit := search.hits[0])
                if route.answer.stage == groups_pb2.ROUTE_STAGE_FAILED:
                    with self._store.read() as reader:
                        if not still_listed(reader, topic, [_letter_of(hit)]):
                            route.answer.detail += "; it has been redriven or discarded since"
                break
            if not search.done:
                route.answer.detail = "the search for its copy timed out"
                break
        return route.answer

    async def _mark_dead(self, each: groups_pb2.RecordInGroup, dead: TopicRow, found: Found) -> None:
        each.stage = groups_pb2.RECORD_STAGE_DEAD
        each.ClearField("caveat")
        each.ClearField("newer_caveat")
        fill_place(each.dead_letter, RecordLocation(dead, found.partition, found.offset))
        with self._store.read() as reader:
            each.taken_off = not still_listed(reader, dead, [found])
        if not each.taken_off:
            return
        search = copy_search(self._place, found)
        await self._run(search)
        if search.hits:
            copy = search.hits[0]
            fill_place(each.redriven_as, RecordLocation(self._place.topic, copy.partition, copy.offset))
        elif not search.done:
            each.caveat = groups_pb2.RECORD_CAVEAT_SEARCH_TIMED_OUT
        elif self._record is None:
            each.caveat = groups_pb2.RECORD_CAVEAT_RECORD_REMOVED  # The redriven copy may be gone too.

    async def _run(self, search: Search, *, find_all: bool = False) -> None:
        """Run a search until its first hit, or until its end with ``find_all``. Stop when the time is up."""

        def step() -> None:
            with self._store.read() as reader:
                search.step(reader)

        while not search.done and (find_all or not search.hits):
            left = self._until - self._clock.monotonic()
            if left <= 0:
                return
            await self._bridge.read_repaired(step, left)
            await asyncio.sleep(0)


def _letter_of(hit: Hit) -> Found:
    return Found(hit.partition, hit.offset, hit.append_time_us, record_format.read(hit.record))


def fill_place(message: groups_pb2.RetryPlace, place: RecordLocation) -> None:
    """Write a record's place into a message."""
    message.topic, message.partition, message.offset = place.topic.name, place.partition, place.offset
