"""The clients of a crowd."""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, suppress

import grpc

import holdfast
from holdfast.chaos.crowd.plan import Plan, Report, Stored, value_of
from holdfast.chaos.crowd.subscribers import Subscribers
from holdfast.chaos.security import open_channel
from holdfast.errors import DeadlineExceededError, HoldfastError, OverloadedError
from holdfast.v1 import bus_pb2, bus_pb2_grpc, records_pb2

#: Clients that connect at the same time when the crowd gathers.
_CONNECTING = 8
#: A call that failed is sent again after so many seconds by a naive client.
_AT_ONCE_S = 0.01

Publish = Callable[[Sequence[bytes]], Awaitable[None]]


class Crowd:
    """Carries out a plan: ``gather`` connects all clients, ``run`` publishes."""

    def __init__(self, plan: Plan) -> None:
        self.report = Report(plan)
        self._plan = plan
        self._buses: list[holdfast.Client] = []
        self._channels: list[grpc.aio.Channel] = []
        self._subscribers = Subscribers(self.report)
        self._until = 0.0

    async def gather(self, stack: AsyncExitStack) -> None:
        """Connect all clients; they are closed with ``stack``."""
        plan = self._plan
        if plan.kind == "naive":
            for address in plan.endpoints:
                self._channels.append(await stack.enter_async_context(open_channel(address)))
            return
        connecting = asyncio.Semaphore(_CONNECTING)

        async def connect(number: int) -> holdfast.Client:
            async with connecting:
                bus = holdfast.connect(
                    plan.endpoints,
                    name=f"{plan.name}.{number}",
                    delivery_timeout=plan.patience,
                    timeout=plan.patience,
                    connect_timeout=30.0,
                    when_refused=plan.when_refused,
                )
                await bus.start()
                if plan.warm:
                    with suppress(OverloadedError):  # the leader is found all the same
                        await self._library(bus)([value_of(plan.name, number, -1, plan.value_bytes)])
                return bus

        self._buses = await asyncio.gather(*[connect(number) for number in range(plan.clients)])
        for bus in self._buses:
            stack.push_async_callback(_close, bus)
        if plan.groups:
            await self._subscribers.gather(self._buses, stack)

    async def run(self) -> Report:
        """Publish for as long as planned, and wait for the answers."""
        plan, began = self._plan, time.monotonic()
        self._until = began + plan.seconds
        callers = [self._subscribers.watch(plan.seconds)] if plan.groups else []
        for client in range(plan.clients):
            numbers = itertools.count()
            publish = self._naive(client) if self._channels else self._library(self._buses[client])
            callers += [self._publish(client, numbers, publish, place) for place in range(plan.under_way)]
        await asyncio.gather(*callers)
        self.report.seconds = time.monotonic() - began
        for bus in self._buses:
            health = bus.health()
            self.report.refusals += health.refusals
            self.report.retries += health.retries
        return self.report

    async def _publish(self, client: int, numbers: Iterator[int], publish: Publish, place: int) -> None:
        """Publish some records after the others."""
        plan, report = self._plan, self.report
        pause = plan.under_way * plan.together / plan.rate if plan.rate else 0.0
        due = time.monotonic() + pause * (place + client / plan.clients) / plan.under_way
        while True:
            if pause:
                await asyncio.sleep(due - time.monotonic())
                due = max(due + pause, time.monotonic())
            begun = time.monotonic()
            if begun >= self._until:
                return
            some = list(itertools.islice(numbers, plan.together))
            try:
                await publish([value_of(plan.name, client, number, plan.value_bytes) for number in some])
            except OverloadedError as refusal:
                report.turned_away += len(some)
                left = max(0.0, self._until - time.monotonic())
                await asyncio.sleep(min(left, max(_AT_ONCE_S, refusal.retry_after_ms / 1000)))
            except HoldfastError:
                report.failed += len(some)
                await asyncio.sleep(_AT_ONCE_S)
            else:
                ended = time.monotonic()
                report.stored += [Stored(client, number, begun, ended) for number in some]

    def _library(self, bus: holdfast.Client) -> Publish:
        topic, priority = self._plan.topic, self._plan.priority or None

        async def publish(values: Sequence[bytes]) -> None:
            if len(values) == 1:
                await bus.publish(topic, values[0], priority=priority)
            else:
                await bus.publish_many(topic, values, priority=priority)

        return publish

    def _naive(self, client: int) -> Publish:
        """Repeat the call at once until it is answered or the load ends: at the next broker each time."""
        stubs = itertools.cycle([bus_pb2_grpc.EventBusStub(channel) for channel in self._channels])
        for _ in range(client % len(self._channels)):
            next(stubs)

        async def publish(values: Sequence[bytes]) -> None:
            records = [records_pb2.Record(value=value) for value in values]
            request = bus_pb2.PublishRequest(topic=self._plan.topic, records=records)
            while time.monotonic() < self._until:
                try:
                    await next(stubs).Publish(request, timeout=self._plan.patience)
                except grpc.aio.AioRpcError:
                    self.report.retries += 1
                    await asyncio.sleep(_AT_ONCE_S)
                else:
                    return
            raise DeadlineExceededError("the load has ended")

        return publish


async def _close(bus: holdfast.Client) -> None:
    try:
        await bus.close()
    except HoldfastError:
        return  # records that were given up are counted
