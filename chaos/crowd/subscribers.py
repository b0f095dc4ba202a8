"""The subscriptions of a crowd, and how well their streams hold."""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack

import holdfast
from holdfast.chaos.crowd.plan import Report
from holdfast.client.consuming.consumer import Subscription
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.model.events import Assigned, Disconnected, SubscriptionEvent

#: Members that join at the same time.
_JOINING = 200
_TAKE = 500
_LOOK_S = 1.0


class Subscribers:
    """Consumes the topic of a report's plan, and counts into that report."""

    def __init__(self, report: Report) -> None:
        self._report = report
        self._subscriptions: list[Subscription] = []
        self._reading: list[asyncio.Task[None]] = []
        self._joining = asyncio.Semaphore(_JOINING)

    async def gather(self, buses: list[holdfast.Client], stack: AsyncExitStack) -> None:
        """Have all members join their groups; they end with ``stack``."""
        plan = self._report.plan
        stack.push_async_callback(self._end)
        clients = [bus for bus in buses for _ in range(plan.subscriptions)]
        groups = [f"{plan.name}-{number * plan.groups // len(clients)}" for number in range(len(clients))]
        await asyncio.gather(*map(self._join, clients, groups, strict=False))

    async def watch(self, seconds: float) -> None:
        """Note the longest silence of any stream, in either direction, and who is connected in the end."""
        report, now = self._report, asyncio.get_running_loop().time
        until = now() + seconds
        while now() < until:
            await asyncio.sleep(min(_LOOK_S, until - now()))
            at = now()
            streams = [one.link for one in self._subscriptions if isinstance(one.link, GroupStream)]
            silences = [
                (at - min(one._received_at, one._sent_at)) / one.core.view.heartbeat_s for one in streams
            ]
            report.silence = max(report.silence, *silences)
        report.subscriptions = sum(bool(one.session) for one in self._subscriptions)
        for task in self._reading:
            if task.done():
                task.result()  # a member that failed is no reader any more

    async def _join(self, bus: holdfast.Client, group: str) -> None:
        assigned = asyncio.Event()

        def note(event: SubscriptionEvent) -> None:
            if isinstance(event, Assigned):
                assigned.set()
            elif isinstance(event, Disconnected) and assigned.is_set():
                self._report.disconnections += 1

        async with self._joining:
            subscription = bus.subscribe(self._report.plan.topic, group, give_up_after=None, on_event=note)
            self._subscriptions.append(subscription)
            self._reading.append(asyncio.create_task(self._read(subscription)))
            await assigned.wait()

    async def _read(self, subscription: Subscription) -> None:
        async with subscription:
            while records := await subscription.take(_TAKE):
                self._report.received += len(records)
                self._report.received_at = time.monotonic()
                for record in records:
                    subscription.ack(record)

    async def _end(self) -> None:
        for task in self._reading:
            task.cancel()
        await asyncio.gather(*self._reading, return_exceptions=True)
