"""Checks a client's connections as soon as its process wakes up, and replaces those that brokers have closed.

While a laptop or a serverless function sleeps, routers and brokers may drop its connections unnoticed.
gRPC's keepalive would find that out only after 15 seconds.

gRPC resolves a name when its connection closes, and dials only at the next call. If the broker has restarted
at another address, that call would first wait at the former one, just when the client needs a new leader.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

import grpc

from holdfast.client.telemetry.metrics import client_metrics
from holdfast.client.transport.endpoint import Endpoint
from holdfast.v1 import cluster_pb2
from holdfast.v1.methods import Cluster

logger = logging.getLogger(__name__)

_TICK_SECONDS = 0.5
#: A tick that takes longer than this means that the process has slept.
_SLEEP_SECONDS = 3.0
#: After a sleep, a broker has this long to answer over the old connection.
_ANSWER_SECONDS = 1.0


async def check_after_sleep(endpoints: Callable[[], list[Endpoint]], wall_us: Callable[[], int]) -> None:
    """Replace closed connections, and silent ones after each sleep of the process, until cancelled.

    Args:
        wall_us: the wall clock, because the monotonic clock stands still while a machine is suspended.
    """
    while True:
        before = wall_us()
        await asyncio.sleep(_TICK_SECONDS)
        slept = (wall_us() - before) / 1_000_000
        if slept > _SLEEP_SECONDS:
            await asyncio.gather(*[_check(each, slept) for each in endpoints() if each.connected])
        for endpoint in endpoints():
            endpoint.reconnect()


async def _check(endpoint: Endpoint, slept: float) -> None:
    with suppress(grpc.aio.UsageError):  # The broker has left the cluster, and its channel is closed.
        try:
            await endpoint.unary(Cluster.GetStatus, cluster_pb2.GetStatusRequest(), _ANSWER_SECONDS)
        except grpc.aio.AioRpcError as failure:
            if failure.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                text = "broker %s does not answer after this process slept for %.0f s; the client reconnects"
                logger.warning(text, endpoint.address, slept)
                if (metrics := client_metrics()) is not None:
                    metrics.reconnected_after_sleep(endpoint.address)
                await endpoint.disconnect()
