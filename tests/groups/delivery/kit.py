"""Removes records from a log, and models handlers whose calls take time."""

from __future__ import annotations

from typing import Any

from holdfast.cluster.commands import encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.delivery.membership.hello import Hello
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.storage import partitions
from tests.support.live_kit import Client, World, definition


def remove(world, *removed):
    """Remove records. The kit's clients fail if one of them is delivered afterwards, blank or not."""
    draft, topic_id = RewriteDraft(), world.topics["t"]
    with world.store.read() as reader:
        for row in partitions.index_scan(reader, topic_id, 0, 0):
            draft.remove(reader, row, [at for at in removed if row.base_offset <= at < row.next_offset])
    world.do(encode_op(draft.op, draft.batches))
    world.values.update({("t", 0, offset): None for offset in removed})
    world.leader.touch([(topic_id, 0)])


class Sleeper(Client):
    """A client that looks for records only when it is woken, as a broker's streams do."""

    woken = True
    looks = fast_deliveries = 0

    def join(self, hello: Hello) -> Session:
        self.woken = True
        session = self.world.leader.join(hello, self.wake, in_turn=True)
        self.world.leader.attach(session, self)
        return session

    def can_take_fast_path(self) -> bool:
        return not self.woken

    def push(self, fetched) -> None:
        self.woken, self.session.unwritten = True, None
        self.fast_deliveries += 1
        self._take(fetched)

    def wake(self) -> None:
        self.woken = True

    def pump(self) -> bool:
        session, leader = self.session, self.world.leader
        if session is None:
            return False
        linger = session.holder.linger_until
        if not self.woken and (linger is None or self.world.now < linger):
            return False
        self.woken = False
        self.looks += 1
        leader.stop_waiting(session)
        some = super().pump()
        if some:
            self.woken = True
        elif self.session is not None:
            leader.wait(session)
        return some

    def ask(self) -> int:
        """Look without being woken; how many records that gives."""
        before = len(self.seen)
        super().pump()
        return len(self.seen) - before


def group(ordering: int, members: int, **start: Any) -> tuple[World, list[Sleeper]]:
    world = World({"t": 2})
    asked = definition(ordering=ordering, ack_timeout_ms=600_000)
    sleepers = [Sleeper(world, f"m{n}", definition=asked, **start) for n in range(members)]
    world.run()
    for each in sleepers:
        each.looks = 0
    return world, sleepers
