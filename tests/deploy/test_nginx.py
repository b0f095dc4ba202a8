"""Runs clients through a real nginx with the settings of ``deploy/nginx``."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import holdfast
from holdfast.chaos.ports import free_ports
from tests.support.brokers import three
from tests.support.nginx import needs_nginx, running_nginx

SETTINGS = (Path(__file__).parents[2] / "deploy/nginx/holdfast.conf").read_text()

pytestmark = needs_nginx


@asynccontextmanager
async def nginx(folder, port, upstreams):
    """Run nginx on a loopback port, with the given addresses in place of the three hosts."""
    settings = SETTINGS.replace("listen 7450 http2", f"listen 127.0.0.1:{port} http2")
    for number, address in enumerate(upstreams, 1):
        settings = settings.replace(f"host{number}:7450", address)
    with running_nginx(folder, settings):
        yield


async def test_batches_arrive_and_a_replay_outlasts_bad_gateways(tmp_path):
    port, *closed = free_ports(4)
    values = [b"%05d" % number + bytes(10_000) for number in range(300)]
    async with three(tmp_path) as (brokers, _):
        upstreams = [broker.client_address for broker in brokers]
        bus = holdfast.connect(f"127.0.0.1:{port}", discover=False, connect_timeout=60)
        try:
            async with nginx(tmp_path, port, upstreams):
                await bus.__aenter__()
                await bus.publish_many("t", values)
                replay = aiter(bus.replay("t", follow=True))
                assert [(await anext(replay)).value for _ in values] == values
            following = asyncio.ensure_future(anext(replay))
            async with nginx(tmp_path, port, [f"127.0.0.1:{each}" for each in closed]):
                # gRPC reports a 502 in several ways, depending on which frame it reads first.
                while (tmp_path / "access.log").read_text().count('" 502 ') < 5:
                    assert not following.done(), following
                    await asyncio.wait([following], timeout=0.05)
            await next(broker for broker in brokers if broker.engine.status().role.name == "LEADER").stop()
            async with nginx(tmp_path, port, upstreams):
                await bus.publish("t", b"last")
                assert (await following).value == b"last"
                await replay.aclose()
        finally:
            await bus.close()
