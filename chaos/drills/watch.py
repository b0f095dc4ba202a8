"""Who leads, as the brokers themselves say; asked all the time, for the history and the report."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

import grpc

from holdfast.chaos.checker.history import History, Leader
from holdfast.chaos.security import open_channel
from holdfast.client.options import CHANNEL_OPTIONS
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc

_INTERVAL_SECONDS = 0.1
_PATIENCE_SECONDS = 0.5


class Watch:
    """Notes a ``Leader`` whenever a node is seen leading a term for the first time.

    Attributes:
        seen: (time, node, term) of every look at a node that said it leads: the bands of the report.
        led_terms: the terms in which any broker has named a leader, even one that was too busy to answer.
    """

    def __init__(self, endpoints: Mapping[str, str], history: History, now: Callable[[], float]) -> None:
        self.seen: list[tuple[float, str, int]] = []
        self.led_terms: set[int] = set()
        self._endpoints = endpoints
        self._history = history
        self._now = now
        self._known: set[tuple[str, int]] = set()
        self._tasks: dict[str, asyncio.Task[None]] = {}

    def start(self) -> None:
        self._tasks[""] = asyncio.get_running_loop().create_task(self._follow())

    async def stop(self) -> None:
        """Raises what a look failed with unexpectedly."""
        for task in self._tasks.values():
            task.cancel()
        for result in await asyncio.gather(*self._tasks.values(), return_exceptions=True):
            if isinstance(result, Exception):
                raise result
        self._tasks.clear()

    async def _follow(self) -> None:
        """Look at each member, and at those that come."""
        while True:
            for node, address in self._endpoints.items():
                if node not in self._tasks:
                    self._tasks[node] = asyncio.get_running_loop().create_task(self._look(node, address))
            await asyncio.sleep(_INTERVAL_SECONDS)

    async def _look(self, node: str, address: str) -> None:
        async with open_channel(address, options=CHANNEL_OPTIONS) as channel:
            stub = cluster_pb2_grpc.ClusterStub(channel)
            while node in self._endpoints:
                try:
                    status = await stub.GetStatus(cluster_pb2.GetStatusRequest(), timeout=_PATIENCE_SECONDS)
                except grpc.aio.AioRpcError:
                    status = None  # down, paused or cut off: that is what drills are about
                if status is not None and status.leader_id:
                    self.led_terms.add(status.term)
                if status is not None and status.role == cluster_pb2.ROLE_LEADER:
                    self._leads(node, status.term)
                await asyncio.sleep(_INTERVAL_SECONDS)

    def _leads(self, node: str, term: int) -> None:
        at = self._now()
        self.seen.append((at, node, term))
        if (node, term) not in self._known:
            self._known.add((node, term))
            self._history.add(Leader(node=node, term=term, at=at))
