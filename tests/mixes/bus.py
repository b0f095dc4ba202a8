"""Gives a run a test bus that notes each delivery, and serves its members in a drawn order."""

from __future__ import annotations

from holdfast.cluster.names import replay_of
from holdfast.testing import TestBus
from tests.support.scheduler_kit import unpack

from .history import Delivery
from .worker import id_of

#: One step of waiting lets this many virtual seconds pass.
_STEP = 4.0
#: Records starve if none of them moves for this many seconds.
_PATIENCE = 600.0


class WatchedBus(TestBus):
    """Serves live members first, replays first, or all members in a new order each time."""

    def __init__(self, client, history, rng):
        super().__init__(client)
        self._history = history
        self._arrange = rng.choice((lambda runners: None, list.reverse, rng.shuffle))
        self._watch()

    def restart_broker(self):
        self._node.engine.restart()
        self._watch()
        while self._hand_over():
            pass

    async def wait_for(self, condition, seconds):
        """Let time pass until a condition holds, for at most so many seconds, and tell whether it does."""
        end = self.clock.time() + seconds
        while not condition() and self.clock.time() < end:
            await self.advance(_STEP)
        return condition()

    async def wait_until_empty(self, waiting):
        """Let time pass while fewer and fewer records wait, and return those that are left."""
        left, end = waiting(), self.clock.time() + _PATIENCE
        while left and self.clock.time() < end:
            await self.advance(_STEP)
            before, left = left, waiting()
            end = self.clock.time() + _PATIENCE if len(left) < len(before) else end
        return left

    def _living(self):
        runners = super()._living()
        self._arrange(runners)
        return runners

    def _watch(self):
        live, history = self._broker.live, self._history
        fetch = live.fetch

        def watched(reader, session, room):
            fetched = fetch(reader, session, room)
            is_replayed = replay_of(session.hello.group) is not None
            for sent in unpack(fetched) if fetched else ():
                item = history.items[id_of(sent.value)]
                history.deliveries.append(Delivery(self.clock.time(), item, is_replayed, sent.attempts))
            return fetched

        live.fetch = watched
