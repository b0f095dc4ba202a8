"""Gives a run a test bus that notes each delivery, and serves its members in a drawn order."""

from __future__ import annotations

import asyncio
import random
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from holdfast.client.handlers.scheduling.core import RunnerCore
from holdfast.client.publishing import commit
from holdfast.cluster.delivery.group.shared.ack_interval import backlog_interval_ms
from holdfast.cluster.names import replay_of
from holdfast.testing import TestBus
from holdfast.testing.member import LocalLink
from tests.support.scheduler_kit import unpack

from .history import Delivery
from .table import STEP_PAUSE
from .worker import id_of

#: One step of waiting lets this many virtual seconds pass.
_STEP = 4.0
#: Records starve if none of them moves for this many seconds.
_PATIENCE = 600.0
#: A commit waits for this many seconds before its next attempt.
_COMMIT_PAUSE = 0.05


class _CollectingLink(LocalLink):
    """Collects acks in a backlog as a stream does, but in virtual time. A user's test bus never does."""

    def __init__(self, clock, history, *given, **named):
        self._clock, self._history = clock, history
        self._is_urgent, self._alarm_at = False, None
        super().__init__(*given, **named)
        requests = self.core.requests
        self.core.requests = lambda _: requests(clock.time())

    def flush_now(self):
        self._is_urgent = True

    def _send_requests(self, session):
        until = None if self._is_urgent else self.core.collects_until(self._clock.time())
        if until is None or not self.core.collecting.interval:
            self._is_urgent = False
            return super()._send_requests(session)
        if until != self._alarm_at and self.core.records.settles.acks:
            self._alarm_at = until
            self._history.collections += 1
            self._clock.call_later(until - self._clock.time(), lambda: None)
        return False

    def _encode(self, session, fetched):
        response, state = super()._encode(session, fetched), self._broker.live._of[session].state
        response.delivery.backlog_interval_ms = backlog_interval_ms(state, session.holder)
        return response


class WatchedBus(TestBus):
    """Serves live members first, replays first, or all members in an order that keeps changing."""

    def __init__(self, client, history):
        # A transaction's id chooses the partition of its records without keys.
        client._effects = replace(client._effects, transaction_id=partial(random.Random(0).randbytes, 16))
        super().__init__(client)
        if history.mix.has("tiny_steps"):
            self._broker.settings = replace(self._broker.settings, retries_per_step=1, step_pause=STEP_PAUSE)
            self._broker.restart()
        if history.mix.has("small_table"):
            self._broker._limits = replace(self._broker._limits, max_retries=2, max_groups=2)
            self._broker.restart()
        self._history = history
        self._order = random.Random(history.mix.seed).choice(("live first", "replays first", "changing"))
        self._watch()

    def restart_broker(self):
        self._node.engine.restart()
        self._watch()
        while self._hand_over():
            pass

    def virtual_commit_pauses(self):
        """Make commits pause in virtual time, because a member may return only after a load in steps.

        During a pause in real time, the virtual time would run on, and the commit would seem to hang.
        """
        timers = SimpleNamespace(
            sleep=lambda _: self.clock.sleep(_COMMIT_PAUSE), get_running_loop=asyncio.get_running_loop
        )
        return patch.object(commit, "asyncio", timers)

    def collecting_acks(self):
        """Let the workers of a mix with ``stocks`` hear of backlogs."""
        link = partial(_CollectingLink, self.clock, self._history)
        return patch("holdfast.testing.bus.LocalLink", link if self._history.mix.has("stocks") else LocalLink)

    def noting_handovers(self):
        """Note when a worker is asked to give up a partition."""
        revoke = RunnerCore.revoke

        def noted(core, topic, partition, *args, **named):
            for name, running in self._running.items():
                if any(runner._core is core for runner in running.runners):
                    place = name, topic, partition, core._is_replay
                    self._history.handovers.append((self.clock.time(), *place))
            return revoke(core, topic, partition, *args, **named)

        return patch.object(RunnerCore, "revoke", noted)

    def when_ended(self, member, callback):
        """Call a function when a member has stopped or was killed, which would end its process."""
        self._member(member).task.add_done_callback(lambda _: callback())

    async def wait_for(self, condition, seconds):
        """Let time pass until a condition holds, for at most so many seconds, and tell whether it does."""
        end = self.clock.time() + seconds
        while not condition() and self.clock.time() < end:
            await self.advance(_STEP)
        return condition()

    async def wait_until_empty(self, waiting, repeated=lambda: 0, longer=0.0):
        """Let time pass while fewer records wait or more were ``repeated``, and return the rest.

        Args:
            longer: the seconds that the next record may need beyond the usual patience.
        """
        left, end = waiting(), self.clock.time() + _PATIENCE + longer
        while left and self.clock.time() < end:
            repeated_before = repeated()
            await self.advance(_STEP)
            before, left = left, waiting()
            if len(left) < len(before) or repeated() > repeated_before:
                end = self.clock.time() + _PATIENCE + longer
        return left

    def _living(self):
        runners = super()._living()
        if self._order == "changing":
            # The order follows the virtual time, because the number of turns depends on the real time.
            random.Random(f"{self._history.mix.seed} {self.clock.time():.1f}").shuffle(runners)
        return runners[::-1] if self._order == "replays first" else runners

    def _watch(self):
        live, history = self._broker.live, self._history
        fetch, fetch_tail = live.fetch, live.fetch_tail

        def noted(session, fetched):
            is_replayed = replay_of(session.hello.group) is not None
            for sent in unpack(fetched) if fetched else ():
                item = history.items[id_of(sent.value)]
                history.deliveries.append(Delivery(self.clock.time(), item, is_replayed, sent.attempts))
            return fetched

        def watched_tail(session, tails):
            fetched = fetch_tail(session, tails)
            history.fast_deliveries += fetched is not None
            return noted(session, fetched)

        live.fetch = lambda reader, session, room: noted(session, fetch(reader, session, room))
        live.fetch_tail = watched_tail
